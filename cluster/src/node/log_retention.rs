//! Purges the log, but retains what lagging replicas still need, within a disk budget (`docs/internals/adr/0111`).
//!
//! Followers retain it too, because any of them may lead by the time that a stopped node returns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::id::ShardId;
use actors::shell::supervisor::{StopSignal, TaskError};

use super::peers::PeerRegistry;
use super::reports::{self, leader_rows};
use crate::config::CatchUpSettings;
use crate::disk::DiskGuard;
use crate::raft::group::RaftGroup;
use crate::requests::RpcClient;
use crate::storage::LogStore;

const TICK: Duration = Duration::from_secs(1);
/// How long segments stay unused before they are deleted. A busy log reuses them sooner.
const EXCESS_TICKS: u32 = 10;

pub struct LogRetention {
    pub peers: Arc<PeerRegistry>,
    pub rpc: Arc<RpcClient>,
    pub log: Arc<dyn LogStore>,
    pub disk: Arc<DiskGuard>,
    pub budget_bytes: u64,
}

/// The log indexes up to which a group may purge, by each criterion.
#[derive(Clone, Copy)]
struct LogDemand {
    shard: ShardId,
    bytes: u64,
    purged: u64,
    purgeable: u64,
    /// All replicas have the entries up to here. 0 if unknown.
    replicated: u64,
    /// See [`RaftGroup::held_index`].
    held: u64,
}

#[derive(Default)]
struct RetentionPlanner {
    /// Groups that were purged beyond a replica. Retaining their later entries would not spare it the snapshot.
    abandoned: BTreeSet<ShardId>,
}

impl LogRetention {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let (mut planner, mut excess_ticks) = (RetentionPlanner::default(), 0);
        loop {
            let round = async {
                crate::aligned_tick::sleep(TICK).await;
                self.purge(&mut planner).await;
            };
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = round => {}
            }
            let usage = self.log.usage();
            excess_ticks = if usage.has_excess_files { excess_ticks + 1 } else { 0 };
            let is_urgent = usage.has_spare_files && !self.disk.has_space_for(0);
            if (is_urgent || excess_ticks >= EXCESS_TICKS) && !self.log.is_rewriting() {
                self.log.shrink();
            }
        }
    }

    async fn purge(&self, planner: &mut RetentionPlanner) {
        let groups = self.peers.groups().into_iter();
        let groups: Vec<(u64, RaftGroup)> = groups
            .filter_map(|group| Some((group.purgeable_index()?, group)))
            .collect();
        let leaders = groups.iter().filter_map(|(_, group)| group.role().leader).collect();
        let reports = reports::fetch(&self.rpc, leaders).await;
        let (rows, usage) = (leader_rows(&reports), self.log.usage());
        let demand = |(purgeable, group): &(u64, RaftGroup)| LogDemand {
            shard: group.shard,
            bytes: usage.bytes.get(&group.shard).copied().unwrap_or(0),
            purged: group.purged_index(),
            purgeable: *purgeable,
            replicated: rows.get(&group.shard).map_or(0, |row| {
                row.committed
                    .saturating_sub(row.lag.iter().map(|(_, lag)| *lag).max().unwrap_or(0))
            }),
            held: group.held_index().unwrap_or(u64::MAX),
        };
        let demands: Vec<LogDemand> = groups.iter().map(demand).collect();
        let (targets, mut retained) = (planner.plan(&demands, self.limits()), 0);
        for ((demand, (_, group)), target) in demands.iter().zip(&groups).zip(targets) {
            if target > demand.purged {
                group.purge_through(target).await;
            }
            if target < demand.purgeable {
                retained += demand.bytes;
            }
        }
        metrics::gauge!("holdfast_log_retained_bytes").set(retained as f64);
    }

    /// The budget for lagging replicas, and the hard limit for transfers and backups.
    fn limits(&self) -> [u64; 2] {
        #[cfg(feature = "planted")]
        if actors::planted::is(actors::planted::Planted::SnapshotLoop) {
            return [0, 0];
        }
        // Ends before the watermark, so that retention does not cause telemetry to be rejected.
        if !self.disk.has_space_for(2 * self.disk.pending_max()) {
            return [0, 0];
        }
        let hard = 4 * self.budget_bytes.max(CatchUpSettings::default().log_retention_bytes);
        [
            self.budget_bytes.min(self.disk.size() / 10),
            hard.min(self.disk.size() / 4),
        ]
    }
}

