//! A WebSocket as a byte stream: MQTT packets in binary messages, which they may span or share.
//!
//! Pings are answered by the library. Text, an oversized message or a broken frame ends the
//! stream; the peer is told why in the closing frame. What there is of a message counts as buffered.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{ready, Context, Poll};

use bytes::{Buf, Bytes};
use futures::{Sink, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::tungstenite::error::{CapacityError, Error as WsError};
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::WebSocketStream;

use super::buffered::ConnectionBufferUsage;
use super::shared::GatewayContext;
use super::stream::ClientTransport;

/// Bytes one frame of ours carries at most.
const FRAME_BYTES_OUT: usize = 16 * 1024;
/// Bytes read from the socket at once; each connection keeps that much.
const READ_BUFFER_BYTES: usize = 4 * 1024;
/// Bytes of our frames that may wait for the peer; at most one data frame does, beside pongs.
const WRITE_BUFFER_BYTES_MAX: usize = 4 * FRAME_BYTES_OUT;
/// What a message may hold beyond the largest packet: clients may put several into one.
const MESSAGE_SPARE_BYTES: usize = 64 * 1024;
/// What a ping or a pong has beside its payload.
const CONTROL_HEAD_BYTES: usize = 6;

pub struct WebSocketAdapter {
    frames: WebSocketStream<CountingTransport>,
    buffered: ConnectionBufferUsage,
    /// Of the message that is being read.
    received: Bytes,
    /// Bytes of the caller's buffer that are in a frame which is not wholly written yet. They are
    /// reported as written once it is, so that what waits is counted where it is bounded.
    sending: usize,
    close_state: CloseState,
    /// The name that the client dialled.
    host: Option<Box<str>>,
}

/// How far the closing has come.
enum CloseState {
    Open(CloseCode, &'static str),
    Sent,
}

impl WebSocketAdapter {
    /// Takes over after the upgrade; `early` came behind the request's head.
    pub async fn new(
        shared: &Arc<GatewayContext>,
        transport: ClientTransport,
        early: Vec<u8>,
        host: Option<Box<str>>,
    ) -> Self {
        let limits = &shared.limits;
        let message_bytes_max = limits.packet_bytes_max as usize + MESSAGE_SPARE_BYTES;
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_write_buffer_size(WRITE_BUFFER_BYTES_MAX)
            .max_message_size(Some(message_bytes_max))
            .max_frame_size(Some(message_bytes_max));
        let counting = CountingTransport {
            transport,
            pending: 0,
            pending_max: limits.connect_bytes_max as usize + MESSAGE_SPARE_BYTES,
        };
        Self {
            frames: WebSocketStream::from_partially_read(counting, early, Role::Server, Some(config)).await,
            buffered: ConnectionBufferUsage::new(shared),
            received: Bytes::new(),
            sending: 0,
            close_state: CloseState::Open(CloseCode::Normal, ""),
            host,
        }
    }

    pub fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    /// What carries the frames.
    pub fn transport(&self) -> &ClientTransport {
        &self.frames.get_ref().transport
    }

    /// The stream ends here, for this reason.
    fn fail(&mut self, code: CloseCode, label: &'static str) {
        super::metrics::websocket_failed(label);
        self.close_state = CloseState::Open(code, label);
    }

    fn send_close(&mut self, cx: &mut Context<'_>) {
        let CloseState::Open(code, label) = self.close_state else {
            return;
        };
        self.close_state = CloseState::Sent;
        let frame = CloseFrame {
            code,
            reason: label.into(),
        };
        let mut frames = Pin::new(&mut self.frames);
        // A peer that closed first has its answer from the library already.
        if matches!(frames.as_mut().poll_ready(cx), Poll::Ready(Ok(()))) {
            let _ = frames.start_send(Message::Close(Some(frame)));
        }
    }

    /// Until there is something in `received`; nothing at the end of the stream.
    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.received.is_empty() {
            match ready!(Pin::new(&mut self.frames).poll_next(cx)) {
                Some(Ok(Message::Binary(bytes))) => {
                    self.frames.get_mut().pending = bytes.len();
                    self.received = bytes;
                }
                Some(Ok(Message::Ping(bytes) | Message::Pong(bytes))) => {
                    let pending = &mut self.frames.get_mut().pending;
                    *pending = pending.saturating_sub(bytes.len() + CONTROL_HEAD_BYTES);
                }
                Some(Ok(Message::Frame(_))) => {}
                Some(Ok(Message::Text(_))) => {
                    self.fail(CloseCode::Unsupported, "text_message");
                    break;
                }
                Some(Err(error)) => {
                    if let Some((code, label)) = close_reason(&error) {
                        self.fail(code, label);
                    }
                    break;
                }
                Some(Ok(Message::Close(_))) | None => break,
            }
        }
        Poll::Ready(())
    }
}

/// What the frames are read from. The library keeps what there is of a message to itself, so that it is
/// counted on its way there.
struct CountingTransport {
    transport: ClientTransport,
    /// Bytes read and not handed on.
    pending: usize,
    /// Beyond, nothing more is read.
    pending_max: usize,
}

impl AsyncRead for CountingTransport {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.pending > this.pending_max {
            return Poll::Ready(Err(io::ErrorKind::FileTooLarge.into()));
        }
        let before = into.filled().len();
        ready!(Pin::new(&mut this.transport).poll_read(cx, into))?;
        this.pending += into.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for CountingTransport {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().transport).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().transport).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().transport).poll_shutdown(cx)
    }
}

