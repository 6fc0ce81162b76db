//! Node-to-node transport with checksummed, multiplexed, authenticated and size-limited frames.
//!
//! It carries opaque bodies between nodes, in traffic classes that do not block one another, and knows nothing about
//! Raft or devices. It runs on any byte stream, such as TCP.
//!
//! Each node dials each peer once per [`TrafficClass`]. The dialer sends requests and one-way messages, and the
//! acceptor responds on the same connection. Within a class, messages to a peer arrive in order unless the connection
//! is lost. Switching between the direct link and a [relay] route counts as a new connection.

mod acceptor;
mod config;
mod connector;
mod counters;
mod delayed_frames;
mod dialer;
mod frame;
mod handshake;
mod hello;
mod host_calls;
mod incoming;
mod introductions;
mod link;
mod message;
mod outbox;
mod peer;
mod peer_liveness;
mod pending;
mod pending_handshakes;
mod relay;
mod resolver;
pub mod testing;
#[cfg(test)]
mod tests;
pub mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use actor_types::id::NodeId;
use bytes::Bytes;
use cluster_base::address::NodeAddress;
use tokio_util::sync::CancellationToken;

pub use config::{ClusterSecret, NonceSource, TransportConfig, ROUND_TRIP_MAX};
pub use connector::{AcceptedStream, ByteStream, CertifiedIdentity, PeerConnector, PeerListener, TcpConnector};
pub use counters::TransportCounters;
pub use handshake::HandshakeRejection;
pub use host_calls::HostCredentials;
pub use incoming::PeerResponder;
pub use pending::ResponseCallback;

use counters::{Counters, TopicLogLimiter};
use introductions::Introduction;
use message::MessageRole;
use peer::PeerState;

/// A traffic class. Each has its own connection, so a snapshot never delays a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TrafficClass {
    /// Raft appends.
    Append,
    /// Heartbeats, votes and leadership transfers. Losing this connection is evidence that the peer's process exited.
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

/// The reason why a request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The request was not sent: the peer is not connected, its queue is full, or the body exceeds
    /// [`Transport::body_bytes_max`].
    #[error("node {0} is not reachable")]
    NotSent(NodeId),
    /// The request was sent but no response arrived. The peer may have processed it.
    #[error("no response from node {0}")]
    NoResponse(NodeId),
}

/// Handles messages from peers. Called on the arbiter (or runtime) on which the transport runs.
pub trait TransportHandler: Send + Sync + 'static {
    /// Handles a request. Respond through `answer` once, now or later, from any thread; dropping it tells the peer that
    /// there will be no response. Must not block.
    ///
    /// `body` is a slice of a read buffer of about 64 KiB, so copy any part that is retained for long.
    fn request(&self, from: NodeId, class: TrafficClass, kind: u8, body: Bytes, answer: PeerResponder);

    /// Handles a one-way message. Must not block.
    fn on_message(&self, from: NodeId, class: TrafficClass, kind: u8, body: Bytes);

    /// Handles a change of a peer's liveness. Must not block.
    fn peer(&self, peer: NodeId, event: PeerEvent);

    /// The epoch of this node's catalog, sent in every handshake. 0 if it has no catalog.
    fn epoch(&self) -> u64 {
        0
    }

    /// Called when a node that is not a known peer has authenticated as a cluster member. Must not block.
    fn on_unknown_peer(&self, _peer: UnknownPeer) {}

    /// Returns the response to an authenticated [`Transport::call_host`].
    fn host_call(&self, _request: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    /// Whether `node` may have joined without this node's knowledge: the local catalog may be stale, and has never
    /// listed it.
    fn may_have_joined(&self, _node: NodeId) -> bool {
        false
    }
}

/// An authenticated node of this cluster that is not a known peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownPeer {
    pub node: NodeId,
    /// UUID of its data directory.
    pub uuid: u128,
    /// Epoch of its catalog, or 0 if it has none.
    pub epoch: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// The handshake succeeded. `boot` distinguishes runs of the same node.
    Connected { boot: u64 },
    /// The previously connected process has exited: the connection closed and reconnecting is refused, or another boot
    /// responded.
    ProcessGone,
    /// The connection was lost or timed out. The peer may still be running.
    Lost,
}

/// One run of a node's process, as reported by that node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeRun {
    /// UUID of its data directory.
    pub uuid: u128,
    /// Number of starts from that directory, including this one.
    pub starts: u64,
    /// Boot ID of this run.
    pub boot: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerAdmission {
    /// A new node, or the known directory in the same or a later run.
    Admitted,
    OtherDirectory,
    /// A copy of the directory from before a known run. It lacks the votes and acknowledgements made since.
    OlderCopy,
}

/// Durably records the directory and run in which each node ID was last seen.
pub trait PeerLedger: Send + Sync + 'static {
    /// Called once per connection and per relay probe, only for authenticated peers.
    fn admit(&self, node: NodeId, run: NodeRun) -> PeerAdmission;
}

/// Sends requests and one-way messages to peers. Cheap to clone and usable from any thread.
#[derive(Clone)]
pub struct Transport {
    shared: Arc<TransportShared>,
}

/// Returns the classes to dial. A quarantined node only uses the Device class, for node requests.
fn classes(quarantined: bool) -> &'static [TrafficClass] {
    if quarantined {
        &[TrafficClass::Device]
    } else {
        &TrafficClass::ALL
    }
}

