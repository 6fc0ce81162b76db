//! Checks whether this node is healthy enough to lead shards and accept devices, and stores the health that peers
//! report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::sync::watch;

use super::peers::PeerRegistry;
use super::rejoin::{self, LocalHost};
use super::stall::{DiskStall, STALLED_AFTER};
use crate::catalog::Catalog;
use crate::disk::DiskGuard;
use crate::env::NodeEnv;
use crate::fitness::{unready, NodeHealthIssue, UnhealthyReason};
use crate::storage::reserve::DiskLevel;
use crate::storage::LogStore;
use crate::transport::{HandshakeRejection, Transport};

/// How long a rejection by a peer counts. Longer than the redial interval.
const REJECTION_TTL_MS: u64 = 10_000;
/// Interval between health checks.
const TICK: Duration = Duration::from_millis(200);
/// Interval between stall checks by the watchdog thread.
const WATCHDOG_TICK: Duration = Duration::from_secs(1);
/// Ticks between metric updates.
const METRICS_TICKS: u64 = 5;
/// How long a peer's report stays valid. Peers report twice a second.
const REPORT_TTL_MS: u64 = 3_000;
/// Maximum issues stored per peer.
const ISSUES_MAX: usize = 32;

/// The health issues that each peer has reported, and when.
#[derive(Default)]
pub struct PeerHealth(Mutex<BTreeMap<NodeId, (u64, Vec<NodeHealthIssue>)>>);

impl PeerHealth {
    pub fn record(&self, peer: NodeId, now_ms: u64, mut issues: Vec<NodeHealthIssue>) {
        issues.truncate(ISSUES_MAX);
        let mut reported = self.0.lock().expect("lock is not poisoned");
        reported.insert(peer, (now_ms, issues));
    }

    pub fn remove(&self, peer: NodeId) {
        self.0.lock().expect("lock is not poisoned").remove(&peer);
    }

    pub fn get(&self, peer: NodeId, now_ms: u64) -> Vec<NodeHealthIssue> {
        let reported = self.0.lock().expect("lock is not poisoned");
        let recent = reported
            .get(&peer)
            .filter(|(at, _)| now_ms.saturating_sub(*at) <= REPORT_TTL_MS);
        recent.map(|(_, issues)| issues.clone()).unwrap_or_default()
    }
}

impl PeerRegistry {
    /// The health issues that a node reports for itself.
    pub fn health_issues(&self, node: NodeId) -> Vec<NodeHealthIssue> {
        if node == self.me.node {
            return self.health.current();
        }
        self.peer_health.get(node, self.clock.monotonic_ms())
    }

    pub fn may_lead(&self, node: NodeId) -> bool {
        self.health_issues(node).iter().all(|issue| issue.may_lead)
    }

    pub fn has_issue(&self, node: NodeId, reason: UnhealthyReason) -> bool {
        self.health_issues(node)
            .iter()
            .any(|issue| issue.reason == reason.name())
    }

    pub fn is_disk_low_on(&self, node: NodeId) -> bool {
        self.has_issue(node, UnhealthyReason::DiskLow) || self.has_issue(node, UnhealthyReason::DiskFull)
    }

    /// The issues for which devices should use other nodes.
    pub fn unready(&self) -> Vec<NodeHealthIssue> {
        let peers: Vec<_> = self
            .connected()
            .into_iter()
            .map(|node| self.health_issues(node))
            .collect();
        unready(self.health.current(), &peers)
    }
}

/// Runs this node's health checks and updates its metrics.
pub struct HealthMonitor {
    pub peers: Arc<PeerRegistry>,
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub disk: Arc<DiskGuard>,
    pub log: Arc<dyn LogStore>,
    pub disk_stall: Mutex<DiskStall>,
    /// How often peers have rejected this node as a non-member, and when they last did.
    pub rejections: Mutex<(u64, Option<u64>)>,
    /// The shards and peers for which metrics were last exported.
    pub reported: Mutex<(BTreeSet<ShardId>, BTreeSet<NodeId>)>,
}

