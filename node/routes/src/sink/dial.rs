//! Opens plaintext or TLS connections to brokers.

use std::sync::Arc;
use std::time::Duration;

use node_auth::https;
use node_config::destinations::Destination;
use rustls::pki_types::ServerName;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::{unavailable_error, SinkError};

/// Timeout for connecting, including the TLS handshake.
const DEADLINE: Duration = Duration::from_secs(10);

pub trait BrokerIo: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> BrokerIo for T {}

pub type BrokerStream = Box<dyn BrokerIo>;

/// Returns the TLS client configuration if TLS is `enabled`.
pub fn tls(destination: &Destination, enabled: bool) -> Result<Option<Arc<ClientConfig>>, String> {
    if !enabled {
        return Ok(None);
    }
    let roots = match &destination.roots {
        Some(roots) => roots.clone(),
        None => https::roots(None)?,
    };
    https::client(roots).map(|config| Some(Arc::new(config)))
}

pub async fn dial(host: &str, port: u16, tls: Option<&Arc<ClientConfig>>) -> Result<BrokerStream, SinkError> {
    let address = format!("{host}:{port}");
    let connect = async {
        let stream = TcpStream::connect((host, port)).await;
        let stream = stream.map_err(|error| unavailable_error(format!("failed to connect to {address}: {error}")))?;
        // Batches are written in one piece.
        let _ = stream.set_nodelay(true);
        let Some(tls) = tls else {
            return Ok(Box::new(stream) as BrokerStream);
        };
        let name = ServerName::try_from(host.trim_end_matches('.').to_owned());
        let name = name.map_err(|_| unavailable_error(format!("{host} is not a valid TLS server name")))?;
        let stream = TlsConnector::from(tls.clone()).connect(name, stream).await;
        let stream =
            stream.map_err(|error| unavailable_error(format!("TLS handshake with {address} failed: {error}")))?;
        Ok(Box::new(stream) as BrokerStream)
    };
    let timed_out = |_| unavailable_error(format!("timed out connecting to {address}"));
    timeout(DEADLINE, connect).await.map_err(timed_out)?
}