/// State shared by all tasks of the transport.
struct TransportShared {
    config: TransportConfig,
    connector: Arc<dyn PeerConnector>,
    handler: Arc<dyn TransportHandler>,
    ledger: Arc<dyn PeerLedger>,
    peers: RwLock<BTreeMap<NodeId, Arc<PeerState>>>,
    /// Lock order: before `peers`.
    introductions: Mutex<BTreeMap<NodeId, Introduction>>,
    /// See [`Transport::take_other_histories`]. At most one entry per node id that knows the cluster secret.
    other_histories: Mutex<BTreeSet<NodeId>>,
    counters: Arc<Counters>,
    log_limiter: TopicLogLimiter,
    names: Arc<resolver::HostResolver>,
    shutdown: CancellationToken,
    /// The runtime on which all transport tasks run.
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

    /// Starts dialing those of `nodes` that are not peers yet.
    fn add_peers(self: &Arc<Self>, nodes: BTreeMap<NodeId, NodeAddress>) {
        let mut new = Vec::new();
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        for (id, at) in nodes {
            peers.entry(id).or_insert_with(|| {
                let closed = self.shutdown.child_token();
                let peer = Arc::new(PeerState::new(id, at, &self.config, &self.counters, closed));
                new.push(peer.clone());
                peer
            });
        }
        drop(peers);
        for peer in new {
            for class in classes(self.config.quarantined) {
                dialer::start(self.clone(), peer.clone(), *class);
            }
            if !self.config.quarantined {
                relay::start(self.clone(), peer);
            }
        }
    }

    fn directly_connected(&self) -> Vec<NodeId> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        let connected = peers.values().filter(|peer| peer.boot().is_some());
        connected.map(|peer| peer.id).collect()
    }

    fn report(&self, peer: NodeId, event: PeerEvent) {
        if catch_unwind(AssertUnwindSafe(|| self.handler.peer(peer, event))).is_err() {
            tracing::error!(peer, ?event, "handler panicked on a peer event");
        }
    }
}

impl Transport {
    /// Starts listening and connecting to all peers. The tasks run on the current tokio runtime until
    /// [`shutdown`](Self::shutdown); dropping the handle does not stop them.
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
            introductions: Mutex::default(),
            other_histories: Mutex::default(),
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

    /// Replaces the set of peers, ignoring this node itself. Removed peers are disconnected, no longer dialed, and
    /// rejected. Returns the removed peers; the handler is not notified about them. [Introduced](introductions) peers
    /// remain until the local catalog is current.
    pub fn set_peers(&self, desired: &[(NodeId, NodeAddress)]) -> Vec<NodeId> {
        let shared = &self.shared;
        let epoch = shared.handler.epoch();
        let mut introductions = shared.introductions.lock().unwrap_or_else(PoisonError::into_inner);
        introductions.retain(|node, introduction| introduction.epoch > epoch && shared.handler.may_have_joined(*node));
        let introduced = introductions.values().map(|peer| (peer.node, peer.address.clone()));
        let mut desired: BTreeMap<NodeId, NodeAddress> = introduced.chain(desired.iter().cloned()).collect();
        desired.remove(&shared.config.node_id);
        let mut removed = Vec::new();
        let mut peers = shared.peers.write().unwrap_or_else(PoisonError::into_inner);
        peers.retain(|id, peer| {
            let stays = desired.get(id) == Some(&peer.address);
            if !stays {
                peer.closed.cancel();
                removed.push(*id);
            }
            stays
        });
        drop(peers);
        shared.add_peers(desired);
        removed
    }

    /// The nodes that have rejected this one since the last call, and that a restore separates from it.
    pub fn take_other_histories(&self) -> BTreeSet<NodeId> {
        let nodes = self.shared.other_histories.lock();
        std::mem::take(&mut *nodes.unwrap_or_else(PoisonError::into_inner))
    }

    pub fn peers(&self) -> Vec<NodeId> {
        let peers = self.shared.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.keys().copied().collect()
    }

    /// Sends a request immediately (not on first poll) and returns a future of its response.
    ///
    /// # Errors
    /// `NotSent` immediately. `NoResponse` if the deadline passes, the connection is lost, or the peer declines to
    /// respond.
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
            // The caller may have stopped waiting.
            let _ = sender.send(outcome);
        });
        self.request_with(to, class, kind, body, deadline, done);
        async move { receiver.await.unwrap_or(Err(SendError::NoResponse(to))) }
    }

    /// Like [`request`](Self::request), with a callback. `done` is called exactly once: before this returns if the
    /// request cannot be sent, otherwise on the transport's thread. It must not block.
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

    /// Sends a one-way message, which may be lost if the connection fails.
    pub fn notify(&self, to: NodeId, class: TrafficClass, kind: u8, body: Bytes) -> Result<(), SendError> {
        let peer = self.shared.peer(to).ok_or(SendError::NotSent(to))?;
        match peer.route() {
            Some(route) => self.shared.notify_via((route.via, to), (class, kind), body),
            None => peer.link(class).notify(kind, MessageRole::OneWay, &body),
        }
    }

    /// The boot ID of `peer` if it is connected on the Control class, directly or through a relay.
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

    /// Whether nothing has been received from `peer` for `time`.
    pub fn is_silent_for(&self, peer: NodeId, time: Duration) -> bool {
        let now_ms = self.shared.config.clock.monotonic_ms();
        self.last_received_ms(peer)
            .is_none_or(|at| Duration::from_millis(now_ms.saturating_sub(at)) >= time)
    }

    /// When data was last received from `peer`, in monotonic milliseconds. `None` if nothing was received since
    /// startup.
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
