//! Node-to-node frames: checksummed, multiplexed, authenticated, bounded.
//!
//! Knows nothing of Raft or devices: it moves opaque bodies between nodes, in classes that do not
//! wait for one another. Runs on any byte stream; TCP is one of them.
//!
//! Each node dials each peer once per [`TrafficClass`]; the dialer sends requests and notices, the
//! acceptor answers on the same connection. Within a class, messages to a peer arrive in the order
//! they were sent, or their connection is lost. A change between the direct link and a [relay] route counts as a new
//! connection.

mod acceptor;
mod config;
mod connector;
mod counters;
mod delayed_frames;
mod dialer;
mod frame;
mod handshake;
mod hello;
mod incoming;
mod link;
mod message;
mod outbox;
mod peer;
mod peer_liveness;
mod pending;
mod pending_handshakes;
mod relay;
mod resolver;
#[cfg(test)]
pub(crate) mod tests;
pub mod tls;

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use actors::id::NodeId;
use bytes::Bytes;
use tokio_util::sync::CancellationToken;

pub use config::{ClusterSecret, NonceSource, TransportConfig, ROUND_TRIP_MAX};
pub use connector::{AcceptedStream, ByteStream, CertifiedIdentity, PeerConnector, PeerListener, TcpConnector};
pub use counters::TransportCounters;
pub use handshake::HandshakeRejection;
pub use incoming::PeerResponder;
pub use pending::ResponseCallback;

use counters::{Counters, TopicLogLimiter};
use message::MessageRole;
use peer::PeerState;

use crate::address::NodeAddress;

/// A connection of its own for each, so that a snapshot never delays a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TrafficClass {
    /// Raft appends.
    Append,
    /// Heartbeats, votes, leadership transfers; its loss is evidence that a process died.
    Control,
    Snapshot,
    /// Forwarded commands and downlinks.
    Device,
}

impl TrafficClass {
    pub const ALL: [TrafficClass; 4] = [
        TrafficClass::Append,
        TrafficClass::Control,
        TrafficClass::Snapshot,
        TrafficClass::Device,
    ];

    fn byte(self) -> u8 {
        self as u8
    }

    fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.get(usize::from(byte)).copied()
    }
}

/// Why a request got no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// It never left this node: the peer is not connected, its queue is full, or the body is
    /// larger than [`Transport::body_bytes_max`].
    #[error("node {0} is not reachable")]
    NotSent(NodeId),
    /// It left, and no answer came: the peer may have acted on it.
    #[error("no answer from node {0}")]
    NoResponse(NodeId),
}

/// Serves what peers send. Called on the arbiter (or runtime) the transport runs on.
pub trait TransportHandler: Send + Sync + 'static {
    /// Answers a request by calling `answer` once, now or later, from any thread; dropping it
    /// unanswered tells the peer that there will be none. Must not block.
    ///
    /// `body` is a slice of what was read at once (some 64 KiB): copy what is kept for long.
    fn request(&self, from: NodeId, class: TrafficClass, kind: u8, body: Bytes, answer: PeerResponder);

    /// A message without an answer. Must not block.
    fn on_message(&self, from: NodeId, class: TrafficClass, kind: u8, body: Bytes);

    /// What is known of a peer's process has changed. Must not block.
    fn peer(&self, peer: NodeId, event: PeerEvent);

    /// Of the catalog that this node has, which every handshake tells; 0: it has none.
    fn epoch(&self) -> u64 {
        0
    }

    /// Somebody who is no peer has proven that it belongs to the cluster. Must not block.
    fn on_unknown_peer(&self, _peer: UnknownPeer) {}
}

/// A node of this cluster that this one does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownPeer {
    pub node: NodeId,
    /// Stands for its directory.
    pub uuid: u128,
    /// Of the catalog that it has; 0: it has none.
    pub epoch: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// The handshake succeeded; `boot` tells runs of the same node apart.
    Connected { boot: u64 },
    /// The connection was closed and connecting again is refused, or another boot answers: the
    /// process that was connected last is gone.
    ProcessGone,
    /// The connection was lost or is silent; the peer may be alive.
    Lost,
}

/// One run of a node's process, as it says itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeRun {
    /// Stands for its directory.
    pub uuid: u128,
    /// How often the directory was started, this time included.
    pub starts: u64,
    /// Stands for this run.
    pub boot: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerAdmission {
    /// New, or the same directory in the same or a later run.
    Admitted,
    OtherDirectory,
    /// The directory, as it was before a run that was seen: what it promised since is forgotten.
    OlderCopy,
}

