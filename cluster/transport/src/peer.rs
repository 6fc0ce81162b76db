//! Per-peer state: a link for each class, the time of last contact, the connected boot ID, the round-trip time and the
//! relay route.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actor_types::id::NodeId;
use cluster_base::address::NodeAddress;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::counters::Counters;
use super::link::PeerLink;
use super::{TrafficClass, TransportConfig, ROUND_TRIP_MAX};

/// How a peer is reached while the direct link is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelayRoute {
    pub via: NodeId,
    /// Boot ID of the peer's process.
    pub boot: u64,
}

pub struct PeerState {
    pub id: NodeId,
    pub address: NodeAddress,
    links: [Arc<PeerLink>; TrafficClass::ALL.len()],
    boot: Mutex<Option<u64>>,
    /// When the direct Control connection was made.
    connected_ms: AtomicU64,
    /// Nothing has arrived on that connection lately.
    is_suspect: AtomicBool,
    /// Notified when that connection ends or becomes suspect.
    pub degraded: Notify,
    route: Mutex<Option<RelayRoute>>,
    round_trip_ms: AtomicU64,
    /// Time of last contact in monotonic milliseconds plus one, or 0 for never.
    last_contact: AtomicU64,
    /// Cancelled to close all connections to this peer, when the transport stops or the peer is removed.
    pub closed: CancellationToken,
}

impl PeerState {
    pub fn new(
        id: NodeId,
        address: NodeAddress,
        config: &TransportConfig,
        counters: &Arc<Counters>,
        closed: CancellationToken,
    ) -> Self {
        let links = TrafficClass::ALL.map(|_| Arc::new(PeerLink::new(id, config, counters.clone())));
        Self {
            id,
            address,
            links,
            boot: Mutex::new(None),
            connected_ms: AtomicU64::new(0),
            is_suspect: AtomicBool::new(false),
            degraded: Notify::new(),
            route: Mutex::new(None),
            round_trip_ms: AtomicU64::new(0),
            last_contact: AtomicU64::new(0),
            closed,
        }
    }

    pub fn link(&self, class: TrafficClass) -> &Arc<PeerLink> {
        &self.links[usize::from(class.byte())]
    }

    pub fn boot(&self) -> Option<u64> {
        *self.boot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_connected(&self, boot: u64, now_ms: u64) {
        self.connected_ms.store(now_ms, Relaxed);
        self.set_suspect(false);
        *self.boot.lock().unwrap_or_else(PoisonError::into_inner) = Some(boot);
    }

    pub fn set_disconnected(&self) {
        *self.boot.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.degraded.notify_one();
    }

    pub fn set_suspect(&self, is_suspect: bool) {
        self.is_suspect.store(is_suspect, Relaxed);
        if is_suspect {
            self.degraded.notify_one();
        }
    }

    /// Whether the direct Control connection is up and not suspect.
    pub fn has_healthy_link(&self) -> bool {
        self.boot().is_some() && !self.is_suspect.load(Relaxed)
    }

    /// The age of the direct Control connection; 0 without one.
    pub fn connected_for_ms(&self, now_ms: u64) -> u64 {
        self.boot()
            .map_or(0, |_| now_ms.saturating_sub(self.connected_ms.load(Relaxed)))
    }

    pub fn route(&self) -> Option<RelayRoute> {
        *self.route.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_route(&self, route: Option<RelayRoute>) {
        *self.route.lock().unwrap_or_else(PoisonError::into_inner) = route;
    }

    pub fn reachable_boot(&self) -> Option<u64> {
        self.boot().or_else(|| self.route().map(|route| route.boot))
    }

    pub fn round_trip(&self) -> Duration {
        Duration::from_millis(self.round_trip_ms.load(Relaxed))
    }

    /// The estimate rises immediately but falls by at most half per sample, because a timeout that is too short is more
    /// costly.
    pub fn record_round_trip(&self, sample: Duration) {
        let estimate = sample.min(ROUND_TRIP_MAX).max(self.round_trip() / 2);
        self.round_trip_ms
            .store(u64::try_from(estimate.as_millis()).unwrap_or(u64::MAX), Relaxed);
    }

    pub fn last_contact(&self, now_ms: u64) {
        self.last_contact.fetch_max(now_ms.saturating_add(1), Relaxed);
    }

    pub fn last_received_ms(&self) -> Option<u64> {
        self.last_contact.load(Relaxed).checked_sub(1)
    }

    /// Records that boot `boot` is alive: closes connections to other boots and retries disconnected links immediately.
    pub fn mark_alive(&self, boot: u64) {
        for link in &self.links {
            link.reconnect(Some(boot));
        }
    }

    /// Closes all connections to this peer because it is not responding.
    pub fn mark_dead(&self) {
        for link in &self.links {
            link.reconnect(None);
        }
    }
}