impl AsyncRead for WebSocketAdapter {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if matches!(this.close_state, CloseState::Sent) {
            // Nobody wants it any more; left unread, it would make the end a reset.
            return Pin::new(&mut this.frames.get_mut().transport).poll_read(cx, into);
        }
        let polled = this.poll_message(cx);
        let is_consumed = polled.is_ready() && this.received.len() <= into.remaining();
        let retained = if is_consumed { 0 } else { this.frames.get_ref().pending };
        if !this.buffered.set(retained) {
            this.fail(CloseCode::Again, "buffers_full");
            return Poll::Ready(Ok(()));
        }
        ready!(polled);
        let count = this.received.len().min(into.remaining());
        into.put_slice(&this.received[..count]);
        this.received.advance(count);
        if this.received.is_empty() {
            this.received = Bytes::new();
            this.frames.get_mut().pending = 0;
        }
        Poll::Ready(Ok(()))
    }
}

/// What the peer did; `None` when the connection just ended.
fn close_reason(error: &WsError) -> Option<(CloseCode, &'static str)> {
    Some(match error {
        WsError::Capacity(CapacityError::MessageTooLong { .. }) => (CloseCode::Size, "message_too_large"),
        WsError::Capacity(_) => (CloseCode::Size, "too_large"),
        // It is that of `CountingTransport`.
        WsError::Io(error) if error.kind() == io::ErrorKind::FileTooLarge => (CloseCode::Size, "message_too_large"),
        WsError::Protocol(_) => (CloseCode::Protocol, "broken_frame"),
        WsError::Utf8(_) => (CloseCode::Unsupported, "text_message"),
        _ => return None,
    })
}

impl AsyncWrite for WebSocketAdapter {
    /// To be called with the same bytes at the front until they are written, as
    /// [`super::socket::Socket`] does.
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // The first that is said is the answer to CONNECT: from now on the library's own bounds will do.
        this.frames.get_mut().pending_max = usize::MAX;
        if this.sending == 0 {
            ready!(Pin::new(&mut this.frames).poll_ready(cx)).map_err(io::Error::other)?;
            let count = bytes.len().min(FRAME_BYTES_OUT);
            let frame = Message::Binary(Bytes::copy_from_slice(&bytes[..count]));
            Pin::new(&mut this.frames).start_send(frame).map_err(io::Error::other)?;
            this.sending = count;
        }
        ready!(Pin::new(&mut this.frames).poll_flush(cx)).map_err(io::Error::other)?;
        Poll::Ready(Ok(std::mem::take(&mut this.sending)))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().frames)
            .poll_flush(cx)
            .map_err(io::Error::other)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.send_close(cx);
        // Whether the peer still hears it or not, nothing more is sent.
        let _ = ready!(Pin::new(&mut this.frames).poll_flush(cx));
        Pin::new(this.frames.get_mut()).poll_shutdown(cx)
    }
}
