//! Detects lasting effects of healed faults inside a node: an ended lease that still triggers, or a disk that never
//! responds again. Shards keep serving with a quorum, so such a node would otherwise go unnoticed until the next fault.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::{DrillRunner, VerdictCause};

/// Time for operations in flight to finish after a node's leases end.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Observation period. Under load, every replica syncs many times within it.
const OBSERVATION_TIME: Duration = Duration::from_secs(3);

/// Fewer messages than this may all belong to shards without a replica on a node.
const MESSAGES_MIN: u64 = 20;

/// A snapshot of the nodes' activity counters.
#[derive(Default)]
pub(super) struct ActivityCounters {
    /// Log sync count, by node.
    syncs: BTreeMap<u64, f64>,
    /// Hit counts of ended leases, by node and lease name.
    hits: BTreeMap<(u64, String), u64>,
}

#[derive(Deserialize)]
struct LeaseListResponse {
    #[serde(default)]
    past: Vec<PastLease>,
}

#[derive(Deserialize)]
struct PastLease {
    id: String,
    hits: u64,
}

impl ActivityCounters {
    /// Nodes whose sync count has not changed since `before`.
    fn idle(&self, before: &ActivityCounters) -> Vec<u64> {
        let same = |(node, syncs): &(&u64, &f64)| before.syncs.get(node) == Some(*syncs);
        self.syncs.iter().filter(same).map(|(node, _)| *node).collect()
    }
}

impl DrillRunner<'_> {
    pub(super) fn activity_counters(&self) -> ActivityCounters {
        let mut counters = ActivityCounters::default();
        for node in self.environment.site.current_nodes() {
            let page = self.http.text(&node.http, "/metrics").unwrap_or_default();
            let count = |line: &str| line.strip_prefix("holdfast_log_sync_seconds_count ")?.parse().ok();
            if let Some(syncs) = page.lines().find_map(count) {
                counters.syncs.insert(node.id, syncs);
            }
            let Ok(leases) = self.http.get::<LeaseListResponse>(&node.http, "/api/v1/chaos/leases") else {
                continue;
            };
            let own = |lease: &PastLease| self.records.iter().any(|record| lease.id.starts_with(&record.id));
            for lease in leases.past.into_iter().filter(own) {
                *counters.hits.entry((node.id, lease.id)).or_default() += lease.hits;
            }
        }
        counters
    }

    /// Records which nodes synced their log during the steady phase.
    pub(super) fn record_writers(&mut self, before: &ActivityCounters) {
        let now = self.activity_counters();
        let idle = now.idle(before);
        self.writers = now.syncs.into_keys().filter(|node| !idle.contains(node)).collect();
    }

    /// Checks that ended leases no longer trigger, then waits until every disk syncs again or the time limit expires.
    pub(super) fn check_residual_effects(&mut self, started: Instant, limit: Duration) -> Result<(), VerdictCause> {
        self.wait(SETTLE_TIME)?;
        let (before, from_us) = (self.activity_counters(), self.now());
        self.wait(OBSERVATION_TIME)?;
        let mut now = self.activity_counters();
        for ((node, lease), hits) in &now.hits {
            let then = before.hits.get(&(*node, lease.clone())).copied();
            if let Some(more) = then.map(|then| hits.saturating_sub(then)).filter(|more| *more > 0) {
                let message = format!("lease {lease} on node {node} was triggered {more} times after it ended");
                self.unhealed.push(message);
            }
        }
        loop {
            let mut idle = now.idle(&before);
            idle.retain(|node| self.writers.contains(node));
            let Some(node) = idle.first() else { return Ok(()) };
            // A fleet that sends little or nothing may give a node nothing to sync.
            let snapshots = self.stage.snapshots_since(from_us);
            let messages = snapshots.iter().map(|snapshot| snapshot.acked + snapshot.failed);
            let messages = messages.sum::<u64>().saturating_add(self.stage.latest().waiting);
            if messages == 0 || messages < MESSAGES_MIN && started.elapsed() >= limit {
                let note = "the nodes' disks were not checked after the faults, because too few messages were due";
                self.notes.push(note.into());
                return Ok(());
            }
            if started.elapsed() >= limit {
                let reason = format!("node {node} has stopped syncing its log since the faults");
                self.reporter
                    .event(&format!("service did not resume within {limit:?}: {reason}"));
                self.not_serving_reason = Some(reason);
                return Ok(());
            }
            self.wait(SETTLE_TIME)?;
            now = self.activity_counters();
        }
    }

    pub(super) fn wait(&mut self, time: Duration) -> Result<(), VerdictCause> {
        let deadline = Instant::now() + time;
        while Instant::now() < deadline {
            self.tick()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_detects_only_unchanged_sync_counts() {
        let activity_counters = |syncs: &[(u64, f64)]| ActivityCounters {
            syncs: syncs.iter().copied().collect(),
            hits: BTreeMap::new(),
        };
        let before = activity_counters(&[(1, 10.0), (2, 20.0), (3, 30.0)]);
        // Node 2 restarted, which reset its counter; node 4 is new.
        let now = activity_counters(&[(1, 11.0), (2, 3.0), (3, 30.0), (4, 0.0)]);
        assert_eq!(now.idle(&before), [3]);
    }
}
