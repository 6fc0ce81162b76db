//! Pure logic that decides a job's next step and status text from its execution counts.

use actors::device::jobs::{ExecutionState, POSITIONS_END};
use actors::device::ExecutionReason;
use actors::level::Level;
use actors::time::Timestamp;

use crate::catalog::jobs::{JobStage, JobTotals};
use crate::catalog::plan::PPM_SCALE;
use crate::catalog::JobRecord;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobStep {
    Nothing,
    /// Opens the next wave, so that this many devices in total may start.
    Open(u64),
    /// Extends the current wave to this many devices, because it has too few attempts.
    Extend(u64),
    SetThresholdMet(Option<Timestamp>),
    SetStage(JobStage),
}

/// Results that say nothing about the change, because the device never tried it.
const SKIPPED: [ExecutionReason; 6] = [
    ExecutionReason::AlreadyApplied,
    ExecutionReason::Disabled,
    ExecutionReason::Invalid,
    ExecutionReason::Managed,
    ExecutionReason::TooManyJobs,
    ExecutionReason::Deleted,
];

fn count(tally: &JobTotals, reasons: &[ExecutionReason]) -> u64 {
    reasons.iter().filter_map(|reason| tally.counts.0.get(reason)).sum()
}

/// Number of devices in the open waves, in any state.
fn opened(tally: &JobTotals) -> u64 {
    tally.counts.total() - count(tally, &[ExecutionReason::Queued]) + tally.queued
}

/// Devices of the open waves that have tried the change, or still have to.
fn candidates(tally: &JobTotals) -> u64 {
    opened(tally).saturating_sub(count(tally, &SKIPPED))
}

/// How many devices the current wave has to reach, if skipped devices leave it below its minimum.
fn extension(job: &JobRecord, tally: &JobTotals) -> Option<u64> {
    let wave = job.plan.waves.get(job.waves.len().checked_sub(1)?)?;
    let (opened, candidates) = (opened(tally), candidates(tally));
    let missing = wave.min.max(1).saturating_sub(candidates);
    // The wave grows by a third at most: quickly through an updated fleet, and not far beyond its minimum.
    let estimate = (missing.saturating_mul(opened) / (candidates + 1)).min(opened / 3);
    let is_short = missing > 0 && tally.queued == 0 && opened < tally.counts.total();
    is_short.then(|| opened.saturating_add(missing.max(estimate)))
}

fn fraction_of(of: u64, millionths: u32) -> u64 {
    let fraction_of = u128::from(of) * u128::from(millionths);
    u64::try_from(fraction_of.div_ceil(u128::from(PPM_SCALE))).unwrap_or(u64::MAX)
}

/// The cumulative number of devices, out of `all`, that may start in this wave.
pub fn reach(job: &JobRecord, wave: usize, all: u64) -> u64 {
    match job.plan.waves.get(wave) {
        Some(wave) if wave.share < PPM_SCALE => fraction_of(all, wave.share).max(wave.min).min(all),
        _ => all,
    }
}

fn is_last_wave(job: &JobRecord) -> bool {
    job.opened >= POSITIONS_END
}

/// Whether the open waves meet the success threshold.
fn meets_success_threshold(job: &JobRecord, tally: &JobTotals) -> bool {
    tally.queued == 0
        && count(tally, &[ExecutionReason::Verified]) >= fraction_of(candidates(tally), job.plan.next.done)
}

/// Whether more of the counted devices have failed than the job allows. The counts may be those of some shards only.
pub fn exceeds_threshold(job: &JobRecord, tally: &JobTotals) -> bool {
    let Some(stop) = &job.plan.stop else { return false };
    let failed = tally.counts.in_state(ExecutionState::Failed);
    // An order that waits for an offline device is no attempt yet.
    let attempts = [
        ExecutionReason::Undelivered,
        ExecutionReason::Delivered,
        ExecutionReason::Called,
        ExecutionReason::Step,
        ExecutionReason::Soak,
        ExecutionReason::Verified,
    ];
    let started = failed + count(tally, &attempts);
    failed >= stop.at_least.max(1)
        && u128::from(failed) * u128::from(PPM_SCALE) > u128::from(started) * u128::from(stop.bad)
}

pub fn next(job: &JobRecord, tally: &JobTotals, (shards, now): (u16, Timestamp), level: Level) -> JobStep {
    let counts = &tally.counts;
    if let JobStage::Stopping(reason) = job.stage {
        let is_over = job.is_addressed(shards) && counts.open() == 0;
        return if is_over {
            JobStep::SetStage(JobStage::Stopped(reason))
        } else {
            JobStep::Nothing
        };
    }
    let is_addressed = job.is_addressed(shards);
    if is_addressed && counts.open() == 0 {
        return JobStep::SetStage(JobStage::Ended);
    }
    if exceeds_threshold(job, tally) {
        return JobStep::SetStage(JobStage::Stopping(ExecutionReason::ByThreshold));
    }
    if is_addressed {
        wave_step(job, tally, now, level)
    } else {
        JobStep::Nothing
    }
}

/// Whether the current wave has its minimum of devices that try the change.
pub(super) fn has_minimum(job: &JobRecord, tally: &JobTotals) -> bool {
    let wave = job.waves.len().checked_sub(1).and_then(|at| job.plan.waves.get(at));
    wave.is_none_or(|wave| candidates(tally) >= wave.min.max(1))
}

