//! The lease timers of test runs (`docs/internals/adr/0121`). They exist only in the memory of the catalog's leader,
//! where `node/test-runs` advances them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// While a node is unreachable, a lease lasts this many times as long.
const PARTITION_FACTOR: u32 = 5;

/// What the catalog's leader has observed about the cluster during an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseCondition {
    Healthy,
    /// The controller may be alive, and reach only that node.
    NodeUnreachable,
    /// A shard has no quorum, or the cluster is paused after a restore.
    Suspended,
    /// The catalog has no quorum, or a new leader.
    Interrupted,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct TestLeaseTimer {
    /// The time in which a renewal could have arrived and did not.
    pub idle: Duration,
    /// The part of `idle` that counts against the lease.
    pub charged: Duration,
    /// The last renewal that this node has received as the leader.
    pub renewed_at: Option<Instant>,
    /// When the run last started to create devices.
    pub admitted_at: Option<Instant>,
}

#[derive(Default)]
pub struct TestLeases(Mutex<BTreeMap<String, TestLeaseTimer>>);

impl TestLeases {
    pub fn timer(&self, run: &str) -> TestLeaseTimer {
        self.lock().get(run).copied().unwrap_or_default()
    }

    pub fn renew(&self, run: &str, admits_devices: bool) {
        let mut timers = self.lock();
        let timer = timers.entry(run.to_owned()).or_default();
        (timer.idle, timer.charged) = (Duration::ZERO, Duration::ZERO);
        timer.renewed_at = Some(Instant::now());
        if admits_devices {
            timer.admitted_at = Some(Instant::now());
        }
    }

    /// Advances the timers of `running`, and drops those of runs for which `exists` is false.
    pub fn advance(
        &self,
        running: &BTreeSet<&str>,
        exists: impl Fn(&str) -> bool,
        (elapsed, condition): (Duration, LeaseCondition),
    ) {
        let mut timers = self.lock();
        timers.retain(|run, _| exists(run));
        for run in running {
            timers.entry((*run).to_owned()).or_default();
        }
        for (run, timer) in timers.iter_mut() {
            (timer.idle, timer.charged) = match condition {
                _ if !running.contains(run.as_str()) => (Duration::ZERO, Duration::ZERO),
                LeaseCondition::Healthy => (timer.idle + elapsed, timer.charged + elapsed),
                LeaseCondition::NodeUnreachable => (timer.idle + elapsed, timer.charged + elapsed / PARTITION_FACTOR),
                LeaseCondition::Suspended => (timer.idle + elapsed, Duration::ZERO),
                LeaseCondition::Interrupted => (Duration::ZERO, Duration::ZERO),
            };
        }
    }

    pub(crate) fn idle_secs(&self) -> BTreeMap<String, u32> {
        let secs = |timer: &TestLeaseTimer| u32::try_from(timer.idle.as_secs()).unwrap_or(u32::MAX);
        self.lock()
            .iter()
            .map(|(run, timer)| (run.clone(), secs(timer)))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, TestLeaseTimer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::LeaseCondition::*;
    use super::*;

    #[test]
    fn only_time_in_which_a_renewal_was_possible_counts() {
        // The conditions of intervals of 10 s, where `None` is a renewal, and the idle and the charged seconds.
        let cases: [(&[Option<LeaseCondition>], u64, u64); 5] = [
            (&[Some(Healthy), Some(Healthy)], 20, 20),
            (&[Some(Healthy), None, Some(Healthy)], 10, 10),
            (&[Some(Healthy), Some(Interrupted), Some(Healthy)], 10, 10),
            (&[Some(Healthy), Some(Suspended), Some(Healthy)], 30, 10),
            (&[Some(Healthy), Some(NodeUnreachable)], 20, 12),
        ];
        for (steps, idle, charged) in cases {
            let leases = TestLeases::default();
            for step in steps {
                match *step {
                    Some(condition) => leases.advance(&["a"].into(), |_| true, (Duration::from_secs(10), condition)),
                    None => leases.renew("a", false),
                }
            }
            let timer = leases.timer("a");
            assert_eq!(
                (timer.idle.as_secs(), timer.charged.as_secs()),
                (idle, charged),
                "{steps:?}"
            );
        }
    }
}
