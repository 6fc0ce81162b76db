//! Keeps a node whose disk fills up before the others able to recover (`docs/adr/0111`).
//!
//! Its leaders still accept telemetry, so replication would use up the space that a deletion needs. The node therefore
//! stops storing entries while the other replicas can do without it. It could then reach a deletion only through entries
//! that do not fit, so its leaders send snapshots instead, for which it [discards its state](super::snapshot_space).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::time::Instant;

use super::peers::PeerRegistry;
use crate::fitness::UnhealthyReason;
use crate::raft::group::RaftGroup;
use crate::storage::StateStore;

const TICK: Duration = Duration::from_millis(200);
/// Limits how often a leader repeats an append that is not stored.
pub const PAUSED_APPEND_DELAY: Duration = Duration::from_millis(500);
/// Longer than a compaction holds its extra space.
const OUTGROWN_AFTER: Duration = Duration::from_secs(15);
/// If the state takes less than one part in this many of the disk, other files are the cause. Once they are deleted, the
/// node catches up from the log.
const OUTGROWN_DIVISOR: u64 = 3;

impl PeerRegistry {
    /// Whether this node stores no further entries of the group.
    pub(super) fn is_paused(&self, group: &RaftGroup) -> bool {
        let has_space = |node| node != self.me.node && self.has_space_on(node);
        group.shard != ShardId::CATALOG && self.disk.is_exhausted() && is_majority(&group.voters(), has_space)
    }

    /// Whether a commit in a shard that this node leads needs a node whose disk is nearly full.
    pub fn needs_low_disk(&self, shard: ShardId) -> bool {
        self.shards_without_space
            .read()
            .expect("lock is not poisoned")
            .contains(&shard)
    }

    fn has_space_on(&self, node: NodeId) -> bool {
        self.is_connected(node) && !self.is_disk_low_on(node)
    }
}

fn is_majority(voters: &[NodeId], counts: impl Fn(NodeId) -> bool) -> bool {
    2 * voters.iter().filter(|node| counts(**node)).count() > voters.len()
}

pub struct FullDiskMonitor {
    pub peers: Arc<PeerRegistry>,
    pub state: Arc<dyn StateStore>,
}

impl FullDiskMonitor {
    /// # Errors
    /// Never; the signature is that of a supervised task.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut fitted_at = Instant::now();
        loop {
            let round = async {
                crate::aligned_tick::sleep(TICK).await;
                self.check_followers().await;
            };
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = round => {}
            }
            if !self.has_outgrown_disk() {
                fitted_at = Instant::now();
            }
            let advice = || "delete data or enlarge the disk; its shards are then copied again".to_owned();
            let detail = (fitted_at.elapsed() >= OUTGROWN_AFTER).then(advice);
            self.peers.health.report(UnhealthyReason::DiskTooSmall, detail);
        }
    }

    fn has_outgrown_disk(&self) -> bool {
        let peers = &self.peers;
        peers.disk.is_exhausted()
            // Otherwise the state cannot be discarded.
            && peers.disk.can_write_log()
            && peers.router.level.get() >= Level::STORED_SNAPSHOTS
            && self.state.compaction_load().stored_bytes >= peers.disk.size() / OUTGROWN_DIVISOR
            && peers.groups().iter().any(|group| peers.is_paused(group))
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
                if !is_majority(&voters, |voter| peers.has_space_on(voter)) {
                    without_space.insert(group.shard);
                } else if peers.has_issue(node, UnhealthyReason::DiskTooSmall) {
                    self.require_snapshot(&group, node).await;
                }
            }
        }
        *peers.shards_without_space.write().expect("lock is not poisoned") = without_space;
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