/// The next step of the waves of a job that has open executions and is within its threshold.
pub(super) fn wave_step(job: &JobRecord, tally: &JobTotals, now: Timestamp, level: Level) -> JobStep {
    let is_early = job.plan.start.is_some_and(|start| now < start);
    if matches!(job.stage, JobStage::Paused | JobStage::PausedBySlo) || is_last_wave(job) || is_early {
        return JobStep::Nothing;
    }
    let all = tally.counts.total();
    if job.waves.is_empty() || job.proven_since == Some(JobRecord::ADVANCED) {
        return JobStep::Open(reach(job, job.waves.len(), all));
    }
    if let Some(reach) = extension(job, tally).filter(|_| level >= Level::JOB_CONTROL) {
        return JobStep::Extend(reach);
    }
    match (job.proven_since, meets_success_threshold(job, tally)) {
        (None, true) if job.plan.next.soak_secs > 0 => JobStep::SetThresholdMet(Some(now)),
        (None, true) => JobStep::Open(reach(job, job.waves.len(), all)),
        (Some(since), true) if now.0.saturating_sub(since.0) >= u64::from(job.plan.next.soak_secs) * 1000 => {
            JobStep::Open(reach(job, job.waves.len(), all))
        }
        (Some(_), false) => JobStep::SetThresholdMet(None),
        _ => JobStep::Nothing,
    }
}

/// The job's state name and a description of what it is waiting for.
pub fn status(job: &JobRecord, tally: &JobTotals, now: Timestamp) -> (&'static str, String) {
    let counts = &tally.counts;
    let stage = job.stage.as_str();
    let is_scheduled =
        |start: &Timestamp| now < *start && matches!(job.stage, JobStage::Addressing | JobStage::Running);
    if let Some(start) = job.plan.start.filter(is_scheduled) {
        return (stage, format!("it starts at {start}"));
    }
    let describe_waits = wait_reasons(job, tally);
    match job.stage {
        JobStage::Stopping(ExecutionReason::ByThreshold) | JobStage::Stopped(ExecutionReason::ByThreshold) => {
            let failed = counts.in_state(ExecutionState::Failed);
            (
                stage,
                format!("{failed} devices have failed, which exceeds the job's failure threshold"),
            )
        }
        JobStage::Stopping(_) | JobStage::Stopped(_) => (stage, "stopped by an operator".to_owned()),
        JobStage::Addressing => (stage, "assigning the job to its devices".to_owned()),
        JobStage::PausedBySlo => {
            let slo = job.slo().unwrap_or_default();
            (
                stage,
                format!("paused while the error budget of the SLO {slo} burns fast; it resumes automatically"),
            )
        }
        JobStage::Paused => (stage, "paused by an operator; resume the job to continue".to_owned()),
        JobStage::Ended => (stage, String::new()),
        JobStage::Running if is_last_wave(job) => (
            stage,
            format!("{} devices have not finished{describe_waits}", counts.open()),
        ),
        JobStage::Running => {
            let (wave, waves) = (job.waves.len(), job.plan.waves.len());
            if extension(job, tally).is_some() && candidates(tally) == 0 {
                return (
                    stage,
                    format!("wave {wave} of {waves}: no device has needed the change so far"),
                );
            }
            let (done, started) = (count(tally, &[ExecutionReason::Verified]), candidates(tally));
            let required = fraction_of(started, job.plan.next.done);
            let in_progress =
                tally.queued + counts.in_state(ExecutionState::Sent) + counts.in_state(ExecutionState::Working);
            let blocked = count(
                tally,
                &[
                    ExecutionReason::Window,
                    ExecutionReason::Busy,
                    ExecutionReason::NotConnected,
                ],
            );
            let progress =
                format!("wave {wave} of {waves}: {done} of {started} done, {required} needed for the next wave");
            if meets_success_threshold(job, tally) {
                (stage, format!("{progress} after {} s", job.plan.next.soak_secs))
            } else if done + in_progress + blocked < required {
                let state = if in_progress == 0 { "held" } else { stage };
                (
                    state,
                    format!("{progress}, but too many failed or rejected the change; advance or stop the job"),
                )
            } else {
                (
                    if in_progress == 0 { "held" } else { stage },
                    format!("{progress}{describe_waits}"),
                )
            }
        }
    }
}

/// The reasons that devices in the open waves are waiting, each preceded by a semicolon.
fn wait_reasons(job: &JobRecord, tally: &JobTotals) -> String {
    let limited = job
        .rate()
        .map(|rate| (tally.queued, format!("queued by the rate limit of {rate}")));
    let reasons = [
        (
            count(tally, &[ExecutionReason::Window]),
            "outside the maintenance window",
        ),
        (
            count(tally, &[ExecutionReason::NotConnected, ExecutionReason::Offline]),
            "offline",
        ),
        (count(tally, &[ExecutionReason::Busy]), "busy"),
        (count(tally, &[ExecutionReason::Soak]), "soaking"),
    ];
    let reasons = reasons.into_iter().map(|(count, reason)| (count, reason.to_owned()));
    let reasons = reasons.chain(limited).filter(|(count, _)| *count > 0);
    let reasons: Vec<String> = reasons.map(|(count, reason)| format!("; {count} {reason}")).collect();
    reasons.concat()
}

#[cfg(test)]
pub(super) mod tests;