impl HealthMonitor {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        for turn in 0u64.. {
            self.check();
            if turn.is_multiple_of(METRICS_TICKS) {
                self.export_metrics();
            }
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = crate::aligned_tick::sleep(TICK) => {}
            }
        }
        Ok(())
    }

    /// Starts a thread that reports stalls until the node stops. A hung disk blocks [`Self::run`], and every
    /// runtime with a task that reads a shard.
    pub fn start_watchdog(self: &Arc<Self>, machine: &dyn NodeEnv) -> std::io::Result<()> {
        // Use a weak reference, so that an in-process restart can reopen the stores.
        let weak = Arc::downgrade(self);
        let check = move || {
            let Some(monitor) = weak.upgrade() else { return false };
            let age = monitor.log.unsynced_age();
            metrics::gauge!("holdfast_log_unsynced_age_seconds").set(age.as_secs_f64());
            let is_running = !monitor.peers.health.has(UnhealthyReason::Stopping);
            if is_running {
                monitor.check_stalls();
            }
            is_running
        };
        machine.start_watchdog(WATCHDOG_TICK, Box::new(check))
    }

    fn check_stalls(&self) {
        let health = &self.peers.health;
        // A log that waits for free space has its own reason.
        let unsynced_age = if self.disk.level() > DiskLevel::Low {
            Duration::ZERO
        } else {
            self.log.unsynced_age()
        };
        let mut stall = self.disk_stall.lock().expect("lock is not poisoned");
        let is_stalled = stall.observe(unsynced_age, self.peers.clock.monotonic_ms());
        drop(stall);
        let limit = STALLED_AFTER.as_secs();
        let slow_write = || format!("a write or fsync of the log has taken more than {limit} s");
        health.report(UnhealthyReason::DiskStalled, is_stalled.then(slow_write));
        // State maintained by the arbiters, such as peer connections, is then stale as well.
        let is_blocked = self.peers.lag.blocked_for() >= STALLED_AFTER;
        let blocked = || format!("it has not run for {limit} s or more; the disk may be stalled");
        health.report(UnhealthyReason::WorkerStalled, is_blocked.then(blocked));
    }

    /// Runs all checks and updates the health issues.
    pub fn check(&self) {
        let health = &self.peers.health;
        if self.peers.service.quarantine.is_some() || health.has(UnhealthyReason::Stopping) {
            return;
        }
        self.check_stalls();
        let catalog = self.catalog.borrow().clone();
        let me = self.peers.me.node;
        let note = |reason, is: bool, detail: &dyn Fn() -> String| health.report(reason, is.then(detail));
        let nothing = || String::new();
        note(UnhealthyReason::Draining, catalog.is_draining(me), &nothing);
        let replaced = self.peers.host.get().and_then(LocalHost::replaced);
        // A restore reuses ids, so a node from before it could report one that is a member again.
        let replaced = replaced.filter(|_| !self.peers.service.freshness.is_current());
        let is_removed = self.peers.is_confirmed() && self.is_rejected_by_peers();
        let other_id =
            || "node ids cannot be reused; join again with `holdfast cluster rejoin --config FILE`".to_owned();
        health.report(UnhealthyReason::Removed, replaced.or_else(|| is_removed.then(other_id)));
        health.report(UnhealthyReason::Rejoining, rejoin::progress(&catalog, me));
        let level = self.disk.level();
        let free_space_hint = || "free some space on the disk of its data directory".to_owned();
        note(UnhealthyReason::DiskLow, level == DiskLevel::Low, &free_space_hint);
        note(UnhealthyReason::DiskFull, level > DiskLevel::Low, &free_space_hint);
        // A node that is still starting has not connected to its peers yet.
        let has_started = !health.has(UnhealthyReason::Starting);
        let silent = self.silent(&catalog);
        let unreachable_detail = || format!("unreachable nodes: {}", list(&silent));
        let reached = catalog.members().filter(|(id, _)| self.peers.is_connected(*id)).count();
        let is_isolated = is_cut_off(catalog.members().count(), reached, silent.len());
        note(
            UnhealthyReason::Isolated,
            has_started && is_isolated,
            &unreachable_detail,
        );
        let halted = self
            .peers
            .groups()
            .iter()
            .find_map(|group| group.shared.halt.reason().map(str::to_owned));
        health.report(UnhealthyReason::ReplicaHalted, halted);
        health.report(UnhealthyReason::Link, self.broken_links());
        note(
            UnhealthyReason::Leaderless,
            has_started && !self.reaches_a_leader(&catalog),
            &nothing,
        );
    }

    /// Whether former peers keep rejecting this node as a non-member and no peer is connected.
    fn is_rejected_by_peers(&self) -> bool {
        let transport = self.peers.router.transport();
        let count = transport.map_or(0, |transport| {
            transport
                .counters()
                .refused_by_authenticated_peer_for(HandshakeRejection::UnknownNode)
        });
        let now = self.peers.clock.monotonic_ms();
        let mut rejections = self.rejections.lock().expect("lock is not poisoned");
        if count > rejections.0 {
            *rejections = (count, Some(now));
        }
        let recent = rejections.1.is_some_and(|at| now.saturating_sub(at) < REJECTION_TTL_MS);
        recent && self.peers.connected().is_empty()
    }

    fn reaches_a_leader(&self, catalog: &Catalog) -> bool {
        let leads = |shard| self.peers.router.handle(shard).is_some_and(|local| local.group.leads());
        let reports = |node, reason| self.peers.has_issue(node, reason);
        // Such a node remains the known leader until another one is elected.
        let rejects_requests =
            |node: NodeId| reports(node, UnhealthyReason::Leaderless) || reports(node, UnhealthyReason::CatalogBehind);
        // A replica may still name a leader that has restarted, and that reports no such issue while it starts.
        let has_restarted = |node: NodeId| {
            reports(node, UnhealthyReason::Starting) && self.peers.link(node).is_some_and(|link| !link.has_led)
        };
        let reaches = |shard: ShardId, leader: NodeId| {
            if leader == self.peers.me.node {
                leads(shard)
            } else {
                self.peers.is_connected(leader) && !rejects_requests(leader) && !has_restarted(leader)
            }
        };
        // A voter with a hung disk still answers heartbeats, so its leader does not notice that nothing commits.
        let is_stalled = |node: NodeId| reports(node, UnhealthyReason::DiskStalled);
        let is_unreachable = |node: NodeId| node != self.peers.me.node && !self.peers.is_connected(node);
        let can_commit = |shard: ShardId| {
            let placement = catalog.placement(shard);
            placement.is_none_or(|placement| has_working_majority(&placement.voters, is_stalled, is_unreachable))
        };
        let serves = |shard: ShardId, leader: NodeId| reaches(shard, leader) && can_commit(shard);
        self.peers.router.reaches_any(serves)
    }

    /// Members that are unreachable but not known to be dead.
    fn silent(&self, catalog: &Catalog) -> Vec<NodeId> {
        let others = catalog.members().map(|(id, _)| id);
        let is_silent = |id: &NodeId| !self.peers.is_connected(*id) && !self.peers.is_gone(*id);
        others.filter(is_silent).collect()
    }

    /// Names the peers that are reached through a relay only.
    fn broken_links(&self) -> Option<String> {
        let transport = self.peers.router.transport()?;
        let describe = |peer| {
            let via = transport.relay_of(peer)?;
            Some(format!(
                "no direct connection to node {peer}, relayed through node {via}"
            ))
        };
        let links: Vec<String> = transport.peers().into_iter().filter_map(describe).collect();
        (!links.is_empty()).then(|| links.join("; "))
    }

    /// Exports metrics for current shards and peers, and resets those of removed ones, since stale values would look
    /// like failures.
    fn export_metrics(&self) {
        let groups = self.peers.groups();
        for group in &groups {
            let shard = group.shard.to_string();
            let leads = group.leads();
            metrics::gauge!("holdfast_raft_leader", "shard" => shard.clone()).set(f64::from(u8::from(leads)));
            metrics::gauge!("holdfast_raft_applied", "shard" => shard.clone()).set(group.applied_index() as f64);
            if group.shard != ShardId::CATALOG {
                // Only the leader reports it, so that the sum over all nodes is correct.
                let devices: u64 = if leads {
                    group.shared.device_counts().values().sum()
                } else {
                    0
                };
                metrics::gauge!("holdfast_devices_registered", "shard" => shard).set(devices as f64);
            }
        }
        let (mut under_replicated, mut latency_ms) = (0, 0);
        for (group, progress) in groups.iter().filter_map(|group| Some((group, group.progress()?))) {
            under_replicated += u32::from(progress.in_sync.len() < group.voters().len());
            latency_ms = latency_ms.max(progress.commit_latency_ms.unwrap_or(0));
        }
        metrics::gauge!("holdfast_shards_under_replicated").set(under_replicated);
        metrics::gauge!("holdfast_commit_latency_seconds").set(f64::from(latency_ms) / 1e3);
        metrics::gauge!("holdfast_raft_resting").set(groups.iter().filter(|group| group.is_quiesced()).count() as f64);
        let peers = self.peers.router.transport().map(Transport::peers).unwrap_or_default();
        for peer in &peers {
            let transport = self.peers.router.transport();
            let is_relayed = transport.is_some_and(|transport| transport.relay_of(*peer).is_some());
            let is_reached = self.peers.is_connected(*peer);
            let round_trip = transport
                .filter(|_| is_reached)
                .map(|transport| transport.round_trip(*peer));
            set_peer_gauges(
                *peer,
                [
                    f64::from(u8::from(is_reached && !is_relayed)),
                    f64::from(u8::from(is_relayed)),
                    round_trip.map_or(f64::NAN, |time| time.as_secs_f64()),
                ],
            );
        }
        let now = (
            groups.iter().map(|group| group.shard).collect(),
            peers.into_iter().collect(),
        );
        let mut reported = self.reported.lock().expect("lock is not poisoned");
        let (shards, nodes) = std::mem::replace(&mut *reported, now);
        shards
            .difference(&reported.0)
            .for_each(|shard| reset_shard_metrics(*shard));
        for peer in nodes.difference(&reported.1) {
            set_peer_gauges(*peer, [f64::NAN; 3]);
        }
    }
}

