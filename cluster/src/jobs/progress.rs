//! What comes next for a job, given what its shares have come to. Pure.

use actors::device::jobs::{ShareState, EVERYBODY};
use actors::device::Why;
use actors::time::Timestamp;

use crate::catalog::jobs::{Stage, Tally};
use crate::catalog::plan::WHOLE;
use crate::catalog::Job;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Nothing,
    /// Opens the next wave, so that this many of all devices may have begun.
    Open(u64),
    Proven(Option<Timestamp>),
    Turn(Stage),
}

/// Devices that may have begun, whatever has become of them since.
fn opened(tally: &Tally) -> u64 {
    let waiting = tally.counts.0.get(&Why::Turn).copied().unwrap_or_default();
    tally.counts.all() - waiting + tally.queued
}

fn part(of: u64, millionths: u32) -> u64 {
    let part = u128::from(of) * u128::from(millionths);
    u64::try_from(part.div_ceil(u128::from(WHOLE))).unwrap_or(u64::MAX)
}

/// How many devices of `all` the wave lets begin, those before it included.
pub fn reach(job: &Job, wave: usize, all: u64) -> u64 {
    match job.plan.waves.get(wave) {
        Some(wave) if wave.share < WHOLE => part(all, wave.share).max(wave.min).min(all),
        _ => all,
    }
}

fn is_last(job: &Job) -> bool {
    job.opened >= EVERYBODY
}

/// Enough of those that have begun are done.
fn is_proven(job: &Job, tally: &Tally) -> bool {
    tally.queued == 0 && tally.counts.of(ShareState::Done) >= part(opened(tally), job.plan.next.done)
}

/// Whether more of the counted devices have failed than the job allows. The counts may be those of some shards only.
pub fn exceeds_threshold(job: &Job, tally: &Tally) -> bool {
    let Some(stop) = &job.plan.stop else { return false };
    let bad = tally.counts.of(ShareState::Failed);
    let begun = [
        ShareState::Sent,
        ShareState::Working,
        ShareState::Done,
        ShareState::Failed,
    ];
    let begun: u64 = begun.into_iter().map(|state| tally.counts.of(state)).sum();
    bad >= stop.at_least.max(1) && u128::from(bad) * u128::from(WHOLE) > u128::from(begun) * u128::from(stop.bad)
}

pub fn next(job: &Job, tally: &Tally, (shards, now): (u16, Timestamp)) -> Step {
    let counts = &tally.counts;
    if let Stage::Stopping(why) = job.stage {
        let is_over = job.is_addressed(shards) && counts.open() == 0;
        return if is_over {
            Step::Turn(Stage::Stopped(why))
        } else {
            Step::Nothing
        };
    }
    if !job.is_addressed(shards) {
        return Step::Nothing;
    }
    if counts.open() == 0 {
        return Step::Turn(Stage::Ended);
    }
    if exceeds_threshold(job, tally) {
        return Step::Turn(Stage::Stopping(Why::ByThreshold));
    }
    let is_early = job.plan.start.is_some_and(|start| now < start);
    if job.stage == Stage::Paused || is_last(job) || is_early {
        return Step::Nothing;
    }
    let all = counts.all();
    if job.waves.is_empty() || job.proven_since == Some(Job::ADVANCED) {
        return Step::Open(reach(job, job.waves.len(), all));
    }
    match (job.proven_since, is_proven(job, tally)) {
        (None, true) if job.plan.next.soak_secs > 0 => Step::Proven(Some(now)),
        (None, true) => Step::Open(reach(job, job.waves.len(), all)),
        (Some(since), true) if now.0.saturating_sub(since.0) >= u64::from(job.plan.next.soak_secs) * 1000 => {
            Step::Open(reach(job, job.waves.len(), all))
        }
        (Some(_), false) => Step::Proven(None),
        _ => Step::Nothing,
    }
}

/// The job's state in a word, and what it waits for.
pub fn told(job: &Job, tally: &Tally) -> (&'static str, String) {
    let counts = &tally.counts;
    let stage = job.stage.told();
    match job.stage {
        Stage::Stopping(Why::ByThreshold) | Stage::Stopped(Why::ByThreshold) => {
            let bad = counts.of(ShareState::Failed);
            (
                stage,
                format!("{bad} devices have failed, which is more than the job allows"),
            )
        }
        Stage::Stopping(_) | Stage::Stopped(_) => (stage, "a person has stopped it".to_owned()),
        Stage::Addressing => (stage, "its devices are being told of it".to_owned()),
        Stage::Paused => (stage, "a person has paused it; resume lets it go on".to_owned()),
        Stage::Ended => (stage, String::new()),
        Stage::Running if is_last(job) => (stage, format!("{} devices have not ended", counts.open())),
        Stage::Running => {
            let (wave, waves) = (job.waves.len(), job.plan.waves.len());
            let (done, begun) = (counts.of(ShareState::Done), opened(tally));
            let wanted = part(begun, job.plan.next.done);
            let under_way = tally.queued + counts.of(ShareState::Sent) + counts.of(ShareState::Working);
            let progress = format!("wave {wave} of {waves}: {done} of {begun} done, {wanted} open the next");
            match (is_proven(job, tally), under_way) {
                (true, _) => (stage, format!("{progress} after {} s", job.plan.next.soak_secs)),
                (false, 0) => ("held", format!("{progress}, and nobody is at work; advance or stop it")),
                (false, _) => (stage, progress),
            }
        }
    }
}

#[cfg(test)]
mod tests;
