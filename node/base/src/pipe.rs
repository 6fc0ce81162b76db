//! Devices that speak another protocol than MQTT: whoever translates it hands the gateway a pipe with MQTT in it, so
//! that sessions, rights, quotas and twins are the same for all.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};

/// One device's MQTT, and what is known of the connection that it came by.
#[derive(Debug)]
pub struct Pipe {
    pub stream: DuplexStream,
    pub peer: SocketAddr,
    /// What the client proved to hold the key of, its own certificate first.
    pub certificates: Vec<CertificateDer<'static>>,
    /// The host name that the client used.
    pub server_name: Option<String>,
    /// Nobody on the way can read what is sent.
    pub is_encrypted: bool,
}

/// Takes such pipes.
pub trait PipeAcceptor: Debug + Send + Sync {
    /// Serves it from now on, or drops it where there is no room.
    fn take(&self, pipe: Pipe);
}

impl AsyncRead for Pipe {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(cx, into)
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
