//! The byte stream of a connection: plain TCP or TLS, or a WebSocket on top of either.

use std::io;
use std::pin::Pin;
use std::task::{ready, Context, Poll};

use node_auth::identity::RequestedHosts;
use node_auth::tls::TlsStream;
use node_base::pipe::Pipe;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::socket::{front, PacketFrame};
use super::websocket::WebSocketAdapter;

/// The underlying transport of a connection.
pub enum ClientTransport {
    Tcp(TcpStream),
    TlsTransport(Box<RecordSizedTls>),
    /// An in-process pipe from a protocol translator.
    Pipe(Box<Pipe>),
}

/// Maximum payload of a TLS record. Small devices cannot buffer 16 KiB.
const RECORD_BYTES_MAX: usize = 4 * 1024;
/// Packets share a record up to this total size. Otherwise a record ends with its packet, so that a client that can
/// buffer its packets can also buffer its records.
const SHARED_BYTES_MAX: usize = 1024;

pub struct RecordSizedTls {
    stream: TlsStream,
    records: RecordSplitter,
    /// Bytes of the caller's buffer accepted by TLS but not yet by the kernel. They are reported as written only after
    /// the flush, so that they count towards the caller's buffer limit.
    sending: usize,
}

impl RecordSizedTls {
    /// `record_max` is the record size that the client requested, if any. `is_bare` means that the stream carries MQTT
    /// packets without WebSocket framing.
    pub fn new(stream: TlsStream, record_max: Option<usize>, is_bare: bool) -> Self {
        Self {
            stream,
            records: RecordSplitter {
                bytes_max: record_max.unwrap_or(RECORD_BYTES_MAX).min(RECORD_BYTES_MAX),
                is_bare,
                left: 0,
            },
            sending: 0,
        }
    }
}

impl AsyncRead for RecordSizedTls {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(cx, into)
    }
}

impl AsyncWrite for RecordSizedTls {
    /// Must be called with the same leading bytes until they are written.
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.sending == 0 {
            let bytes = &bytes[..this.records.next(bytes)];
            this.sending = ready!(Pin::new(&mut this.stream).poll_write(cx, bytes))?;
            this.records.written(this.sending);
        }
        ready!(Pin::new(&mut this.stream).poll_flush(cx))?;
        Poll::Ready(Ok(std::mem::take(&mut this.sending)))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    /// Sends `close_notify`, then FIN.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

/// Chooses TLS record boundaries.
struct RecordSplitter {
    bytes_max: usize,
    is_bare: bool,
    /// Remaining bytes of a packet that spans several records.
    left: usize,
}

impl RecordSplitter {
    /// Returns how many of these bytes go into the next record.
    fn next(&mut self, bytes: &[u8]) -> usize {
        if self.left == 0 {
            self.left = self.packets(bytes);
        }
        self.left.min(bytes.len()).min(self.bytes_max)
    }

    fn written(&mut self, bytes: usize) {
        self.left = self.left.saturating_sub(bytes);
    }

    /// Returns the length of the first packet plus any following packets that fit in the same record.
    fn packets(&self, bytes: &[u8]) -> usize {
        let shared_max = SHARED_BYTES_MAX.min(self.bytes_max);
        let mut end = 0;
        while let Some(PacketFrame::Packet { header, remaining, .. }) =
            bytes.get(end..).map(front).filter(|_| self.is_bare)
        {
            let next = end + header + remaining as usize;
            if end > 0 && next > shared_max {
                break;
            }
            end = next;
        }
        match end {
            0 => bytes.len(),
            end => end,
        }
    }
}

pub enum ClientStream {
    Bare(ClientTransport),
    WebSocket(Box<WebSocketAdapter>),
}

impl ClientTransport {
    /// Returns the client's certificate chain, leaf first, or an empty slice.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        match self {
            Self::Tcp(_) => &[],
            Self::TlsTransport(tls) => tls.stream.get_ref().1.peer_certificates().unwrap_or_default(),
            Self::Pipe(pipe) => &pipe.certificates,
        }
    }

    /// Returns `None` for a pipe, whose socket belongs to the protocol translator.
    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(stream) => Some(stream),
            Self::TlsTransport(tls) => Some(tls.stream.get_ref().0),
            Self::Pipe(_) => None,
        }
    }

    /// Returns whether the connection is encrypted.
    pub fn is_private(&self) -> bool {
        match self {
            Self::Tcp(_) => false,
            Self::TlsTransport(_) => true,
            Self::Pipe(pipe) => pipe.is_encrypted,
        }
    }

    fn server_name(&self) -> Option<&str> {
        match self {
            Self::Tcp(_) => None,
            Self::TlsTransport(tls) => tls.stream.get_ref().1.server_name(),
            Self::Pipe(pipe) => pipe.server_name.as_deref(),
        }
    }
}

