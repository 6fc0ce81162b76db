//! Discards a replica's outdated state if the snapshot that replaces it does not fit beside it
//! (`docs/internals/adr/0111`).
//!
//! The vote and the last log id remain, so the replica still elects no candidate that lacks an entry that it has
//! acknowledged ([`crate::raft::retire`]).

use std::time::Duration;

use actors::id::NodeId;
use actors::level::Level;
use actors::shell::supervisor::TaskError;
use tokio::time::Instant;

use super::replicas::ReplicaManager;
use super::reports;
use crate::api::ShardProgress;
use crate::catalog::Catalog;
use crate::raft::group::RaftGroup;
use crate::raft::log;
use crate::raft::snapshot::SpaceShortage;

/// Replicas of one node that may be without state at the same time.
const DISCARDED_MAX: usize = 2;
/// If the disk is still nearly full this long after a discard, another replica is discarded nevertheless.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// An older shortage may have been resolved. A leader retries every second.
const SHORTAGE_TTL: Duration = Duration::from_secs(3);

impl ReplicaManager {
    /// Deletes abandoned snapshots, and discards at most one replica.
    pub(super) async fn free_space_for_snapshots(
        &self,
        catalog: &Catalog,
        discarded_at: &mut Instant,
    ) -> Result<(), TaskError> {
        let groups = self.peers.groups();
        for group in &groups {
            group.receiver.delete_abandoned(Instant::now())?;
        }
        // After a rollback, an earlier version would take the missing entries for data loss.
        let is_supported = self.env.level.get() >= Level::STORED_SNAPSHOTS;
        let is_stalled = || discarded_at.elapsed() > STALLED_AFTER && self.env.disk.is_below_fixed_watermark();
        let discarded = groups.iter().filter(|group| !group.is_restored()).count();
        if !is_supported || (discarded >= DISCARDED_MAX && !is_stalled()) {
            return Ok(());
        }
        for group in &groups {
            let Some(shortage) = group.receiver.take_shortage() else {
                continue;
            };
            if self.may_discard(group, shortage, catalog).await {
                *discarded_at = Instant::now();
                return self.discard(group, shortage).await;
            }
        }
        Ok(())
    }

    async fn may_discard(&self, group: &RaftGroup, shortage: SpaceShortage, catalog: &Catalog) -> bool {
        let Some(placement) = catalog.placement(group.shard) else {
            return false;
        };
        let is_current = (group.role().term, group.shared.space().generation) == (shortage.term, shortage.generation);
        if !is_current
            || shortage.at.elapsed() > SHORTAGE_TTL
            || group.applied_index() == 0
            || !self.env.disk.can_flush()
            || !self.env.disk.can_write_log()
        {
            return false;
        }
        let reports = reports::fetch_progress(&self.rpc, catalog).await;
        let progress = reports
            .get(&shortage.leader)
            .and_then(|report| report.groups.get(&group.shard));
        progress.is_some_and(|progress| is_dispensable(group.node, &placement.voters, progress))
    }

    async fn discard(&self, group: &RaftGroup, shortage: SpaceShortage) -> Result<(), TaskError> {
        let shard = group.shard;
        if !self.close(shard).await {
            return Ok(());
        }
        // After a new term or an installed snapshot, the leader may rely on this log and send no further snapshot.
        let term = log::watermark(&*self.log, shard)?.term;
        if (term, group.shared.space().generation) == (shortage.term, shortage.generation) {
            self.wipe(shard).await?;
            tracing::warn!(%shard, "discarded an outdated replica to make room for its snapshot");
        }
        Ok(())
    }
}

/// Whether `node` is behind, and the other voters form an in-sync majority.
pub(super) fn is_dispensable(node: NodeId, voters: &[NodeId], progress: &ShardProgress) -> bool {
    let in_sync = voters.iter().filter(|voter| progress.in_sync.contains(voter));
    progress.lagging.contains(&node) && 2 * in_sync.count() > voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_discarded_only_beside_an_in_sync_majority() {
        for (voters, in_sync, lagging, expected) in [
            (3, vec![2, 3], vec![1], true),
            (3, vec![2], vec![1], false),
            (3, vec![2, 9], vec![1], false),
            (3, vec![1, 2, 3], vec![], false),
            (2, vec![2], vec![1], false),
            (5, vec![2, 3], vec![1, 4], false),
            (5, vec![2, 3, 5], vec![1, 4], true),
        ] {
            let progress = ShardProgress {
                in_sync,
                lagging,
                ..ShardProgress::default()
            };
            assert_eq!(
                is_dispensable(1, &Vec::from_iter(1..=voters), &progress),
                expected,
                "{progress:?}"
            );
        }
    }
}
