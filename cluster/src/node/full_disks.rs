//! Lets a follower recover if its disk fills up before those of its leaders (`docs/internals/adr/0111`).
//!
//! Its leaders still accept telemetry, so replication would use up the space that a deletion needs. The node therefore
//! stops storing entries while the other replicas can do without it. It could then reach a deletion only through entries
//! that do not fit, so its leaders send snapshots instead, for which it [discards its state](super::snapshot_space).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};
use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use super::peers::PeerRegistry;
use super::reports;
use crate::catalog::Catalog;
use crate::fitness::UnhealthyReason;
use crate::raft::group::RaftGroup;
use crate::raft::rpc;
use crate::requests::RpcClient;
use crate::storage::reserve::DiskLevel;
use crate::storage::StateStore;

const TICK: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Limits how often a leader repeats an append that is not stored.
pub const DECLINED_APPEND_DELAY: Duration = Duration::from_millis(500);
/// How long space must be exhausted before the node reports `disk_too_small`. A compaction can exhaust it briefly.
const OUTGROWN_AFTER: Duration = Duration::from_secs(15);
/// If the state takes less than one part in this many of the disk, other files are the cause. Once they are deleted, the
/// node catches up from the log.
const OUTGROWN_DIVISOR: u64 = 2;
/// Appends up to this size, such as deletions, may use the last space.
const SMALL_APPEND_BYTES: usize = 16 << 10;
/// Time for a report of low space to make the leaders reject telemetry.
const REPORT_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct FullDiskState {
    /// Whether this node's space has been low for [`REPORT_TIME`].
    is_reported: AtomicBool,
    can_forward: AtomicBool,
    /// The lagging voters of each shard according to its leader. Empty while this node's space is ample.
    lagging: RwLock<BTreeMap<ShardId, Vec<NodeId>>>,
    shards_without_space: RwLock<BTreeSet<ShardId>>,
}

impl PeerRegistry {
    /// Whether this node does not store an append, for lack of space.
    pub(super) fn declines_append(&self, group: &RaftGroup, append: &Bytes) -> bool {
        if group.shard == ShardId::CATALOG {
            return false;
        }
        if !self.disk.is_exhausted() {
            return append.len() > SMALL_APPEND_BYTES && !self.disk.admit(append.len() as u64);
        }
        if !self.full_disks.is_reported.load(Relaxed) || self.others_have_space(group) {
            return true;
        }
        // Replicas that are merely low on space can commit deletions without this one.
        let is_backlog = || {
            is_majority(&group.voters(), |node| self.link(node).is_some())
                && rpc::decode_append(append.clone()).is_some_and(|append| append.prev_log_id < append.leader_commit)
        };
        append.len() > SMALL_APPEND_BYTES && (!self.disk.can_replicate(append.len() as u64) || is_backlog())
    }

    fn others_have_space(&self, group: &RaftGroup) -> bool {
        let lagging = self.full_disks.lagging.read().expect("lock is not poisoned");
        let lagging = lagging.get(&group.shard).map_or(&[][..], Vec::as_slice);
        is_majority(&group.voters(), |node| {
            node != self.me.node && self.can_store_on(node, lagging)
        })
    }

    /// Whether other nodes can store the telemetry of this node's connections while its own disk is nearly full.
    pub fn can_forward_telemetry(&self) -> bool {
        self.full_disks.can_forward.load(Relaxed)
    }

    /// Whether a commit in a shard that this node leads needs a node whose disk is nearly full.
    pub fn needs_low_disk(&self, shard: ShardId) -> bool {
        self.full_disks
            .shards_without_space
            .read()
            .expect("lock is not poisoned")
            .contains(&shard)
    }

    /// Leaders and followers must agree on this, or a leader would fill the disk of a follower that cannot decline.
    fn can_store_on(&self, node: NodeId, lagging: &[NodeId]) -> bool {
        self.is_connected(node)
            && !self.is_disk_low_on(node)
            && !self.has_issue(node, UnhealthyReason::DiskStalled)
            && !lagging.contains(&node)
    }
}

fn is_majority(voters: &[NodeId], counts: impl Fn(NodeId) -> bool) -> bool {
    2 * voters.iter().filter(|node| counts(**node)).count() > voters.len()
}

pub struct FullDiskMonitor {
    pub peers: Arc<PeerRegistry>,
    pub state: Arc<dyn StateStore>,
    pub rpc: Arc<RpcClient>,
    pub catalog: watch::Receiver<Arc<Catalog>>,
}