impl ClientStream {
    fn transport(&self) -> &ClientTransport {
        match self {
            Self::Bare(transport) => transport,
            Self::WebSocket(stream) => stream.transport(),
        }
    }

    /// See [`ClientTransport::certificates`].
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        self.transport().certificates()
    }

    /// Returns the host names that the client connected to.
    pub fn dialled(&self) -> RequestedHosts<'_> {
        RequestedHosts {
            server_name: self.transport().server_name(),
            web_host: match self {
                Self::Bare(_) => None,
                Self::WebSocket(stream) => stream.host(),
            },
        }
    }

    /// The keys in `[listen]` through which the client may have come.
    pub(super) fn listeners(&self) -> &'static [&'static str] {
        match (self, self.is_private()) {
            (Self::Bare(ClientTransport::Pipe(_)), false) => &["amqp"],
            (Self::Bare(ClientTransport::Pipe(_)), true) => &["amqps"],
            (Self::Bare(_), false) => &["mqtt"],
            (Self::Bare(_), true) => &["mqtts"],
            (Self::WebSocket(_), false) => &["ws"],
            (Self::WebSocket(_), true) => &["wss", "https"],
        }
    }

    /// Returns the underlying TCP socket, if there is one.
    pub fn tcp(&self) -> Option<&TcpStream> {
        self.transport().tcp()
    }

    /// See [`ClientTransport::is_private`].
    pub fn is_private(&self) -> bool {
        self.transport().is_private()
    }
}

/// Implements `AsyncRead` and `AsyncWrite` for an enum by delegating to its variants.
macro_rules! delegate {
    ($kind:ident: $($variant:ident),*) => {
        impl AsyncRead for $kind {
            fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $($kind::$variant(stream) => Pin::new(stream).poll_read(cx, into),)*
                }
            }
        }

        impl AsyncWrite for $kind {
            fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    $($kind::$variant(stream) => Pin::new(stream).poll_write(cx, bytes),)*
                }
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $($kind::$variant(stream) => Pin::new(stream).poll_flush(cx),)*
                }
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $($kind::$variant(stream) => Pin::new(stream).poll_shutdown(cx),)*
                }
            }
        }
    };
}

delegate!(ClientTransport: Tcp, TlsTransport, Pipe);
delegate!(ClientStream: Bare, WebSocket);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the record lengths produced for packets of the given lengths.
    fn records(bytes_max: usize, packets: &[usize]) -> Vec<usize> {
        let packet = |length: &usize| {
            let rest = length - if *length > 129 { 3 } else { 2 };
            let mut bytes = vec![0x30];
            match rest {
                0..=127 => bytes.push(rest as u8),
                _ => bytes.extend([rest as u8 | 0x80, (rest >> 7) as u8]),
            }
            bytes.resize(*length, 0x31);
            bytes
        };
        let bytes: Vec<u8> = packets.iter().flat_map(packet).collect();
        let mut records = RecordSplitter {
            bytes_max,
            is_bare: true,
            left: 0,
        };
        let (mut at, mut lengths) = (0, Vec::new());
        while at < bytes.len() {
            let next = records.next(&bytes[at..]);
            records.written(next);
            lengths.push(next);
            at += next;
        }
        lengths
    }

    #[test]
    fn records_end_with_their_packets_and_fit_the_client() {
        assert_eq!(records(4096, &[4, 4, 100]), [108], "small packets share a record");
        assert_eq!(records(4096, &[1000, 1000, 20, 1500, 4]), [1000, 1020, 1500, 4]);
        assert_eq!(records(4096, &[4, 10_000, 4]), [4, 4096, 4096, 1808, 4]);
        assert_eq!(records(512, &[300, 300, 600]), [300, 300, 512, 88]);
    }
}
