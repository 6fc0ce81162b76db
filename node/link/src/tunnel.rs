//! The client's side of the WebSocket, as a byte stream.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{SinkExt as _, StreamExt as _};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::WebSocketStream;
use tokio_util::io::{InspectReader, InspectWriter};

use crate::{HttpProxy, CHUNK_BYTES, PATH, PING_INTERVAL};

/// Why a connection could not be opened, or has ended.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TunnelError {
    /// An established connection was closed, so a new one may succeed.
    #[error("the connection was closed")]
    Closed,
    /// The cluster at the URL has another key, or does not know the edge.
    #[error("{0}")]
    OtherCluster(String),
    #[error("{0}")]
    Failed(String),
}

impl From<String> for TunnelError {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}

const UNKNOWN_EDGE: &str = "the cluster has no such edge: it was deleted, or the token is from another cluster";

/// IPv4 and TCP with timestamps.
const HEADER_BYTES: usize = 52;
const SEGMENT_BYTES: usize = 1400;
/// A request to an HTTP proxy, and its response.
const PROXY_BYTES: usize = 400;

/// Estimates what a carrier charges for connections.
#[derive(Clone, Default)]
pub struct TrafficMeter(Arc<AtomicU64>);

impl TrafficMeter {
    /// The bytes since the previous call.
    pub fn take(&self) -> u64 {
        self.0.swap(0, Relaxed)
    }

    fn add(&self, payload_bytes: usize, packets: usize) {
        self.0
            .fetch_add((payload_bytes + packets * HEADER_BYTES) as u64, Relaxed);
    }

    /// Counts one acknowledgement per segment.
    fn observer(&self) -> impl FnMut(&[u8]) + Send + Unpin + 'static {
        let meter = self.clone();
        move |bytes: &[u8]| meter.add(bytes.len(), 2 * bytes.len().div_ceil(SEGMENT_BYTES))
    }
}

trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for T {}

/// Moves the bytes while it is polled, and returns why the connection has ended.
pub type Pump = BoxFuture<'static, TunnelError>;

pub enum ProxyChoice {
    Direct,
    Environment,
    Fixed(HttpProxy),
}

pub struct TunnelOptions {
    pub query: String,
    /// The configuration key with the URL, for errors.
    pub url_key: &'static str,
    pub https: Arc<rustls::ClientConfig>,
    pub proxy: ProxyChoice,
    pub ping_interval: Duration,
    /// The connection fails if the server sends nothing for this long.
    pub silence_max: Duration,
    /// The largest message to send, at most [`CHUNK_BYTES`].
    pub chunk_bytes: usize,
    pub meter: TrafficMeter,
}