impl FullDiskMonitor {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        tokio::select! {
            () = stop.stopped() => {}
            () = self.watch_disks() => {}
            () = self.watch_progress() => {}
        }
        Ok(())
    }

    async fn watch_progress(&self) {
        loop {
            crate::aligned_tick::sleep(PROGRESS_INTERVAL).await;
            let mut lagging = BTreeMap::new();
            if self.peers.disk.level() > DiskLevel::Ample {
                let catalog = self.catalog.borrow().clone();
                let reports = reports::fetch_progress(&self.rpc, &catalog).await;
                let groups = reports.into_values().flat_map(|report| report.groups);
                lagging.extend(groups.map(|(shard, progress)| (shard, progress.lagging)));
            }
            *self.peers.full_disks.lagging.write().expect("lock is not poisoned") = lagging;
        }
    }

    async fn watch_disks(&self) {
        let [mut ample_at, mut fitted_at] = [Instant::now(); 2];
        loop {
            crate::aligned_tick::sleep(TICK).await;
            self.check_followers().await;
            let (disk, state) = (&self.peers.disk, &self.peers.full_disks);
            if disk.level() == DiskLevel::Ample {
                ample_at = Instant::now();
            }
            state.is_reported.store(ample_at.elapsed() >= REPORT_TIME, Relaxed);
            state
                .can_forward
                .store(disk.level() > DiskLevel::Ample && self.others_can_store(), Relaxed);
            if !self.has_outgrown_disk() {
                fitted_at = Instant::now();
            }
            let advice = || "delete data or enlarge the disk; its shards are then copied again".to_owned();
            let detail = (fitted_at.elapsed() >= OUTGROWN_AFTER).then(advice);
            self.peers.health.report(UnhealthyReason::DiskTooSmall, detail);
        }
    }

    /// Whether any shard can commit telemetry without this node.
    fn others_can_store(&self) -> bool {
        let router = &self.peers.router;
        let is_independent = |shard| match router.handle(shard) {
            Some(local) => self.peers.others_have_space(&local.group),
            None => router
                .leader(shard)
                .is_some_and(|leader| self.peers.can_store_on(leader, &[])),
        };
        router.shard_map().shards().any(is_independent)
    }

    fn has_outgrown_disk(&self) -> bool {
        let peers = &self.peers;
        if peers.router.level.get() < Level::STORED_SNAPSHOTS {
            return false;
        }
        let does_not_fit = |group: &RaftGroup| {
            let is_rejected = !group.is_restored() && peers.disk.is_below_fixed_watermark();
            is_rejected || (group.receiver.has_run_out_of_space() && group.applied_index() == 0)
        };
        if peers.groups().iter().any(does_not_fit) {
            return true;
        }
        peers.disk.is_exhausted()
            // Otherwise the state cannot be discarded.
            && peers.disk.can_write_log()
            && self.state.compaction_load().stored_bytes >= peers.disk.size() / OUTGROWN_DIVISOR
            && peers.groups().iter().any(|group| peers.others_have_space(group))
    }

    async fn check_followers(&self) {
        let peers = &self.peers;
        let mut without_space = BTreeSet::new();
        for node in peers.connected().into_iter().filter(|node| peers.is_disk_low_on(*node)) {
            for group in peers.groups() {
                let voters = group.voters();
                if !voters.contains(&node) || group.shard == ShardId::CATALOG {
                    continue;
                }
                let lagging = group.progress().unwrap_or_default().lagging;
                if !is_majority(&voters, |voter| peers.can_store_on(voter, &lagging)) {
                    without_space.insert(group.shard);
                } else if peers.has_issue(node, UnhealthyReason::DiskTooSmall) {
                    self.require_snapshot(&group, node).await;
                }
            }
        }
        *peers
            .full_disks
            .shards_without_space
            .write()
            .expect("lock is not poisoned") = without_space;
    }

    /// Purges the first entry that `node` lacks, once the state has been flushed. Only a leader does anything.
    async fn require_snapshot(&self, group: &RaftGroup, node: NodeId) {
        let (Some(progress), Some((_, acked))) = (group.progress(), group.acked_by(node)) else {
            return;
        };
        let missing = acked.index + 1;
        if super::snapshot_space::is_dispensable(node, &group.voters(), &progress) && group.purged_index() < missing {
            group.purge_before(missing + 1).await;
        }
    }
}
