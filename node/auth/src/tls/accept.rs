//! Accepts TLS connections with a handshake timeout and a concurrency limit, and counts the results.

use std::future::Future;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::time::Duration;

use cluster::slo::is_probe_source;
use node_base::observe::metrics::names;
use node_trace::rejections::{report, ClientRejection};
use rustls::{HandshakeKind, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

use super::hello;

pub type TlsStream = tokio_rustls::server::TlsStream<TcpStream>;

/// Maximum unsent bytes that rustls buffers, in addition to the caller's own buffers.
const UNSENT_BYTES_MAX: usize = 16 * 1024;
/// Time allowed for a rejected client to read the TLS alert.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The listener label in metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsListenerKind {
    Mqtts,
    Wss,
    Https,
    Kafkas,
    Amqps,
    Postgres,
}

impl TlsListenerKind {
    fn name(self) -> &'static str {
        match self {
            Self::Mqtts => "mqtts",
            Self::Wss => "wss",
            Self::Https => "https",
            Self::Kafkas => "kafkas",
            Self::Amqps => "amqps",
            Self::Postgres => "postgres_tls",
        }
    }
}

/// The handshakes that clients began and that failed, on the listeners for devices.
static FAILED_HANDSHAKES: [(&str, AtomicU64); 4] = [
    ("mqtts", AtomicU64::new(0)),
    ("wss", AtomicU64::new(0)),
    ("https", AtomicU64::new(0)),
    ("amqps", AtomicU64::new(0)),
];

fn failed_handshakes(listener: &str) -> Option<&'static AtomicU64> {
    FAILED_HANDSHAKES.iter().find(|it| it.0 == listener).map(|it| &it.1)
}

/// How many handshakes have failed on a listener for devices since the previous call.
pub fn take_failed_handshakes(listener: &str) -> u64 {
    failed_handshakes(listener).map_or(0, |it| it.swap(0, Relaxed))
}

/// Handshake limits shared by several listeners.
#[derive(Clone)]
pub struct TlsHandshakeLimiter {
    /// Time allowed from accept to the end of the handshake.
    pub timeout: Duration,
    /// Limits concurrent handshakes. A connection that waits for a permit only uses its socket.
    pub permits: Arc<Semaphore>,
}

impl TlsHandshakeLimiter {
    pub fn new(timeout: Duration, handshakes_max: usize) -> Self {
        let permits = Arc::new(Semaphore::new(handshakes_max));
        Self { timeout, permits }
    }

    /// Performs the handshake. On failure, counts it, closes the connection and returns `None`.
    pub async fn accept(
        &self,
        config: &Arc<ServerConfig>,
        stream: TcpStream,
        listener: TlsListenerKind,
    ) -> Option<TlsStream> {
        let (stream, _) = self.accept_sized(config, stream, listener).await?;
        Some(stream)
    }

    /// Like [`Self::accept`], but also returns the client's maximum record size, if it announced one.
    pub async fn accept_sized(
        &self,
        config: &Arc<ServerConfig>,
        stream: TcpStream,
        listener: TlsListenerKind,
    ) -> Option<(TlsStream, Option<usize>)> {
        let peer = stream.peer_addr().ok();
        let is_probe = peer.is_some_and(is_probe_source);
        let (result, accepted) = match tokio::time::timeout(self.timeout, self.handshake(config, stream)).await {
            Err(_) => {
                report(|| ClientRejection::connection("tls_timeout").over(listener.name(), peer));
                ("timeout", None)
            }
            Ok(Err(TlsHandshakeFailure { error, stream })) => {
                tracing::debug!(listener = listener.name(), %error, "TLS handshake failed");
                if let Some(stream) = stream {
                    if let Some(failed) = failed_handshakes(listener.name()).filter(|_| !is_probe) {
                        failed.fetch_add(1, Relaxed);
                    }
                    report(|| describe_failure(&error).over(listener.name(), peer));
                    let _ = tokio::time::timeout(CLOSE_TIMEOUT, close_gracefully(stream)).await;
                }
                (if is_disconnect(&error) { "closed" } else { "failed" }, None)
            }
            Ok(Ok(accepted)) => match accepted.0.get_ref().1.handshake_kind() {
                Some(HandshakeKind::Resumed) => ("resumed", Some(accepted)),
                _ => ("full", Some(accepted)),
            },
        };
        if !is_probe {
            metrics::counter!(names::TLS_HANDSHAKES, "listener" => listener.name(), "result" => result).increment(1);
        }
        accepted
    }

    async fn handshake(
        &self,
        config: &Arc<ServerConfig>,
        stream: TcpStream,
    ) -> Result<(TlsStream, Option<usize>), TlsHandshakeFailure> {
        // Allocate no buffers until the client sends data.
        let peeked = stream.peek(&mut [0]).await;
        if !matches!(peeked, Ok(1)) {
            let error = peeked.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into());
            return Err(TlsHandshakeFailure { error, stream: None });
        }
        let _permit = self.permits.acquire().await;
        let record_max = match Box::pin(hello::record_max(&stream)).await {
            Ok(max) => max,
            Err(error) => return Err(TlsHandshakeFailure { error, stream: None }),
        };
        let acceptor = TlsAcceptor::from(config.clone());
        let accepting = acceptor.accept_with(stream, |session| session.set_buffer_limit(Some(UNSENT_BYTES_MAX)));
        let accepting: std::pin::Pin<Box<dyn Future<Output = _>>> = Box::pin(accepting.into_fallible());
        let accepted = accepting.await.map_err(|(error, stream)| TlsHandshakeFailure {
            error,
            stream: Some(stream),
        })?;
        Ok((accepted, record_max))
    }
}

struct TlsHandshakeFailure {
    error: io::Error,
    /// `None` if the client left before the handshake began, as port probes do.
    stream: Option<TcpStream>,
}

fn describe_failure(error: &io::Error) -> ClientRejection {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            ClientRejection::connection("plain_on_tls_port")
        }
        // Some clients send no alert if they do not trust the certificate.
        None if is_disconnect(error) => {
            ClientRejection::connection("tls_failed").detail("the client closed the connection")
        }
        _ => ClientRejection::connection("tls_failed").detail(error),
    }
}

fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// Closes gracefully, so that a TCP reset does not discard the alert.
async fn close_gracefully(mut stream: TcpStream) {
    if stream.shutdown().await.is_err() {
        return;
    }
    let mut rest = [0; 1024];
    while stream.read(&mut rest).await.is_ok_and(|bytes| bytes > 0) {}
}