impl RetentionPlanner {
    /// Returns the last index to purge for each demand.
    fn plan(&mut self, demands: &[LogDemand], [budget, hard_limit]: [u64; 2]) -> Vec<u64> {
        for demand in demands.iter().filter(|demand| demand.replicated >= demand.purged) {
            self.abandoned.remove(&demand.shard);
        }
        let lagging = demands
            .iter()
            .filter(|it| it.replicated < it.purgeable && !self.abandoned.contains(&it.shard));
        for shard in beyond_limit(lagging, budget) {
            tracing::warn!(%shard, "no space to retain the log for a lagging replica; it will need a snapshot");
            self.abandoned.insert(shard);
        }
        let released = beyond_limit(demands.iter().filter(|it| it.held < it.purgeable), hard_limit);
        for shard in &released {
            tracing::warn!(%shard, "no space to hold the log for a snapshot or backup in progress");
        }
        let target = |demand: &LogDemand| {
            let replicated = (!self.abandoned.contains(&demand.shard)).then_some(demand.replicated);
            let held = (!released.contains(&demand.shard)).then_some(demand.held);
            replicated.into_iter().chain(held).fold(demand.purgeable, u64::min)
        };
        demands.iter().map(target).collect()
    }
}

/// The largest logs, without which the others fit. Shortening every log instead would require a snapshot of every shard.
fn beyond_limit<'a>(demands: impl Iterator<Item = &'a LogDemand>, limit: u64) -> BTreeSet<ShardId> {
    let by_size: BTreeMap<_, _> = demands.map(|it| ((it.bytes, it.shard), it)).collect();
    let mut total = 0;
    let beyond = by_size.into_values().filter(|demand| {
        total += demand.bytes;
        total > limit
    });
    beyond.map(|demand| demand.shard).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demand(shard: u16, bytes: u64, replicated: u64) -> LogDemand {
        LogDemand {
            shard: ShardId(shard),
            bytes,
            purged: 100,
            purgeable: 900,
            replicated,
            held: u64::MAX,
        }
    }

    #[test]
    fn the_budget_retains_as_many_whole_logs_as_fit() {
        let demands = [
            demand(0, 50, 200),
            demand(1, 30, 0),
            demand(2, 20, 300),
            demand(3, 999, 950),
        ];
        for (budget, targets) in [(100, [200, 0, 300, 900]), (99, [900, 0, 300, 900]), (0, [900; 4])] {
            assert_eq!(RetentionPlanner::default().plan(&demands, [budget, 0]), targets);
        }
    }

    #[test]
    fn a_transfer_holds_the_log_beyond_the_budget_up_to_the_hard_limit() {
        let demands = [LogDemand {
            held: 400,
            ..demand(0, 50, 0)
        }];
        assert_eq!(RetentionPlanner::default().plan(&demands, [10, 50]), [400]);
        assert_eq!(RetentionPlanner::default().plan(&demands, [10, 49]), [900]);
    }

    #[test]
    fn an_abandoned_log_uses_no_budget_until_its_replica_is_back() {
        let mut planner = RetentionPlanner::default();
        for (bytes, replicated, target) in [(50, 20, 900), (5, 20, 900), (5, 200, 200)] {
            assert_eq!(planner.plan(&[demand(0, bytes, replicated)], [10, 0]), [target]);
        }
    }
}
