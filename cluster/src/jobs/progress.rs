//! What comes next for a job, given what its shares have come to. Pure.

use actors::device::jobs::{ShareState, EVERYBODY};
use actors::device::Why;
use actors::level::Level;
use actors::time::Timestamp;

use crate::catalog::jobs::{Stage, Tally};
use crate::catalog::plan::WHOLE;
use crate::catalog::Job;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Nothing,
    /// Opens the next wave, so that this many of all devices may have begun.
    Open(u64),
    /// The same within the current wave, which has too few attempts.
    Extend(u64),
    Proven(Option<Timestamp>),
    Turn(Stage),
}

/// Results that say nothing about the change, because the device never tried it.
const SKIPPED: [Why; 6] = [
    Why::Already,
    Why::Disabled,
    Why::Invalid,
    Why::Managed,
    Why::Crowded,
    Why::Deleted,
];

fn count(tally: &Tally, whys: &[Why]) -> u64 {
    whys.iter().filter_map(|why| tally.counts.0.get(why)).sum()
}

/// Devices that may have begun, whatever has become of them since.
fn opened(tally: &Tally) -> u64 {
    tally.counts.all() - count(tally, &[Why::Turn]) + tally.queued
}

/// Devices of the open waves that have tried the change, or still have to.
fn candidates(tally: &Tally) -> u64 {
    opened(tally).saturating_sub(count(tally, &SKIPPED))
}

/// How many devices the current wave has to reach, if skipped devices leave it below its minimum.
fn extension(job: &Job, tally: &Tally) -> Option<u64> {
    let wave = job.plan.waves.get(job.waves.len().checked_sub(1)?)?;
    let (opened, candidates) = (opened(tally), candidates(tally));
    let missing = wave.min.max(1).saturating_sub(candidates);
    // The wave grows by a third at most: quickly through an updated fleet, and not far beyond its minimum.
    let estimate = (missing.saturating_mul(opened) / (candidates + 1)).min(opened / 3);
    let is_short = missing > 0 && tally.queued == 0 && opened < tally.counts.all();
    is_short.then(|| opened.saturating_add(missing.max(estimate)))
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
    tally.queued == 0 && count(tally, &[Why::Proved]) >= part(candidates(tally), job.plan.next.done)
}

/// Whether more of the counted devices have failed than the job allows. The counts may be those of some shards only.
pub fn exceeds_threshold(job: &Job, tally: &Tally) -> bool {
    let Some(stop) = &job.plan.stop else { return false };
    let bad = tally.counts.of(ShareState::Failed);
    // An order that waits for an offline device is no attempt yet.
    let attempts = [Why::Unseen, Why::Seen, Why::Called, Why::Step, Why::Soak, Why::Proved];
    let begun = bad + count(tally, &attempts);
    bad >= stop.at_least.max(1) && u128::from(bad) * u128::from(WHOLE) > u128::from(begun) * u128::from(stop.bad)
}

pub fn next(job: &Job, tally: &Tally, (shards, now): (u16, Timestamp), level: Level) -> Step {
    let counts = &tally.counts;
    if let Stage::Stopping(why) = job.stage {
        let is_over = job.is_addressed(shards) && counts.open() == 0;
        return if is_over {
            Step::Turn(Stage::Stopped(why))
        } else {
            Step::Nothing
        };
    }
    let is_addressed = job.is_addressed(shards);
    if is_addressed && counts.open() == 0 {
        return Step::Turn(Stage::Ended);
    }
    if exceeds_threshold(job, tally) {
        return Step::Turn(Stage::Stopping(Why::ByThreshold));
    }
    match is_addressed {
        true => wave_step(job, tally, now, level),
        false => Step::Nothing,
    }
}

/// Whether the current wave has its minimum of devices that try the change.
pub(super) fn has_minimum(job: &Job, tally: &Tally) -> bool {
    let wave = job.waves.len().checked_sub(1).and_then(|at| job.plan.waves.get(at));
    wave.is_none_or(|wave| candidates(tally) >= wave.min.max(1))
}

/// The next step of the waves of a job that has open executions and is within its threshold.
pub(super) fn wave_step(job: &Job, tally: &Tally, now: Timestamp, level: Level) -> Step {
    let is_early = job.plan.start.is_some_and(|start| now < start);
    if job.stage == Stage::Paused || is_last(job) || is_early {
        return Step::Nothing;
    }
    let all = tally.counts.all();
    if job.waves.is_empty() || job.proven_since == Some(Job::ADVANCED) {
        return Step::Open(reach(job, job.waves.len(), all));
    }
    if let Some(reach) = extension(job, tally).filter(|_| level >= Level::JOB_CONTROL) {
        return Step::Extend(reach);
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
pub fn told(job: &Job, tally: &Tally, now: Timestamp) -> (&'static str, String) {
    let counts = &tally.counts;
    let stage = job.stage.told();
    let is_scheduled = |start: &Timestamp| now < *start && matches!(job.stage, Stage::Addressing | Stage::Running);
    if let Some(start) = job.plan.start.filter(is_scheduled) {
        return (stage, format!("it starts at {start}"));
    }
    let waits = waits(job, tally);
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
        Stage::Running if is_last(job) => (stage, format!("{} devices have not ended{waits}", counts.open())),
        Stage::Running => {
            let (wave, waves) = (job.waves.len(), job.plan.waves.len());
            if extension(job, tally).is_some() && candidates(tally) == 0 {
                return (
                    stage,
                    format!("wave {wave} of {waves}: no device has needed the change so far"),
                );
            }
            let (done, begun) = (count(tally, &[Why::Proved]), candidates(tally));
            let wanted = part(begun, job.plan.next.done);
            let under_way = tally.queued + counts.of(ShareState::Sent) + counts.of(ShareState::Working);
            let blocked = count(tally, &[Why::Window, Why::Busy, Why::Unreached]);
            let progress = format!("wave {wave} of {waves}: {done} of {begun} done, {wanted} open the next");
            if is_proven(job, tally) {
                (stage, format!("{progress} after {} s", job.plan.next.soak_secs))
            } else if done + under_way + blocked < wanted {
                let state = if under_way == 0 { "held" } else { stage };
                (
                    state,
                    format!("{progress}, but too many have failed or refused; advance or stop the job"),
                )
            } else {
                (
                    if under_way == 0 { "held" } else { stage },
                    format!("{progress}{waits}"),
                )
            }
        }
    }
}

/// What the devices of the open waves wait for, each reason after a semicolon.
fn waits(job: &Job, tally: &Tally) -> String {
    let limited = job
        .rate()
        .map(|rate| (tally.queued, format!("queued by the rate limit of {rate}")));
    let reasons = [
        (count(tally, &[Why::Window]), "outside the maintenance window"),
        (count(tally, &[Why::Unreached, Why::Offline]), "offline"),
        (count(tally, &[Why::Busy]), "busy"),
        (count(tally, &[Why::Soak]), "in the soak"),
    ];
    let reasons = reasons.into_iter().map(|(count, reason)| (count, reason.to_owned()));
    let reasons = reasons.chain(limited).filter(|(count, _)| *count > 0);
    let reasons: Vec<String> = reasons.map(|(count, reason)| format!("; {count} {reason}")).collect();
    reasons.concat()
}

#[cfg(test)]
pub(super) mod tests;
