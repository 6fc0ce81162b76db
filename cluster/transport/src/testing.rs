//! Test nodes whose handler records everything it receives, for the tests of this crate and of `cluster`.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener as StdListener};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actor_types::id::NodeId;
use actor_types::time::{Clock, Timestamp};
use bytes::Bytes;
use cluster_base::faults::Faults;

use crate::*;

pub const ECHO: u8 = 0;
/// The response is withheld until the test releases it.
pub const HOLD: u8 = 1;
pub const DROP: u8 = 2;
pub const PANIC: u8 = 3;

pub const LONG: Duration = Duration::from_secs(10);

/// The catalog epoch that every test node reports.
pub const EPOCH: u64 = 7;

pub struct TokioTestClock(pub tokio::time::Instant);

impl Clock for TokioTestClock {
    fn now(&self) -> Timestamp {
        Timestamp(self.monotonic_ms())
    }

    fn monotonic_ms(&self) -> u64 {
        self.0.elapsed().as_millis() as u64
    }
}

/// A former member.
pub const REMOVED_NODE: NodeId = 77;

#[derive(Default)]
pub struct RecordingHandler {
    pub one_way_messages: Mutex<Vec<(NodeId, TrafficClass, u8, Bytes)>>,
    pub events: Mutex<Vec<(NodeId, PeerEvent)>>,
    pub unknown_peers: Mutex<Vec<UnknownPeer>>,
    pub held: Mutex<Vec<(Bytes, PeerResponder)>>,
    pub requests: AtomicU64,
    /// Added to [`EPOCH`].
    pub epochs_ahead: AtomicU64,
}

impl RecordingHandler {
    pub fn events_of(&self, peer: NodeId) -> Vec<PeerEvent> {
        self.events
            .lock()
            .unwrap()
            .iter()
            .filter(|(of, _)| *of == peer)
            .map(|(_, event)| *event)
            .collect()
    }

    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }
}

impl TransportHandler for RecordingHandler {
    fn request(&self, _from: NodeId, _class: TrafficClass, kind: u8, body: Bytes, answer: PeerResponder) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        match kind {
            HOLD => self.held.lock().unwrap().push((body, answer)),
            DROP => drop(answer),
            PANIC => panic!("intentional handler panic"),
            _ => answer.send(body),
        }
    }

    fn on_message(&self, from: NodeId, class: TrafficClass, kind: u8, body: Bytes) {
        self.one_way_messages.lock().unwrap().push((from, class, kind, body));
    }

    fn peer(&self, peer: NodeId, event: PeerEvent) {
        self.events.lock().unwrap().push((peer, event));
    }

    fn epoch(&self) -> u64 {
        EPOCH + self.epochs_ahead.load(Ordering::Relaxed)
    }

    fn may_have_joined(&self, node: NodeId) -> bool {
        node != REMOVED_NODE
    }

    fn on_unknown_peer(&self, unknown_peer: UnknownPeer) {
        self.unknown_peers.lock().unwrap().push(unknown_peer);
    }
}

/// Admits each node ID with one UUID only.
#[derive(Default)]
pub struct MemoryPeerLedger(Mutex<BTreeMap<NodeId, u128>>);

impl PeerLedger for MemoryPeerLedger {
    fn admit(&self, node: NodeId, run: NodeRun) -> PeerAdmission {
        if *self.0.lock().unwrap().entry(node).or_insert(run.uuid) == run.uuid {
            PeerAdmission::Admitted
        } else {
            PeerAdmission::OtherDirectory
        }
    }
}

pub struct TransportTestNode {
    pub id: NodeId,
    pub at: SocketAddr,
    pub transport: Transport,
    pub recorded: Arc<RecordingHandler>,
}

impl Drop for TransportTestNode {
    fn drop(&mut self) {
        self.transport.shutdown();
    }
}

impl TransportTestNode {
    pub async fn connected_to(&self, peer: NodeId) {
        eventually("every class is connected", || {
            let ready = |class| self.transport.notify(peer, class, 255, Bytes::new()).is_ok();
            self.transport.boot_of(peer).is_some() && TrafficClass::ALL.into_iter().all(ready)
        })
        .await;
    }

