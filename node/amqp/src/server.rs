//! The AMQP listeners. They run on their own thread, so that heavy consumer traffic does not delay devices or API
//! requests.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::Arbiter;
use cluster::quota::{Resource, SlotPool};
use node_auth::consumer_auth::ConsumerAuthenticator;
use node_auth::tls::{ServerTls, TlsHandshakeLimiter, TlsListenerKind};
use node_base::audit::AuditBuffer;
use node_base::observe::metrics::names;
use node_base::pipe::{Pipe, PipeAcceptor};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, Semaphore};

use super::connection::{serve, AmqpContext};
use super::device::mqtt::AmqpPeerInfo;

/// Maximum concurrent connections on this node. Further clients wait until one closes.
const CONNECTIONS_MAX: usize = 4_096;
/// Maximum concurrent partition readers on this node.
const READERS_MAX: usize = 1_024;
/// Maximum concurrent TLS handshakes.
const HANDSHAKES_MAX: usize = 32;
/// Delay after a failed accept, usually caused by running out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub struct AmqpConfig {
    pub listen: Option<SocketAddr>,
    /// Address of the TLS listener.
    pub listen_tls: Option<SocketAddr>,
    pub tls: Option<Arc<ServerTls>>,
    pub handshake_timeout: Duration,
    pub authenticator: Arc<ConsumerAuthenticator>,
    pub audit: Arc<AuditBuffer>,
    /// The MQTT gateway that devices are bridged to.
    pub pipes: Arc<dyn PipeAcceptor>,
}

/// The running server. Stop it with [`Self::stop`].
pub struct AmqpServer {
    arbiter: Arbiter,
    piped: Arc<WebSocketHandoff>,
}

/// Accepts clients that connected over WebSocket.
#[derive(Debug)]
struct WebSocketHandoff(mpsc::UnboundedSender<Pipe>);

impl PipeAcceptor for WebSocketHandoff {
    fn take(&self, pipe: Pipe) {
        // If the server has stopped, the pipe is dropped and the client reconnects to another node.
        let _ = self.0.send(pipe);
    }
}

impl AmqpServer {
    /// Returns `None` if no listener is configured.
    pub fn start(config: AmqpConfig) -> io::Result<Option<Self>> {
        let listeners = [
            ("amqp", config.listen, None),
            ("amqps", config.listen_tls, config.tls.clone()),
        ];
        let mut bound = Vec::new();
        for (name, address, tls) in listeners {
            let Some(address) = address else { continue };
            let listener = std::net::TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            tracing::info!(%address, listener = name, "AMQP listener started");
            bound.push((listener, tls));
        }
        if bound.is_empty() {
            return Ok(None);
        }
        let (pipes, piped) = mpsc::unbounded_channel::<Pipe>();
        let arbiter = Arbiter::new();
        arbiter.spawn(async move {
            let tenants = config.authenticator.backend.tenants();
            let shared = Rc::new(AmqpContext {
                backend: config.authenticator.backend.clone(),
                authenticator: config.authenticator,
                audit: config.audit,
                pipes: config.pipes,
                readers: SlotPool::new(Resource::AmqpPartitions, READERS_MAX, tenants.clone()),
                connections: SlotPool::new(Resource::ConsumerConnections, CONNECTIONS_MAX, tenants),
                buffered_bytes: Cell::new(0),
            });
            let limits = Rc::new(AmqpAcceptLimits {
                connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
                handshake: TlsHandshakeLimiter {
                    timeout: config.handshake_timeout,
                    permits: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
                },
            });
            for (listener, tls) in bound {
                actix_rt::spawn(accept(shared.clone(), limits.clone(), listener, tls));
            }
            actix_rt::spawn(accept_piped(shared, piped));
        });
        Ok(Some(Self {
            arbiter,
            piped: Arc::new(WebSocketHandoff(pipes)),
        }))
    }

    /// Lets another listener hand over connections.
    #[must_use]
    pub fn pipes(&self) -> Arc<dyn PipeAcceptor> {
        self.piped.clone()
    }

    /// Closes all connections. Clients reconnect to another node.
    pub fn stop(&self) {
        self.arbiter.stop();
    }
}

/// Serves connections handed over by the gateway, which limits their number.
async fn accept_piped(shared: Rc<AmqpContext>, mut piped: mpsc::UnboundedReceiver<Pipe>) {
    while let Some(pipe) = piped.recv().await {
        let peer_info = AmqpPeerInfo {
            pipes: shared.pipes.clone(),
            peer: pipe.peer,
            certificates: pipe.certificates,
            server_name: pipe.server_name,
            is_private: pipe.is_encrypted,
        };
        actix_rt::spawn(serve_with_metrics(shared.clone(), pipe.stream, peer_info));
    }
}

struct AmqpAcceptLimits {
    connections: Arc<Semaphore>,
    handshake: TlsHandshakeLimiter,
}

async fn accept(
    shared: Rc<AmqpContext>,
    limits: Rc<AmqpAcceptLimits>,
    listener: std::net::TcpListener,
    tls: Option<Arc<ServerTls>>,
) {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "failed to start the AMQP listener"),
    };
    loop {
        let permit = limits.connections.clone().acquire_owned().await;
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept an AMQP connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let (shared, limits, tls) = (shared.clone(), limits.clone(), tls.clone());
        actix_rt::spawn(async move {
            serve_connection(shared, &limits, (stream, peer), tls).await;
            drop(permit);
        });
    }
}

async fn serve_connection(
    shared: Rc<AmqpContext>,
    limits: &AmqpAcceptLimits,
    (stream, peer): (TcpStream, SocketAddr),
    tls: Option<Arc<ServerTls>>,
) {
    // Frames are already batched into writes.
    let _ = stream.set_nodelay(true);
    let plaintext = AmqpPeerInfo {
        pipes: shared.pipes.clone(),
        peer,
        certificates: Vec::new(),
        server_name: None,
        is_private: false,
    };
    match tls {
        None => serve_with_metrics(shared, stream, plaintext).await,
        Some(tls) => {
            let accepted = limits
                .handshake
                .accept(&tls.amqp(), stream, TlsListenerKind::Amqps)
                .await;
            if let Some(stream) = accepted {
                let session = stream.get_ref().1;
                let peer_info = AmqpPeerInfo {
                    certificates: session.peer_certificates().unwrap_or_default().to_vec(),
                    server_name: session.server_name().map(str::to_owned),
                    is_private: true,
                    ..plaintext
                };
                serve_with_metrics(shared, stream, peer_info).await;
            }
        }
    }
}

async fn serve_with_metrics<S: AsyncRead + AsyncWrite + Unpin>(
    shared: Rc<AmqpContext>,
    stream: S,
    peer_info: AmqpPeerInfo,
) {
    let peer = peer_info.peer;
    let gauge = metrics::gauge!(names::AMQP_CONNECTIONS);
    gauge.increment(1.0);
    let result = serve(shared, stream, peer_info).await;
    gauge.decrement(1.0);
    if let Err(error) = result {
        tracing::info!(%peer, %error, "AMQP connection closed");
    }
}
