//! What this node's probes have observed. `node/slo` probes the shards, and `node/probes` the listeners.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actors::id::{DeviceId, DeviceKey, ShardId, ShardMap};
use actors::shell::PROBE_TENANT;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

/// The device id of the listener probe. From any other address, it is an ordinary id.
pub const PROBE_DEVICE: &str = "holdfast-probe";
/// A listener may accept a connection after the probe has given up, so earlier addresses are kept.
const SOURCES_MAX: usize = 8;
/// Changes of the result that are kept for each subject.
const CHANGES_MAX: usize = 64;

/// Like the metrics that must omit the probe, its addresses belong to the process.
static SOURCES: Mutex<VecDeque<SocketAddr>> = Mutex::new(VecDeque::new());

/// Announces the address from which the listener probe is about to connect.
pub fn add_probe_source(source: SocketAddr) {
    let mut sources = SOURCES.lock().unwrap_or_else(PoisonError::into_inner);
    sources.truncate(SOURCES_MAX - 1);
    sources.push_front(source);
}

pub fn is_probe_source(peer: SocketAddr) -> bool {
    let is_peer = |it: &SocketAddr| it.port() == peer.port() && it.ip().to_canonical() == peer.ip().to_canonical();
    SOURCES
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .iter()
        .any(is_peer)
}

/// The order of variants is part of the protocol between nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ProbeSubject {
    /// Fails for the shards that do not respond.
    Shards,
    /// Also fails for the shards that reject telemetry.
    Telemetry,
    /// A key of `[listen]`.
    Listener(String),
}

#[derive(Debug, Default)]
pub struct ProbeState {
    /// Whether any tenant has an SLO with the indicator `ingest`.
    pub has_ingest_slo: watch::Sender<bool>,
    observed: Mutex<ProbeObservations>,
}

#[derive(Debug, Default)]
struct ProbeObservations {
    /// When the failing share of each subject changed, oldest first.
    changes: BTreeMap<ProbeSubject, VecDeque<(Instant, f64)>>,
    failing_shards: BTreeSet<ShardId>,
    targets: Vec<(ShardId, DeviceKey)>,
}

impl ProbeState {
    /// Records the share of `subject` that has failed since `at`. It holds until the next result.
    pub fn record(&self, subject: ProbeSubject, at: Instant, share: f64) {
        let mut observed = self.lock();
        let changes = observed.changes.entry(subject).or_default();
        if changes.back().map_or(0.0, |it| it.1) != share {
            changes.push_back((changes.back().map_or(at, |it| it.0.max(at)), share));
        }
        if changes.len() > CHANGES_MAX {
            changes.pop_front();
        }
    }

    /// Discards the results of a probe that has stopped.
    pub fn forget(&self, selects: impl Fn(&ProbeSubject) -> bool) {
        self.lock().changes.retain(|subject, _| !selects(subject));
    }

    /// How long each subject has failed in the `window` before `now`, weighted by the failing share.
    pub fn downtime(&self, now: Instant, window: Duration) -> BTreeMap<ProbeSubject, Duration> {
        let age = |at: Instant| now.saturating_duration_since(at).min(window);
        let total = |changes: &VecDeque<(Instant, f64)>| -> Duration {
            let ends = changes.iter().skip(1).map(|it| it.0).chain([now]);
            let periods = changes.iter().zip(ends);
            periods
                .map(|((start, share), end)| age(*start).saturating_sub(age(end)).mul_f64(*share))
                .sum()
        };
        let observed = self.lock();
        let changes = observed.changes.iter();
        changes.map(|(subject, it)| (subject.clone(), total(it))).collect()
    }

    pub fn set_failing_shards(&self, shards: BTreeSet<ShardId>) {
        self.lock().failing_shards = shards;
    }

    /// A key in each shard. Its tenant cannot exist, so nothing is ever stored under it.
    pub fn targets(&self, map: ShardMap) -> Vec<(ShardId, DeviceKey)> {
        let targets = &mut self.lock().targets;
        if targets.len() != map.shards().len() {
            let mut keys = BTreeMap::new();
            for number in 0_u64.. {
                let device = DeviceId::parse(&format!("{PROBE_DEVICE}-{number}")).expect("a valid id");
                let key = DeviceKey::new(PROBE_TENANT, device);
                keys.entry(map.shard_of(&key)).or_insert(key);
                if keys.len() == map.shards().len() {
                    break;
                }
            }
            *targets = keys.into_iter().collect();
        }
        targets.clone()
    }

    /// A target whose shard has passed its last probe, so that a failure is the listener's own.
    pub fn healthy_target(&self, map: ShardMap) -> Option<DeviceKey> {
        let mut targets = self.targets(map).into_iter();
        let observed = self.lock();
        targets
            .find(|(shard, _)| !observed.failing_shards.contains(shard))
            .map(|(_, key)| key)
    }

    fn lock(&self) -> MutexGuard<'_, ProbeObservations> {
        self.observed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downtime_is_weighted_and_limited_to_the_window() {
        let (state, start, secs) = (ProbeState::default(), Instant::now(), Duration::from_secs);
        for (at, share) in [(0, 0.0), (10, 1.0), (15, 1.0), (20, 0.5), (30, 0.0), (40, 0.25)] {
            state.record(ProbeSubject::Shards, start + secs(at), share);
        }
        for (window, expected) in [(100, 17), (32, 11), (18, 2), (4, 1)] {
            let found = state.downtime(start + secs(48), secs(window));
            assert_eq!(found[&ProbeSubject::Shards], secs(expected), "{window}");
        }
    }

    #[test]
    fn every_shard_has_a_target_and_listeners_avoid_failing_ones() {
        let (state, map) = (ProbeState::default(), ShardMap::new(16));
        let targets = state.targets(map);
        assert!(targets.iter().map(|(_, key)| map.shard_of(key)).eq(map.shards()));
        state.set_failing_shards(map.shards().take(15).collect());
        assert_eq!(state.healthy_target(map).as_ref(), Some(&targets[15].1));
        state.set_failing_shards(map.shards().collect());
        assert_eq!(state.healthy_target(map), None);
    }
}
