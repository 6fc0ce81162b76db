//! Adapts a WebSocket to a byte stream. MQTT packets travel in binary messages; a packet may span messages, and a
//! message may hold several packets.
//!
//! The library answers pings. A text message, an oversized message or an invalid frame ends the stream, with the reason
//! in the close frame. Partial messages count towards the node's buffer limit.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{ready, Context, Poll};

use bytes::{Buf, Bytes};
use futures::{Sink, Stream};
use node_trace::rejections::{report, ClientRejection, RejectedOperation};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::tungstenite::error::{CapacityError, Error as WsError, ProtocolError};
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::WebSocketStream;

use super::buffered::ConnectionBufferUsage;
use super::shared::GatewayContext;
use super::stream::ClientTransport;

/// Maximum payload of an outgoing frame.
const FRAME_BYTES_OUT: usize = 16 * 1024;
/// Size of the read buffer that each connection retains.
const READ_BUFFER_BYTES: usize = 4 * 1024;
/// Limit of unsent frames in bytes. At most one data frame is pending, plus pongs.
const WRITE_BUFFER_BYTES_MAX: usize = 4 * FRAME_BYTES_OUT;
/// Allowance beyond the maximum packet size, because clients may put several packets into one message.
const MESSAGE_SPARE_BYTES: usize = 64 * 1024;
/// Header size of a ping or pong frame.
const CONTROL_HEAD_BYTES: usize = 6;

pub struct WebSocketAdapter {
    frames: WebSocketStream<CountingTransport>,
    buffered: ConnectionBufferUsage,
    /// The unread part of the current message.
    received: Bytes,
    /// Bytes of the caller's buffer in a frame that is not fully written. They are reported as written only after the
    /// flush, so that they count towards the caller's buffer limit.
    sending: usize,
    close_state: CloseState,
    /// The host name that the client connected to.
    host: Option<Box<str>>,
}

/// Whether the close frame has been sent and, if not, its code and reason.
enum CloseState {
    Open(CloseCode, &'static str),
    Sent,
}

impl WebSocketAdapter {
    /// Wraps an upgraded connection. `early` holds bytes received after the request headers.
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

    /// Returns the underlying transport.
    pub fn transport(&self) -> &ClientTransport {
        &self.frames.get_ref().transport
    }

    /// Records the failure as the reason for the close frame.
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
        // If the peer closed first, the library has already replied.
        if matches!(frames.as_mut().poll_ready(cx), Poll::Ready(Ok(()))) {
            let _ = frames.start_send(Message::Close(Some(frame)));
        }
    }

    /// Waits until `received` has data. It stays empty at the end of the stream.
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
                    report_failure("text_message");
                    break;
                }
                Some(Err(error)) => {
                    if let Some((code, label)) = close_reason(&error) {
                        self.fail(code, label);
                        // Clients such as Paho end every connection without a close frame.
                        if !matches!(error, WsError::Protocol(ProtocolError::ResetWithoutClosingHandshake)) {
                            report_failure(label);
                        }
                    }
                    break;
                }
                Some(Ok(Message::Close(_))) | None => break,
            }
        }
        Poll::Ready(())
    }
}

fn report_failure(reason: &'static str) {
    report(|| ClientRejection::new(RejectedOperation::Session, reason).over("websocket", None));
}

/// Counts the bytes passed to the WebSocket library, which does not expose the size of a partial message.
struct CountingTransport {
    transport: ClientTransport,
    /// Bytes read but not yet returned to the caller.
    pending: usize,
    /// Reading fails above this limit.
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
            // Discard the remaining input; leaving it unread would cause a TCP reset.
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

/// Maps a peer's protocol error to a close code and label. Returns `None` if the connection just ended.
fn close_reason(error: &WsError) -> Option<(CloseCode, &'static str)> {
    Some(match error {
        WsError::Capacity(CapacityError::MessageTooLong { .. }) => (CloseCode::Size, "message_too_large"),
        WsError::Capacity(_) => (CloseCode::Size, "too_large"),
        // This error comes from `CountingTransport`.
        WsError::Io(error) if error.kind() == io::ErrorKind::FileTooLarge => (CloseCode::Size, "message_too_large"),
        WsError::Protocol(_) => (CloseCode::Protocol, "broken_frame"),
        WsError::Utf8(_) => (CloseCode::Unsupported, "text_message"),
        _ => return None,
    })
}

impl AsyncWrite for WebSocketAdapter {
    /// Must be called with the same leading bytes until they are written, as [`super::socket::Socket`] does.
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // The first write is the response to CONNECT. After it, the library's own limits are sufficient.
        this.frames.get_mut().pending_max = usize::MAX;
        if this.sending == 0 {
            // `poll_ready` ignores unsent pongs, which may fill the write buffer.
            ready!(Pin::new(&mut this.frames).poll_flush(cx)).map_err(io::Error::other)?;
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
        // Shut down even if the flush fails.
        let _ = ready!(Pin::new(&mut this.frames).poll_flush(cx));
        Pin::new(this.frames.get_mut()).poll_shutdown(cx)
    }
}
