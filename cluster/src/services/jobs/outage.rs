//! Decides a job's next step while some shards are unavailable. This module performs no I/O, and the last
//! reported counts exist only in memory.
//!
//! Waves are evaluated on the execution counts of the available shards. For an unavailable shard, the last reported
//! failures are counted and the successes are ignored.

use std::collections::BTreeMap;

use actors::device::jobs::{ExecutionCounts, ExecutionState};
use actors::device::ExecutionReason;
use actors::id::{ShardId, ShardMap};
use actors::level::Level;
use actors::time::Timestamp;

use super::progress::{self, JobStep};
use super::ActiveJobs;
use crate::catalog::jobs::{JobKey, JobStage, JobTotals};
use crate::catalog::plan::PPM_SCALE;
use crate::catalog::JobRecord;

/// The counts that each shard last reported for the active jobs.
#[derive(Default)]
pub struct LastCounts(BTreeMap<ShardId, BTreeMap<JobKey, ExecutionCounts>>);

impl LastCounts {
    pub fn record(&mut self, shard: ShardId, live: &ActiveJobs, tallies: &[JobTotals]) {
        let counts = live.iter().zip(tallies);
        let counts = counts.map(|((at, _), tally)| (*at, tally.counts.clone()));
        self.0.insert(shard, counts.collect());
    }

    /// The sum of what these shards last reported for the job.
    pub fn of(&self, job: JobKey, shards: &[ShardId]) -> ExecutionCounts {
        let mut sum = ExecutionCounts::default();
        for counts in shards.iter().filter_map(|shard| self.0.get(shard)?.get(&job)) {
            sum.add(counts);
        }
        sum
    }
}

/// One job during an outage.
pub struct PartialCounts<'a> {
    /// The counts of the available shards.
    pub current: &'a JobTotals,
    /// The last counts that the missing shards reported.
    pub stale: ExecutionCounts,
    pub missing: &'a [ShardId],
    pub shard_count: u16,
}

/// Whether at least half of the shards are available, which is required to open a wave.
pub fn has_enough_shards(missing: usize, shard_count: u16) -> bool {
    missing * 2 <= usize::from(shard_count)
}

/// Whether the job's next wave includes all devices.
pub fn is_next_wave_last(job: &JobRecord) -> bool {
    let next = job.plan.waves.get(job.waves.len());
    next.is_none_or(|wave| wave.share >= PPM_SCALE)
}