pub async fn open(base: &str, options: &TunnelOptions) -> Result<(DuplexStream, Pump), TunnelError> {
    let TunnelOptions {
        query, url_key, meter, ..
    } = options;
    let url = format!("{}{PATH}?{query}", base.trim_end_matches('/').replacen("http", "ws", 1));
    let url: http::Uri = url.parse().map_err(|_| "invalid URL".to_owned())?;
    let (host, is_tls) = (
        url.host().unwrap_or_default().trim_matches(['[', ']']),
        url.scheme_str() == Some("wss"),
    );
    let port = url.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
    let proxy = match &options.proxy {
        ProxyChoice::Direct => None,
        ProxyChoice::Environment => HttpProxy::from_environment(host, is_tls)?,
        ProxyChoice::Fixed(proxy) => Some(proxy.clone()),
    };
    // The TCP handshake, or the attempts at one.
    meter.add(0, 3);
    let socket = match proxy {
        Some(proxy) => {
            meter.add(PROXY_BYTES, 8);
            proxy
                .connect(&format!("{}:{port}", url.host().unwrap_or_default()))
                .await?
        }
        None => TcpStream::connect((host, port))
            .await
            .map_err(|error| error.to_string())?,
    };
    socket.set_nodelay(true).map_err(|error| error.to_string())?;
    // The packets that close the connection.
    meter.add(0, 4);
    let socket = InspectWriter::new(InspectReader::new(socket, meter.observer()), meter.observer());
    let socket: Box<dyn ByteStream> = if is_tls {
        let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
        let connected = TlsConnector::from(options.https.clone()).connect(name, socket).await;
        Box::new(connected.map_err(|error| format!("the HTTPS handshake failed: {error}"))?)
    } else {
        Box::new(socket)
    };
    let limits = WebSocketConfig::default()
        .max_message_size(Some(CHUNK_BYTES))
        .max_frame_size(Some(CHUNK_BYTES));
    let upgraded = tokio_tungstenite::client_async_with_config(url, socket, Some(limits)).await;
    let (websocket, _) = upgraded.map_err(|error| match error {
        Error::Http(response) if response.status() == 503 => {
            TunnelError::Failed("the node is not ready, or accepts no links".to_owned())
        }
        Error::Http(response) if response.status() == 410 => TunnelError::OtherCluster(UNKNOWN_EDGE.to_owned()),
        Error::Http(response) => TunnelError::Failed(format!(
            "{PATH} responded with {}; check {url_key}, and that proxies pass WebSockets",
            response.status()
        )),
        error => TunnelError::Failed(error.to_string()),
    })?;
    let (inner, outer) = tokio::io::duplex(4 * CHUNK_BYTES);
    let timing = (options.ping_interval, options.silence_max);
    Ok((inner, Box::pin(pump(websocket, outer, timing, options.chunk_bytes))))
}

async fn pump(
    websocket: WebSocketStream<Box<dyn ByteStream>>,
    pipe: DuplexStream,
    (ping_interval, silence_max): (Duration, Duration),
    chunk_bytes: usize,
) -> TunnelError {
    let ((mut sink, mut messages), (mut reader, mut writer)) = (websocket.split(), tokio::io::split(pipe));
    let receive = async {
        loop {
            match tokio::time::timeout(silence_max, messages.next()).await {
                Err(_) => return format!("received nothing for {} s", silence_max.as_secs()).into(),
                Ok(None | Some(Err(_) | Ok(Message::Close(_)))) => {
                    // The reader gets the last bytes first, which may be a response or a TLS alert.
                    let _ = writer.shutdown().await;
                    tokio::time::sleep(PING_INTERVAL).await;
                    return TunnelError::Closed;
                }
                Ok(Some(Ok(Message::Binary(bytes)))) => drop(writer.write_all(&bytes).await),
                Ok(Some(Ok(_))) => {}
            }
        }
    };
    let send = async {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(chunk_bytes);
            let message = match tokio::time::timeout(
                ping_interval,
                (&mut reader).take(chunk_bytes as u64).read_buf(&mut buffer),
            )
            .await
            {
                Err(_) => Message::Ping(Bytes::new()),
                Ok(Ok(1..)) => Message::Binary(buffer.split().freeze()),
                Ok(_) => return TunnelError::Closed,
            };
            if sink.send(message).await.is_err() {
                return std::future::pending().await;
            }
        }
    };
    tokio::select! {
        reason = receive => reason,
        reason = send => reason,
    }
}

#[cfg(test)]
mod tests {
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;
    use crate::edge;

    #[tokio::test]
    async fn an_edge_sends_a_large_request_in_small_messages() {
        let ((near, far), (mut inner, outer)) = (tokio::io::duplex(CHUNK_BYTES), tokio::io::duplex(CHUNK_BYTES));
        let near: Box<dyn ByteStream> = Box::new(near);
        let client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
        let mut server = WebSocketStream::from_raw_socket(far, Role::Server, None).await;
        inner.write_all(&vec![0; CHUNK_BYTES]).await.unwrap();
        let timing = (edge::PING_INTERVAL, edge::SILENCE_MAX);
        tokio::select! {
            reason = pump(client, outer, timing, edge::SEND_CHUNK_BYTES) => panic!("{reason}"),
            first = server.next() => assert_eq!(first.unwrap().unwrap().len(), edge::SEND_CHUNK_BYTES),
        }
    }
}
