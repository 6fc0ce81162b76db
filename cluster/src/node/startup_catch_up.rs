//! Keeps a starting node unready until its replicas have applied what their leaders have committed.
//!
//! Shards do not count while they have no majority, so the absence of other nodes cannot keep this one unready.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::id::ShardId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::peers::PeerRegistry;
use super::reports;
use crate::catalog::Catalog;
use crate::fitness::UnhealthyReason;
use crate::raft::leader_liveness::allowance;
use crate::requests::RpcClient;
use crate::shard::renumbering;
use crate::transport::Transport;

/// A replica has caught up if it reaches its leader's commit index within this time, plus the round-trip allowance.
const ROUND: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(20);
const RENUMBERING_POLL: Duration = Duration::from_millis(200);

pub struct StartupCatchUp {
    pub peers: Arc<PeerRegistry>,
    pub rpc: Arc<RpcClient>,
    pub catalog: watch::Receiver<Arc<Catalog>>,
}

impl StartupCatchUp {
    /// Ends [`UnhealthyReason::Starting`], and reports [`UnhealthyReason::CatchingUp`] for as long as it applies.
    pub async fn run(self) {
        let mut pending: BTreeSet<ShardId> = self.peers.router.shard_map().shards().collect();
        #[cfg(feature = "planted")]
        if actors::planted::is(actors::planted::Planted::FalseReadiness) {
            pending.clear();
        }
        while !self.peers.health.has(UnhealthyReason::Stopping) {
            if let count @ 1.. = self.shards_renumbering() {
                let detail = format!("restored shards that are renumbering their devices: {count}");
                self.peers.health.report(UnhealthyReason::Starting, Some(detail));
                tokio::time::sleep(RENUMBERING_POLL).await;
                continue;
            }
            let behind = self.shards_behind(&mut pending).await;
            let detail = (behind > 0).then(|| format!("shards behind their leaders: {behind}"));
            self.peers.health.report(UnhealthyReason::CatchingUp, detail);
            self.peers.health.report(UnhealthyReason::Starting, None);
            if pending.is_empty() {
                return;
            }
            if behind == 0 {
                tokio::time::sleep(ROUND).await;
            }
        }
    }

    /// A restored shard has a leader long before it serves requests. One without a leader counts only while no other
    /// shard serves.
    fn shards_renumbering(&self) -> usize {
        let mut groups = self.peers.groups();
        groups.retain(|group| group.shard != ShardId::CATALOG && group.failure().is_none());
        let local = groups.len();
        groups.retain(|group| renumbering::is_pending(&group.shared));
        let counted = groups
            .iter()
            .filter(|group| groups.len() == local || group.role().leader.is_some());
        counted.count()
    }

    /// Removes the shards that have caught up from `pending`, and counts those that are known to be behind.
    async fn shards_behind(&self, pending: &mut BTreeSet<ShardId>) -> usize {
        let (router, mut targets) = (&self.peers.router, self.targets(pending).await);
        pending.retain(|shard| !targets.contains_key(shard));
        let deadline =
            Instant::now() + ROUND + allowance(router.transport().map_or(Duration::ZERO, Transport::round_trip_max));
        loop {
            // A halted replica never catches up, and has its own health issue.
            targets.retain(|shard, target| {
                *target > 0
                    && router
                        .handle(*shard)
                        .is_none_or(|it| it.group.applied_index() < *target && it.group.failure().is_none())
            });
            if targets.is_empty() || Instant::now() >= deadline {
                pending.extend(targets.keys());
                return targets.len();
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// The index that each of these replicas must reach, where it is known.
    async fn targets(&self, shards: &BTreeSet<ShardId>) -> BTreeMap<ShardId, u64> {
        let (me, connected) = (self.peers.me.node, self.peers.connected());
        let reports = reports::fetch(&self.rpc, connected.iter().copied().chain([me]).collect()).await;
        let (rows, catalog) = (reports::leader_rows(&reports), self.catalog.borrow().clone());
        let target = |shard: ShardId| match rows.get(&shard) {
            _ if !catalog.placement(shard)?.voters.contains(&me) => Some(0),
            Some(row) => Some(row.committed.max(row.applied)),
            None => {
                let voters = &catalog.placement(shard)?.voters;
                let has_majority = 2 * voters.iter().filter(|id| self.peers.is_connected(**id)).count() > voters.len();
                // An election or a late report is no evidence of having caught up.
                let is_late = voters
                    .iter()
                    .any(|id| connected.contains(id) && !reports.contains_key(id));
                let others = reports
                    .values()
                    .flat_map(|report| &report.shards)
                    .filter(|row| row.id == shard);
                others
                    .map(|row| row.applied)
                    .chain(is_late.then_some(u64::MAX))
                    .max()
                    .filter(|_| has_majority)
            }
        };
        shards
            .iter()
            .filter_map(|shard| Some((*shard, target(*shard)?)))
            .collect()
    }
}