impl PartialCounts<'_> {
    /// Whether the failure threshold is exceeded on the available shards alone, or together with the last counts of
    /// the unavailable ones.
    pub fn exceeds_threshold(&self, job: &JobRecord) -> bool {
        let mut known = self.current.clone();
        known.counts.add(&self.stale);
        progress::exceeds_threshold(job, self.current) || progress::exceeds_threshold(job, &known)
    }

    /// The counts that waves are evaluated on.
    pub fn evidence(&self) -> JobTotals {
        let mut negative = self.stale.clone();
        negative
            .0
            .retain(|why, _| why.state() == ExecutionState::Failed || *why == ExecutionReason::ByDevice);
        let mut evidence = self.current.clone();
        evidence.counts.add(&negative);
        evidence
    }

    /// The next step of the job's waves. It never ends the job, because the missing shards may have open executions.
    pub fn next(&self, job: &JobRecord, now: Timestamp, level: Level) -> JobStep {
        let mut shards = ShardMap::new(self.shard_count).shards();
        let is_addressed = shards.all(|shard| job.addressed.contains(&shard) || self.missing.contains(&shard));
        let is_stopping = matches!(job.stage, JobStage::Stopping(_));
        if is_stopping || !is_addressed || !has_enough_shards(self.missing.len(), self.shard_count) {
            return JobStep::Nothing;
        }
        let evidence = self.evidence();
        if evidence.counts.open() == 0 || progress::exceeds_threshold(job, &evidence) {
            return JobStep::Nothing;
        }
        // The available shards may have too few devices to validate a wave.
        let needs_proof = !job.waves.is_empty() && job.proven_since != Some(JobRecord::ADVANCED);
        match progress::wave_step(job, &evidence, now, level) {
            JobStep::Open(_) | JobStep::SetThresholdMet(Some(_))
                if needs_proof && !progress::has_minimum(job, &evidence) =>
            {
                JobStep::Nothing
            }
            step => step,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use actors::device::JobId;
    use actors::id::TenantId;

    use super::*;
    use crate::services::jobs::progress::tests::{running_job, tally, NOW};

    type Rows<'a> = &'a [(ExecutionReason, u64)];

    /// Shard 0 answers, and shard 1 does not.
    fn partial<'a>(current: &'a JobTotals, stale: Rows<'_>) -> PartialCounts<'a> {
        PartialCounts {
            current,
            stale: tally(stale).counts,
            missing: &[ShardId(1)],
            shard_count: 2,
        }
    }

    fn step(job: &JobRecord, current: Rows<'_>, stale: Rows<'_>) -> JobStep {
        partial(&tally(current), stale).next(job, NOW, Level::MAX_SUPPORTED)
    }

    #[test]
    fn a_missing_shard_contributes_its_failures_and_no_successes() {
        let job = running_job();
        let proven = [(ExecutionReason::Queued, 490), (ExecutionReason::Verified, 10)];
        assert_eq!(
            step(&job, &proven, &[(ExecutionReason::Step, 5)]),
            JobStep::SetThresholdMet(Some(NOW))
        );
        assert_eq!(
            step(
                &job,
                &proven,
                &[(ExecutionReason::Error, 1), (ExecutionReason::Verified, 99)]
            ),
            JobStep::Nothing
        );
        let too_few = [(ExecutionReason::Queued, 490), (ExecutionReason::Verified, 6)];
        assert_eq!(
            step(&job, &too_few, &[(ExecutionReason::Verified, 4)]),
            JobStep::Extend(10)
        );
        // Level 1 cannot extend a wave.
        let step = partial(&tally(&too_few), &[]).next(&job, NOW, Level::JOBS);
        assert_eq!(step, JobStep::Nothing);
    }

    #[test]
    fn a_job_starts_but_does_not_end_without_a_shard() {
        let mut job = running_job();
        assert_eq!(step(&job, &[(ExecutionReason::Verified, 50)], &[]), JobStep::Nothing);
        job.stage = JobStage::Stopping(ExecutionReason::ByOperator);
        assert_eq!(step(&job, &[(ExecutionReason::ByOperator, 50)], &[]), JobStep::Nothing);
        (job.stage, job.opened, job.waves) = (JobStage::Addressing, 0, Vec::new());
        assert_eq!(step(&job, &[(ExecutionReason::Queued, 500)], &[]), JobStep::Open(10));
        job.addressed.clear();
        assert_eq!(step(&job, &[(ExecutionReason::Queued, 500)], &[]), JobStep::Nothing);
    }

    #[test]
    fn no_wave_opens_without_half_of_the_shards() {
        let current = tally(&[(ExecutionReason::Queued, 490), (ExecutionReason::Verified, 10)]);
        let counts = PartialCounts {
            missing: &[ShardId(1), ShardId(2)],
            shard_count: 3,
            ..partial(&current, &[])
        };
        assert_eq!(counts.next(&running_job(), NOW, Level::MAX_SUPPORTED), JobStep::Nothing);
    }

    #[test]
    fn failures_from_before_the_outage_count_for_the_threshold() {
        let job = running_job();
        let at = (TenantId::DEFAULT, JobId(1));
        let live: ActiveJobs = vec![(at, Arc::new(job.clone()))];
        let mut last = LastCounts::default();
        last.record(ShardId(0), &live, &[tally(&[(ExecutionReason::Verified, 900)])]);
        last.record(ShardId(1), &live, &[tally(&[(ExecutionReason::Error, 4)])]);
        let current = tally(&[(ExecutionReason::Error, 1), (ExecutionReason::Verified, 20)]);
        assert!(!partial(&current, &[]).exceeds_threshold(&job));
        let counts = PartialCounts {
            stale: last.of(at, &[ShardId(1)]),
            ..partial(&current, &[])
        };
        assert!(counts.exceeds_threshold(&job));
    }
}