/// Whether this node reaches fewer than half of the members, itself included, while others may still be serving. A node
/// is not isolated if all the others have crashed.
fn is_cut_off(members: usize, reached: usize, silent: usize) -> bool {
    silent > 0 && 2 * reached < members
}

/// Whether a majority of the voters can write. Without a stalled disk the answer is yes, because the leader itself
/// notices when too many voters are unreachable.
fn has_working_majority(
    voters: &[NodeId],
    is_stalled: impl Fn(NodeId) -> bool,
    is_unreachable: impl Fn(NodeId) -> bool,
) -> bool {
    let failed = voters
        .iter()
        .filter(|node| is_stalled(**node) || is_unreachable(**node));
    !voters.iter().any(|node| is_stalled(*node)) || 2 * failed.count() < voters.len()
}

fn set_peer_gauges(peer: NodeId, [connected, relayed, round_trip]: [f64; 3]) {
    metrics::gauge!("holdfast_peer_connected", "peer" => peer.to_string()).set(connected);
    metrics::gauge!("holdfast_peer_relayed", "peer" => peer.to_string()).set(relayed);
    metrics::gauge!("holdfast_peer_round_trip_seconds", "peer" => peer.to_string()).set(round_trip);
}

/// Resets the metrics of a shard whose local replica was removed.
pub fn reset_shard_metrics(shard: ShardId) {
    // Zero instead of NaN, because these are summed.
    metrics::gauge!("holdfast_raft_leader", "shard" => shard.to_string()).set(0.0);
    metrics::gauge!("holdfast_devices_registered", "shard" => shard.to_string()).set(0.0);
    metrics::gauge!("holdfast_raft_applied", "shard" => shard.to_string()).set(f64::NAN);
}

