//! Enforces a timeout on the headers of every request on a connection.
//!
//! The HTTP library applies its timeout only to the first request, so incomplete headers of a later one would hold the
//! connection forever. The stream therefore tracks whether a request is being served; bytes that arrive between
//! requests must form complete headers in time.

use std::cell::{Cell, RefCell};
use std::future::Future as _;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::web::Bytes;
use node_base::client_address::ClientAddress;
use node_trace::rejections::{report, ClientRejection};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::Sleep;

use super::parse_errors;

/// A connection's stream. It reports end of file if request headers take longer than `timeout`.
pub struct HeaderTimeoutStream<T> {
    stream: T,
    pub peer: ClientAddress,
    tracker: HeaderTracker,
    timeout: Duration,
    /// A replacement for an error response of the library, and the length of the original.
    replacement: Option<(Vec<u8>, usize)>,
}

/// State shared between a connection and its requests.
#[derive(Clone, Default)]
pub struct HeaderTracker(Rc<HeaderTrackerState>);

#[derive(Default)]
struct HeaderTrackerState {
    /// Number of requests whose response is not fully written.
    served: Cell<usize>,
    /// Runs while request headers are incomplete.
    timer: RefCell<Option<Pin<Box<Sleep>>>>,
    /// Whether the client has closed its side of the connection.
    closed: watch::Sender<bool>,
    /// See [`HeaderTracker::capitalize_challenge`].
    has_challenge: Cell<bool>,
}

/// Marks a request as being served until it is dropped.
pub struct ActiveRequestGuard(Rc<HeaderTrackerState>);

impl<T> HeaderTimeoutStream<T> {
    pub fn new(stream: T, peer: ClientAddress, timeout: Duration) -> Self {
        Self {
            stream,
            peer,
            tracker: HeaderTracker::default(),
            timeout,
            replacement: None,
        }
    }

    pub fn stream(&self) -> &T {
        &self.stream
    }

    pub fn tracker(&self) -> HeaderTracker {
        self.tracker.clone()
    }
}

impl HeaderTracker {
    /// Completes when the client has closed its side. The HTTP library lets handlers run on in that case.
    pub async fn closed(&self) {
        // `self` holds the sender, so this cannot fail.
        let _ = self.0.closed.subscribe().wait_for(|closed| *closed).await;
    }

    /// Sends the next `Www-Authenticate` as `WWW-Authenticate`, which the HTTP library cannot spell.
    pub fn capitalize_challenge(&self) {
        self.0.has_challenge.set(true);
    }

    /// Records that a request's headers are complete, and stops the timer.
    pub fn complete(&self) -> ActiveRequestGuard {
        self.0.served.set(self.0.served.get() + 1);
        *self.0.timer.borrow_mut() = None;
        ActiveRequestGuard(self.0.clone())
    }
}

impl Drop for ActiveRequestGuard {
    fn drop(&mut self) {
        self.0.served.set(self.0.served.get() - 1);
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for HeaderTimeoutStream<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let polled = Pin::new(&mut this.stream).poll_read(cx, buf);
        if polled.is_ready() && buf.filled().len() == before && buf.remaining() > 0 {
            this.tracker.0.closed.send_replace(true);
        }
        if this.tracker.0.served.get() > 0 {
            return polled;
        }
        let mut timer = this.tracker.0.timer.borrow_mut();
        if polled.is_ready() {
            if buf.filled().len() > before {
                timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(this.timeout)));
            }
            return polled;
        }
        let is_late = timer.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready());
        if is_late {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for HeaderTimeoutStream<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.replacement.is_none() && this.tracker.0.served.get() == 0 {
            this.replacement = parse_errors::with_problem_body(buf).map(|response| (response, buf.len()));
            if this.replacement.is_some() {
                let is_too_large = buf.starts_with(b"HTTP/1.1 431");
                let reason = if is_too_large { "too_large" } else { "not_http" };
                report(|| ClientRejection::connection(reason).over("http", this.peer.socket()));
            }
        }
        if this.replacement.is_none() && this.tracker.0.has_challenge.get() {
            const NAME: &[u8] = b"\r\nWww-Authenticate:";
            if let Some(at) = buf.windows(NAME.len()).position(|it| it == NAME) {
                let response = [&buf[..at], b"\r\nWWW-Authenticate:", &buf[at + NAME.len()..]].concat();
                this.replacement = Some((response, buf.len()));
                this.tracker.0.has_challenge.set(false);
            }
        }
        while let Some((response, length)) = &mut this.replacement {
            match std::task::ready!(Pin::new(&mut this.stream).poll_write(cx, response))? {
                0 => return Poll::Ready(Ok(0)),
                written => drop(response.drain(..written)),
            }
            if response.is_empty() {
                let length = *length;
                this.replacement = None;
                return Poll::Ready(Ok(length));
            }
        }
        Pin::new(&mut this.stream).poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

/// A response body that keeps its request marked as being served until it is written.
pub struct TrackedResponseBody {
    body: BoxBody,
    _served: Option<ActiveRequestGuard>,
}

impl TrackedResponseBody {
    /// `served` is `None` if there is no connection.
    pub fn new(body: BoxBody, served: Option<ActiveRequestGuard>) -> Self {
        Self { body, _served: served }
    }
}

impl MessageBody for TrackedResponseBody {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        Pin::new(&mut self.body).poll_next(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Bytes that arrive while a request is served are its body or a pipelined request, and are not timed.
    #[actix_web::test]
    async fn incomplete_headers_between_requests_time_out() {
        let (mut client, server) = tokio::io::duplex(64);
        let mut stream = HeaderTimeoutStream::new(
            server,
            ClientAddress::direct(([127, 0, 0, 1], 1)),
            Duration::from_millis(1),
        );
        let tracker = stream.tracker();
        let is_timed = || tracker.0.timer.borrow().is_some();
        let mut bytes = [0; 64];

        let served = tracker.complete();
        client.write_all(b"body").await.unwrap();
        assert_eq!(stream.read(&mut bytes).await.unwrap(), 4);
        assert!(!is_timed());
        drop(served);

        client.write_all(b"GET").await.unwrap();
        assert_eq!(stream.read(&mut bytes).await.unwrap(), 3);
        assert!(is_timed());
        drop(tracker.complete());
        assert!(!is_timed());

        client.write_all(b"G").await.unwrap();
        assert_eq!(stream.read(&mut bytes).await.unwrap(), 1);
        assert_eq!(
            stream.read(&mut bytes).await.unwrap(),
            0,
            "the incomplete headers time out"
        );
    }
}
