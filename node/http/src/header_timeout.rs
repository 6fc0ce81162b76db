//! How long a connection waits for the rest of a request's head.
//!
//! The library has a deadline for the first head of a connection only; half of a later one would hold
//! its connection for ever. So a stream knows whether a request is being served, and what arrives
//! while none is has to become one in time.

use std::cell::{Cell, RefCell};
use std::future::Future as _;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::web::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use super::parse_errors;

/// The stream of a connection. It ends, as if the client had closed it, when a head takes longer than
/// `patience`.
pub struct HeaderTimeoutStream<T> {
    stream: T,
    tracker: HeaderTracker,
    timeout: Duration,
    /// What is written in the place of an answer of the library's, and the length of that one.
    replacement: Option<(Vec<u8>, usize)>,
}

/// What a connection and its requests know of one another.
#[derive(Clone, Default)]
pub struct HeaderTracker(Rc<HeaderTrackerState>);

#[derive(Default)]
struct HeaderTrackerState {
    /// Requests whose answer is not written yet.
    served: Cell<usize>,
    /// Runs while a part of a head is there.
    timer: RefCell<Option<Pin<Box<Sleep>>>>,
}

/// A request that is being served, until this is dropped.
pub struct ActiveRequestGuard(Rc<HeaderTrackerState>);

impl<T> HeaderTimeoutStream<T> {
    pub fn new(stream: T, timeout: Duration) -> Self {
        Self {
            stream,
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
    /// All of a head is there.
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
        match is_late {
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for HeaderTimeoutStream<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.replacement.is_none() && this.tracker.0.served.get() == 0 {
            this.replacement = parse_errors::with_problem_body(buf).map(|response| (response, buf.len()));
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

/// The body of an answer; its request is served until it is written.
pub struct TrackedResponseBody {
    body: BoxBody,
    _served: Option<ActiveRequestGuard>,
}

impl TrackedResponseBody {
    /// `served` is `None` where there is no connection.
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

    /// What comes while a request is served is its body, or waits for its turn.
    #[actix_web::test]
    async fn incomplete_headers_between_requests_time_out() {
        let (mut client, server) = tokio::io::duplex(64);
        let mut stream = HeaderTimeoutStream::new(server, Duration::from_millis(1));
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
        assert_eq!(stream.read(&mut bytes).await.unwrap(), 0, "the rest never came");
    }
}