fn list(nodes: &[NodeId]) -> String {
    let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    nodes.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_needs_a_majority_of_working_disks() {
        let none = |_: NodeId| false;
        assert!(has_working_majority(&[1, 2, 3], |node| node == 1, none));
        assert!(!has_working_majority(&[1, 2, 3], |node| node <= 2, none));
        assert!(has_working_majority(&[1, 2, 3, 4, 5], |node| node <= 2, none));
        assert!(has_working_majority(&[], |_| true, none));
    }

    #[test]
    fn unreachable_voters_count_together_with_stalled_ones() {
        let first = |node: NodeId| node == 1;
        assert!(!has_working_majority(&[1, 2, 3], first, |node| node == 2));
        assert!(has_working_majority(&[1, 2, 3, 4, 5], first, |node| node == 2));
        assert!(!has_working_majority(&[1, 2, 3, 4, 5], first, |node| node >= 4));
        assert!(has_working_majority(&[1, 2, 3], |_| false, |node| node >= 2));
    }

    #[test]
    fn crashed_peers_count_towards_isolation() {
        // Members, reached, silent; the rest has crashed.
        for (case, isolated) in [
            ((3, 1, 2), true),
            ((3, 1, 1), true),
            ((3, 1, 0), false),
            ((3, 2, 1), false),
            ((4, 2, 2), false),
            ((5, 2, 2), true),
            ((5, 3, 1), false),
        ] {
            assert_eq!(is_cut_off(case.0, case.1, case.2), isolated, "{case:?}");
        }
    }

    #[test]
    fn peer_report_expires() {
        let reported = PeerHealth::default();
        let health = crate::fitness::NodeHealth::default();
        health.report(UnhealthyReason::DiskLow, Some(String::new()));
        reported.record(2, 1_000, health.current());
        assert_eq!(reported.get(2, 4_000), health.current());
        assert!(reported.get(2, 4_001).is_empty() && reported.get(3, 1_000).is_empty());
        reported.record(2, 5_000, Vec::new());
        assert!(reported.get(2, 5_000).is_empty());
    }
}
