//! One token bucket for each rate-limited job. The driver grants its tokens as start permits to the shards that have
//! queued executions, so the rate applies to the entire cluster, regardless of how devices are distributed over shards.
//!
//! This module performs no I/O. The buckets exist only in memory and are recreated after a failover.

use std::collections::BTreeMap;

use actors::id::ShardId;
use actors::time::Timestamp;

use super::ActiveJobs;
use crate::catalog::jobs::{JobKey, JobStage};
use crate::requests::driver_contacts::Permits;
use crate::requests::jobs::DriverReport;

/// A bucket's capacity is one token plus the tokens that accrue in this many seconds.
const BURST_SECS: f64 = 2.0;
/// A new bucket starts with one token if the job's wave opened within this time, and otherwise empty, so that a
/// failover does not grant an extra start.
const NEW_WAVE_MS: u64 = 10_000;

#[derive(Default)]
pub struct RateLimiter {
    buckets: BTreeMap<JobKey, JobTokenBucket>,
}

struct JobTokenBucket {
    tokens: f64,
    refilled_at: Timestamp,
    /// Queued executions that each shard has reported since the last grant.
    demand: BTreeMap<ShardId, u64>,
    /// The shard that got the last permit.
    last: ShardId,
}

impl RateLimiter {
    /// Refills the buckets and returns the permits to send with the next request to each shard.
    pub fn grant(&mut self, live: &ActiveJobs, now: Timestamp) -> BTreeMap<ShardId, Permits> {
        let mut granted = BTreeMap::<ShardId, Permits>::new();
        self.buckets.retain(|at, _| live.iter().any(|(known, _)| known == at));
        for (at, job) in live.iter().filter(|(_, job)| job.stage == JobStage::Running) {
            let Some(rate) = job.rate() else { continue };
            let is_new = job
                .waves
                .last()
                .is_some_and(|opened| now < opened.plus_millis(NEW_WAVE_MS));
            let bucket = self.buckets.entry(*at).or_insert_with(|| JobTokenBucket {
                tokens: f64::from(u8::from(is_new)),
                refilled_at: now,
                demand: BTreeMap::new(),
                last: ShardId(0),
            });
            let elapsed_secs = now.0.saturating_sub(bucket.refilled_at.0) as f64 / 1000.0;
            let capacity = 1.0 + rate.per_second() * BURST_SECS;
            bucket.tokens = (bucket.tokens + rate.per_second() * elapsed_secs).min(capacity);
            bucket.refilled_at = now;
            // Include shards that get no permits, so that they can still return a permit that becomes unused later.
            for shard in bucket.demand.keys() {
                granted.entry(*shard).or_default().insert(*at, 0);
            }
            while let Some(shard) = bucket.take() {
                *granted.entry(shard).or_default().entry(*at).or_default() += 1;
            }
            bucket.demand.clear();
        }
        granted
    }

    /// Records a shard's response to a request for the counts of `live`.
    pub fn observe(&mut self, shard: ShardId, live: &ActiveJobs, report: &DriverReport) {
        for ((at, _), tally) in live.iter().zip(&report.tallies) {
            if let Some(bucket) = self.buckets.get_mut(at) {
                bucket.tokens += f64::from(report.unused.get(at).copied().unwrap_or(0));
                bucket.demand.insert(shard, tally.queued);
            }
        }
    }
}

impl JobTokenBucket {
    /// Takes a token for the next shard with demand, round robin.
    fn take(&mut self) -> Option<ShardId> {
        if self.tokens < 1.0 {
            return None;
        }
        let after = self.demand.range(self.last..).filter(|(shard, _)| **shard != self.last);
        let (&shard, &queued) = after.chain(self.demand.iter()).find(|(_, queued)| **queued > 0)?;
        self.demand.insert(shard, queued - 1);
        (self.tokens, self.last) = (self.tokens - 1.0, shard);
        Some(shard)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use actors::device::JobId;
    use actors::id::TenantId;

    use super::*;
    use crate::catalog::jobs::JobTotals;
    use crate::catalog::plan::Rate;
    use crate::services::jobs::progress::tests::{running_job, NOW};

    const JOB: JobKey = (TenantId::DEFAULT, JobId(1));
    const SHARDS: u16 = 16;

    /// Runs the driver's rounds for `secs`. `queued` gives a shard's queue length in a second. Shards return their
    /// permits during the first `unused_secs`. Returns the second and shard of every start.
    fn starts(per_hour: u64, secs: u64, unused_secs: u64, queued: impl Fn(u16, u64) -> u64) -> Vec<(u64, u16)> {
        let mut job = running_job();
        job.plan.waves[0].rate = Rate::from_per_hour(per_hour);
        let live: ActiveJobs = vec![(JOB, Arc::new(job))];
        let (mut limiter, mut starts) = (RateLimiter::default(), Vec::new());
        for round in 0..secs * 2 {
            let (second, granted) = (round / 2, limiter.grant(&live, NOW.plus_millis(round * 500)));
            for shard in 0..SHARDS {
                let mut unused = granted.get(&ShardId(shard)).cloned().unwrap_or_default();
                if second >= unused_secs {
                    starts.extend((0..unused.remove(&JOB).unwrap_or(0)).map(|_| (second, shard)));
                }
                let tallies = vec![JobTotals {
                    queued: queued(shard, second),
                    ..JobTotals::default()
                }];
                limiter.observe(ShardId(shard), &live, &DriverReport { tallies, unused });
            }
        }
        starts
    }

    #[test]
    fn an_hourly_rate_holds_however_the_devices_are_spread() {
        let spread = starts(10, 3_500, 0, |_, _| 100);
        let skewed = starts(10, 3_500, 0, |shard, _| if shard == 9 { 100 } else { 0 });
        assert_eq!((spread.len(), skewed.len()), (10, 10));
        assert!(spread
            .windows(2)
            .all(|pair| pair[1].0 - pair[0].0 >= 359 && pair[0].1 != pair[1].1));
    }

    #[test]
    fn an_idle_job_saves_no_tokens_for_its_window() {
        let started = starts(3 * 3_600, 604, 0, |_, second| if second < 600 { 0 } else { 100 });
        assert!((12..=19).contains(&started.len()), "{started:?}");
    }

    #[test]
    fn an_unused_permit_is_granted_again() {
        assert_eq!(starts(1, 60, 30, |_, _| 100).len(), 1);
    }
}