    pub async fn echo(&self, to: NodeId, body: &'static str) -> Result<Bytes, SendError> {
        self.transport
            .request(
                to,
                TrafficClass::Append,
                ECHO,
                Bytes::from_static(body.as_bytes()),
                LONG,
            )
            .await
    }
}

pub fn nonces(seed: u64) -> NonceSource {
    let next = AtomicU64::new(0);
    Arc::new(move || {
        let n = next.fetch_add(1, Ordering::Relaxed);
        xxhash_rust::xxh3::xxh3_128_with_seed(&n.to_le_bytes(), seed).to_le_bytes()
    })
}

pub fn config(node_id: NodeId, boot: u64, listen: SocketAddr, peers: &[(NodeId, SocketAddr)]) -> TransportConfig {
    let clock: Arc<dyn Clock> = Arc::new(TokioTestClock(tokio::time::Instant::now()));
    TransportConfig {
        cluster_id: "test".to_owned(),
        node_id,
        boot,
        node_uuid: u128::from(node_id) << 64,
        starts: 1,
        quarantined: false,
        secret: ClusterSecret(b"between us".to_vec()),
        listen,
        advertised: listen.into(),
        peers: peers.iter().map(|(id, at)| (*id, (*at).into())).collect(),
        queue_bytes_max: TransportConfig::QUEUE_BYTES_MAX,
        frame_bytes_max: TransportConfig::FRAME_BYTES_MAX,
        connect_timeout: TransportConfig::CONNECT_TIMEOUT,
        faults: Faults::new(node_id, true, clock.clone()),
        level: Arc::default(),
        clock,
        nonces: nonces(node_id << 32 | boot),
    }
}

/// Binds a listener on a unique loopback address. A node that restarts there finds its port free, whereas on 127.0.0.1
/// an outgoing connection could have taken it.
pub fn bind_loopback() -> (StdListener, SocketAddr) {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let [.., high, low] = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    let listener = StdListener::bind((Ipv4Addr::new(127, 1, high, low.max(1)), 0)).unwrap();
    let at = listener.local_addr().unwrap();
    (listener, at)
}

pub fn start_on(listener: StdListener, config: TransportConfig) -> TransportTestNode {
    start_with(
        Arc::new(TcpConnector::with_listener(listener)),
        config,
        Arc::new(MemoryPeerLedger::default()),
    )
}

pub fn start(config: TransportConfig) -> TransportTestNode {
    start_with(
        Arc::new(TcpConnector::default()),
        config,
        Arc::new(MemoryPeerLedger::default()),
    )
}

pub fn start_with(
    connector: Arc<dyn PeerConnector>,
    config: TransportConfig,
    ledger: Arc<dyn PeerLedger>,
) -> TransportTestNode {
    let recorded = Arc::<RecordingHandler>::default();
    let (id, at) = (config.node_id, config.listen);
    let transport = Transport::start(config, connector, recorded.clone(), ledger).unwrap();
    TransportTestNode {
        id,
        at,
        transport,
        recorded,
    }
}

/// Nodes 1 and 2, connected to each other.
pub async fn pair() -> (TransportTestNode, TransportTestNode) {
    pair_with(|_| ()).await
}

pub async fn pair_with(adapt: impl Fn(&mut TransportConfig)) -> (TransportTestNode, TransportTestNode) {
    let ((one, at_one), (two, at_two)) = (bind_loopback(), bind_loopback());
    let peers = [(1, at_one), (2, at_two)];
    let mut configs = [config(1, 11, at_one, &peers), config(2, 21, at_two, &peers)];
    configs.iter_mut().for_each(adapt);
    let [first, second] = configs;
    let (one, two) = (start_on(one, first), start_on(two, second));
    one.connected_to(2).await;
    two.connected_to(1).await;
    (one, two)
}

/// Waits for a condition and panics on timeout.
pub async fn eventually(what: &str, condition: impl FnMut() -> bool) {
    test_wait::until_async(what, LONG, condition).await;
}