/// Remembers, durably, in which directory and run each node id was seen.
pub trait PeerLedger: Send + Sync + 'static {
    /// Asked once per connection and per probe of a relay route, only about peers that have proven themselves.
    fn admit(&self, node: NodeId, run: NodeRun) -> PeerAdmission;
}

/// Requests and notices to peers. Cheap to clone; may be used from any thread.
#[derive(Clone)]
pub struct Transport {
    shared: Arc<TransportShared>,
}

/// What a quarantined node dials: it asks and is asked, and that is all.
fn classes(quarantined: bool) -> &'static [TrafficClass] {
    if quarantined {
        &[TrafficClass::Device]
    } else {
        &TrafficClass::ALL
    }
}

/// What every task of the transport sees.
struct TransportShared {
    config: TransportConfig,
    connector: Arc<dyn PeerConnector>,
    handler: Arc<dyn TransportHandler>,
    ledger: Arc<dyn PeerLedger>,
    peers: RwLock<BTreeMap<NodeId, Arc<PeerState>>>,
    counters: Arc<Counters>,
    log_limiter: TopicLogLimiter,
    names: Arc<resolver::HostResolver>,
    shutdown: CancellationToken,
    /// Where every task of the transport runs.
    runtime: tokio::runtime::Handle,
}

impl TransportShared {
    fn peer(&self, id: NodeId) -> Option<Arc<PeerState>> {
        self.peers
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&id)
            .cloned()
    }

    fn is_peer(&self, id: NodeId) -> bool {
        self.peers
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .contains_key(&id)
    }

    fn directly_connected(&self) -> Vec<NodeId> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        let connected = peers.values().filter(|peer| peer.boot().is_some());
        connected.map(|peer| peer.id).collect()
    }

    fn report(&self, peer: NodeId, event: PeerEvent) {
        if catch_unwind(AssertUnwindSafe(|| self.handler.peer(peer, event))).is_err() {
            tracing::error!(peer, ?event, "handler panicked over a peer event");
        }
    }
}

