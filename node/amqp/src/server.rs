//! Listens, on a thread of its own: many records for many readers hold up no device and no request.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::Arbiter;
use cluster::quota::{Resource, SlotPool};
use node_base::audit::Desk;
use node_base::observe::metrics::names;
use node_base::pipe::{Pipe, Pipes};
use node_base::readers::Door;
use node_base::tls::{Handshake, Listener, ServerTls};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, Semaphore};

use super::connection::{serve, Shared};
use super::device::mqtt::Way;

/// Clients of this node at a time; further ones wait until others have gone.
const CONNECTIONS_MAX: usize = 4_096;
/// Partitions that clients of this node read at a time.
const READERS_MAX: usize = 1_024;
/// TLS handshakes at a time.
const HANDSHAKES_MAX: usize = 32;
/// Pause after an accept that failed (out of descriptors, mostly).
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub struct AmqpConfig {
    pub listen: Option<SocketAddr>,
    /// Over TLS.
    pub listen_tls: Option<SocketAddr>,
    pub tls: Option<Arc<ServerTls>>,
    pub handshake_timeout: Duration,
    pub door: Arc<Door>,
    pub desk: Arc<Desk>,
    /// Takes devices.
    pub pipes: Arc<dyn Pipes>,
}

/// The running server. Ends with [`Self::stop`].
pub struct AmqpServer {
    arbiter: Arbiter,
    piped: Arc<Piped>,
}

/// Takes clients that came over WebSocket.
#[derive(Debug)]
struct Piped(mpsc::UnboundedSender<Pipe>);

impl Pipes for Piped {
    fn take(&self, pipe: Pipe) {
        // Once the server has stopped, clients go on elsewhere.
        let _ = self.0.send(pipe);
    }
}

impl AmqpServer {
    /// `None`: nothing is listened on.
    ///
    /// # Errors
    /// An address cannot be listened on.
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
            tracing::info!(%address, listener = name, "AMQP is spoken");
            bound.push((listener, tls));
        }
        if bound.is_empty() {
            return Ok(None);
        }
        let (pipes, piped) = mpsc::unbounded_channel::<Pipe>();
        let arbiter = Arbiter::new();
        arbiter.spawn(async move {
            let tenants = config.door.backend.tenants();
            let shared = Rc::new(Shared {
                backend: config.door.backend.clone(),
                door: config.door,
                desk: config.desk,
                pipes: config.pipes,
                readers: SlotPool::new(Resource::AmqpPartitions, READERS_MAX, tenants.clone()),
                connections: SlotPool::new(Resource::ConsumerConnections, CONNECTIONS_MAX, tenants),
                held_bytes: Cell::new(0),
            });
            let places = Rc::new(Places {
                connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
                handshake: Handshake {
                    timeout: config.handshake_timeout,
                    places: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
                },
            });
            for (listener, tls) in bound {
                actix_rt::spawn(accept(shared.clone(), places.clone(), listener, tls));
            }
            actix_rt::spawn(let_in(shared, piped));
        });
        Ok(Some(Self {
            arbiter,
            piped: Arc::new(Piped(pipes)),
        }))
    }

    /// For whoever lets clients in by another door.
    #[must_use]
    pub fn pipes(&self) -> Arc<dyn Pipes> {
        self.piped.clone()
    }

    /// Ends every connection; clients go on at another node.
    pub fn stop(&self) {
        self.arbiter.stop();
    }
}

/// As many as the gateway has room for.
async fn let_in(shared: Rc<Shared>, mut piped: mpsc::UnboundedReceiver<Pipe>) {
    while let Some(pipe) = piped.recv().await {
        let way = Way {
            pipes: shared.pipes.clone(),
            peer: pipe.peer,
            certificates: pipe.certificates,
            server_name: pipe.server_name,
            is_private: pipe.is_private,
        };
        actix_rt::spawn(counted(shared.clone(), pipe.stream, way));
    }
}

struct Places {
    connections: Arc<Semaphore>,
    handshake: Handshake,
}

async fn accept(shared: Rc<Shared>, places: Rc<Places>, listener: std::net::TcpListener, tls: Option<Arc<ServerTls>>) {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "AMQP is not spoken"),
    };
    loop {
        let place = places.connections.clone().acquire_owned().await;
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "an AMQP client could not be let in");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let (shared, places, tls) = (shared.clone(), places.clone(), tls.clone());
        actix_rt::spawn(async move {
            connected(shared, &places, (stream, peer), tls).await;
            drop(place);
        });
    }
}

async fn connected(
    shared: Rc<Shared>,
    places: &Places,
    (stream, peer): (TcpStream, SocketAddr),
    tls: Option<Arc<ServerTls>>,
) {
    // Frames are written together.
    let _ = stream.set_nodelay(true);
    let bare = Way {
        pipes: shared.pipes.clone(),
        peer,
        certificates: Vec::new(),
        server_name: None,
        is_private: false,
    };
    match tls {
        None => counted(shared, stream, bare).await,
        Some(tls) => {
            let accepted = places.handshake.accept(&tls.amqp(), stream, Listener::Amqps).await;
            if let Some(stream) = accepted {
                let session = stream.get_ref().1;
                let way = Way {
                    certificates: session.peer_certificates().unwrap_or_default().to_vec(),
                    server_name: session.server_name().map(str::to_owned),
                    is_private: true,
                    ..bare
                };
                counted(shared, stream, way).await;
            }
        }
    }
}

async fn counted<S: AsyncRead + AsyncWrite + Unpin>(shared: Rc<Shared>, stream: S, way: Way) {
    let peer = way.peer;
    let gauge = metrics::gauge!(names::AMQP_CONNECTIONS);
    gauge.increment(1.0);
    let ended = serve(shared, stream, way).await;
    gauge.decrement(1.0);
    if let Err(error) = ended {
        tracing::info!(%peer, %error, "an AMQP client was let go");
    }
}
