//! The byte stream under a connection: TCP or TLS as it is, or the messages of a WebSocket in it.

use std::io;
use std::pin::Pin;
use std::task::{ready, Context, Poll};

use node_base::identity::RequestedHosts;
use node_base::pipe::Pipe;
use node_base::tls::TlsStream;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::socket::{front, PacketFrame};
use super::websocket::WebSocketAdapter;

/// What carries bytes as they are.
pub enum ClientTransport {
    Tcp(TcpStream),
    TlsTransport(Box<RecordSizedTls>),
    /// From whoever translates another protocol.
    Pipe(Box<Pipe>),
}

/// Bytes that a TLS record carries at most: small devices have no room for 16 KiB.
const RECORD_BYTES_MAX: usize = 4 * 1024;
/// Up to so many, packets share one. Otherwise a record ends with its packet, so that a client with room for its
/// packets has room for its records.
const SHARED_BYTES_MAX: usize = 1024;

pub struct RecordSizedTls {
    stream: TlsStream,
    records: RecordSplitter,
    /// Bytes of the caller's buffer that TLS has and the kernel has not. They are reported as
    /// written once it has, so that what waits is counted where it is bounded.
    sending: usize,
}

impl RecordSizedTls {
    /// `record_max`: what the client has room for, if it says so; `is_bare`: what is written are MQTT packets.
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
    /// To be called with the same bytes at the front until they are written.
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

    /// Says `close_notify`, then FIN.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

/// Where records end.
struct RecordSplitter {
    bytes_max: usize,
    is_bare: bool,
    /// Bytes of the packet that was begun and is longer than a record.
    left: usize,
}

impl RecordSplitter {
    /// How many of these bytes go into the next record.
    fn next(&mut self, bytes: &[u8]) -> usize {
        if self.left == 0 {
            self.left = self.packets(bytes);
        }
        self.left.min(bytes.len()).min(self.bytes_max)
    }

    fn written(&mut self, bytes: usize) {
        self.left = self.left.saturating_sub(bytes);
    }

    /// The first packet, and those behind it that fit beside it.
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
    /// What the client proved to hold the key of, its own certificate first; empty without one.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        match self {
            Self::Tcp(_) => &[],
            Self::TlsTransport(tls) => tls.stream.get_ref().1.peer_certificates().unwrap_or_default(),
            Self::Pipe(pipe) => &pipe.certificates,
        }
    }

    /// `None`: whoever translates has the socket.
    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(stream) => Some(stream),
            Self::TlsTransport(tls) => Some(tls.stream.get_ref().0),
            Self::Pipe(_) => None,
        }
    }

    /// Nobody on the way can read what is sent.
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
    fn carrier(&self) -> &ClientTransport {
        match self {
            Self::Bare(carrier) => carrier,
            Self::WebSocket(stream) => stream.transport(),
        }
    }

    /// As [`ClientTransport::certificates`].
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        self.carrier().certificates()
    }

    /// The host names that the client used.
    pub fn dialled(&self) -> RequestedHosts<'_> {
        RequestedHosts {
            server_name: self.carrier().server_name(),
            web_host: match self {
                Self::Bare(_) => None,
                Self::WebSocket(stream) => stream.host(),
            },
        }
    }

    /// What carries it all, where that is a socket.
    pub fn tcp(&self) -> Option<&TcpStream> {
        self.carrier().tcp()
    }

    /// As [`ClientTransport::is_private`].
    pub fn is_private(&self) -> bool {
        self.carrier().is_private()
    }
}

/// Both kinds do the same with whatever they hold.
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

    /// Lengths of the records that packets of these lengths end up in.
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
        assert_eq!(records(4096, &[4, 4, 100]), [108], "small ones share a record");
        assert_eq!(records(4096, &[1000, 1000, 20, 1500, 4]), [1000, 1020, 1500, 4]);
        assert_eq!(records(4096, &[4, 10_000, 4]), [4, 4096, 4096, 1808, 4]);
        assert_eq!(records(512, &[300, 300, 600]), [300, 300, 512, 88]);
    }
}
