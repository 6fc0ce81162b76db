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
use cluster::slo::is_probe_source;
use cluster::task_panics::report_panic;
use futures::TryFutureExt as _;
use node_auth::consumer_auth::ConsumerAuthenticator;
use node_auth::proxy::TrustedProxies;
use node_auth::tls::{ServerTls, TlsHandshakeLimiter, TlsListenerKind};
use node_base::audit::AuditBuffer;
use node_base::client_address::ClientAddress;
use node_base::listener::accept_connections;
use node_base::observe::metrics::names;
use node_base::pipe::{Pipe, PipeAcceptor};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, Semaphore};

use super::connection::{serve, AmqpContext};
use super::device::mqtt::AmqpPeerInfo;

/// Maximum concurrent connections on this node. Further clients wait until one closes.
const CONNECTIONS_MAX: usize = 4_096;
/// Maximum concurrent partition readers on this node.
const READERS_MAX: usize = 1_024;
/// Maximum concurrent TLS handshakes.
const HANDSHAKES_MAX: usize = 32;

#[derive(Clone)]
pub struct AmqpConfig {
    pub listen: Option<SocketAddr>,
    /// Address of the TLS listener.
    pub listen_tls: Option<SocketAddr>,
    pub tls: Option<Arc<ServerTls>>,
    pub handshake_timeout: Duration,
    pub proxies: TrustedProxies,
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
            tracing::info!(%address, listener = name, "AMQP listener started");
            bound.push((name, listener, tls));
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
            let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
            let handshakes = TlsHandshakeLimiter::new(config.handshake_timeout, HANDSHAKES_MAX);
            for (name, listener, tls) in bound {
                let shared = shared.clone();
                let handshakes = handshakes.clone();
                let proxies = config.proxies.clone();
                let serve = async move |mut stream, peer| {
                    let Some(peer) = proxies.accept(name, &mut stream, peer).await else {
                        return;
                    };
                    serve_connection(shared.clone(), &handshakes, stream, peer, tls.as_deref()).await;
                };
                let on_failure = |error| tracing::warn!(%error, "failed to accept an AMQP connection");
                let accepting = accept_connections(listener, permits.clone(), on_failure, serve);
                actix_rt::spawn(report_panic(
                    "the AMQP listener",
                    accepting.map_err(|error| tracing::error!(%error, "failed to start the AMQP listener")),
                ));
            }
            actix_rt::spawn(report_panic("the AMQP WebSocket listener", accept_piped(shared, piped)));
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

async fn serve_connection(
    shared: Rc<AmqpContext>,
    handshakes: &TlsHandshakeLimiter,
    stream: TcpStream,
    peer: ClientAddress,
    tls: Option<&ServerTls>,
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
            let accepted = handshakes.accept(&tls.amqp(), stream, TlsListenerKind::Amqps).await;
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
    let connections = f64::from(!is_probe_source(peer.socket()));
    gauge.increment(connections);
    let result = serve(shared, stream, peer_info).await;
    gauge.decrement(connections);
    if let Err(error) = result {
        super::rejections::connection_failed(peer, &error);
        tracing::info!(%peer, %error, "AMQP connection closed");
    }
}