impl Transport {
    /// Listens, and begins to connect to every peer. All tasks run on the present tokio runtime
    /// until [`shutdown`](Self::shutdown); dropping the handle does not stop them.
    ///
    /// # Errors
    /// A bad configuration (naming the field), or an address that cannot be listened on.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn start(
        config: TransportConfig,
        connector: Arc<dyn PeerConnector>,
        handler: Arc<dyn TransportHandler>,
        ledger: Arc<dyn PeerLedger>,
    ) -> io::Result<Self> {
        config.check()?;
        let listener = connector.listen(config.listen)?;
        let counters = Arc::<Counters>::default();
        let peers = config.peers.clone();
        let log_limiter = TopicLogLimiter::new(config.clock.clone());
        let shutdown = CancellationToken::new();
        let shared = Arc::new(TransportShared {
            config,
            connector,
            handler,
            ledger,
            peers: RwLock::default(),
            counters,
            log_limiter,
            names: Arc::default(),
            shutdown,
            runtime: tokio::runtime::Handle::current(),
        });
        acceptor::start(shared.clone(), listener);
        let transport = Self { shared };
        transport.set_peers(&peers);
        Ok(transport)
    }

    /// From now on exactly these are peers: others are dialed no more, their connections end and
    /// they are refused. This node itself, if named, is skipped. Returns who is no longer a peer;
    /// the handler is not told of those.
    pub fn set_peers(&self, desired: &[(NodeId, NodeAddress)]) -> Vec<NodeId> {
        let shared = &self.shared;
        let mut desired: BTreeMap<NodeId, NodeAddress> = desired.iter().cloned().collect();
        desired.remove(&shared.config.node_id);
        let (mut new, mut removed) = (Vec::new(), Vec::new());
        {
            let mut peers = shared.peers.write().unwrap_or_else(PoisonError::into_inner);
            peers.retain(|id, peer| {
                let stays = desired.get(id) == Some(&peer.address);
                if !stays {
                    peer.closed.cancel();
                    removed.push(*id);
                }
                stays
            });
            for (id, at) in desired {
                peers.entry(id).or_insert_with(|| {
                    let closed = shared.shutdown.child_token();
                    let peer = Arc::new(PeerState::new(id, at, &shared.config, &shared.counters, closed));
                    new.push(peer.clone());
                    peer
                });
            }
        }
        for peer in new {
            for class in classes(shared.config.quarantined) {
                dialer::start(shared.clone(), peer.clone(), *class);
            }
            if !shared.config.quarantined {
                relay::start(shared.clone(), peer);
            }
        }
        removed
    }

    pub fn peers(&self) -> Vec<NodeId> {
        let peers = self.shared.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.keys().copied().collect()
    }

    /// Sends a request now (not when first polled) and yields its answer.
    ///
    /// # Errors
    /// `NotSent` at once; `NoResponse` when the deadline passes, the connection is lost, or the peer
    /// says that it will not answer.
    pub fn request(
        &self,
        to: NodeId,
        class: TrafficClass,
        kind: u8,
        body: Bytes,
        deadline: Duration,
    ) -> impl Future<Output = Result<Bytes, SendError>> + Send + 'static {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done = Box::new(move |outcome| {
            // Whoever asked may have stopped waiting.
            let _ = sender.send(outcome);
        });
        self.request_with(to, class, kind, body, deadline, done);
        async move { receiver.await.unwrap_or(Err(SendError::NoResponse(to))) }
    }

    /// As [`request`](Self::request), without a future: `done` is called exactly once, before this
    /// returns if nothing can be sent, else on the transport's thread. It must not block.
    pub fn request_with(
        &self,
        to: NodeId,
        class: TrafficClass,
        kind: u8,
        body: Bytes,
        deadline: Duration,
        done: ResponseCallback,
    ) {
        let Some(peer) = self.shared.peer(to) else {
            return done(Err(SendError::NotSent(to)));
        };
        match peer.route() {
            Some(route) => self
                .shared
                .request_via((route.via, to), (class, kind), body, deadline, done),
            None => peer.link(class).request(kind, &body, deadline, done),
        }
    }

    /// Sends a message without an answer; it may still be lost with the connection.
    ///
    /// # Errors
    /// `NotSent`: it was not even queued.
    pub fn notify(&self, to: NodeId, class: TrafficClass, kind: u8, body: Bytes) -> Result<(), SendError> {
        let peer = self.shared.peer(to).ok_or(SendError::NotSent(to))?;
        match peer.route() {
            Some(route) => self.shared.notify_via((route.via, to), (class, kind), body),
            None => peer.link(class).notify(kind, MessageRole::OneWay, &body),
        }
    }

    /// Which run of `peer` is connected on the Control class now, directly or through a relay.
    pub fn boot_of(&self, peer: NodeId) -> Option<u64> {
        self.shared.peer(peer)?.reachable_boot()
    }

    /// The node through which `peer` is reached while the direct link is down.
    pub fn relay_of(&self, peer: NodeId) -> Option<NodeId> {
        let peer = self.shared.peer(peer)?;
        peer.route().filter(|_| peer.boot().is_none()).map(|route| route.via)
    }

    /// The estimated round-trip time to `peer`, at most [`ROUND_TRIP_MAX`]; zero before the first measurement.
    pub fn round_trip(&self, peer: NodeId) -> Duration {
        self.shared.peer(peer).map_or(Duration::ZERO, |peer| peer.round_trip())
    }

    /// The longest [`Self::round_trip`] among the peers that can be reached.
    pub fn round_trip_max(&self) -> Duration {
        let peers = self.shared.peers.read().unwrap_or_else(PoisonError::into_inner);
        let reachable = peers.values().filter(|peer| peer.reachable_boot().is_some());
        reachable.map(|peer| peer.round_trip()).max().unwrap_or_default()
    }

    /// When anything was last received from `peer`, on the clock's monotonic milliseconds; `None`:
    /// never since start.
    pub fn last_received_ms(&self, peer: NodeId) -> Option<u64> {
        self.shared.peer(peer)?.last_received_ms()
    }

    /// Longest body that can be sent.
    pub fn body_bytes_max(&self) -> usize {
        self.shared.config.frame_bytes_max - message::MESSAGE_HEADER_LEN
    }

    pub fn counters(&self) -> TransportCounters {
        self.shared.counters.snapshot()
    }

    /// Stops listening and connecting, and closes every connection. Requests still waiting end as
    /// `NotSent` or `NoResponse` shortly after.
    pub fn shutdown(&self) {
        self.shared.shutdown.cancel();
    }
}
