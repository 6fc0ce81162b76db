//! Tests that waves open and jobs stop or finish according to their execution counts.

use std::collections::BTreeMap;

use actors::device::jobs::{ExecutionCounts, JobAction};

use super::*;
use crate::catalog::plan::{FailureThreshold, JobPlan, JobTarget, Rate, Wave, WaveAdvancePolicy};
use crate::catalog::{JobChange, JobRegistry};

pub const NOW: Timestamp = Timestamp(1_000_000);

fn wave(percent: u32, min: u64) -> Wave {
    Wave {
        share: percent * (PPM_SCALE / 100),
        min,
        rate: None,
    }
}

fn job() -> JobRecord {
    JobRecord {
        name: "firmware".into(),
        by: String::new(),
        created: NOW,
        plan: JobPlan {
            target: JobTarget::Where(String::new()),
            work: JobAction::Delete,
            until: Timestamp(u64::MAX),
            silence_secs: 60,
            done_when: None,
            waves: vec![wave(1, 10), wave(10, 0), wave(100, 0)],
            next: WaveAdvancePolicy {
                done: 950_000,
                soak_secs: 60,
            },
            stop: Some(FailureThreshold {
                bad: 30_000,
                at_least: 5,
            }),
            window: None,
            start: None,
        },
        request_json: String::new(),
        stage: JobStage::Addressing,
        addressed: [actors::id::ShardId(0)].into(),
        unknown: 0,
        opened: 0,
        waves: Vec::new(),
        proven_since: None,
        ended: None,
    }
}

/// A job whose first wave is open.
pub fn running_job() -> JobRecord {
    JobRecord {
        stage: JobStage::Running,
        opened: 1,
        waves: vec![NOW],
        ..job()
    }
}

pub fn tally(counts: &[(ExecutionReason, u64)]) -> JobTotals {
    JobTotals {
        counts: ExecutionCounts(BTreeMap::from_iter(counts.iter().copied())),
        queued: 0,
    }
}

fn step(job: &JobRecord, counts: &[(ExecutionReason, u64)]) -> JobStep {
    next(job, &tally(counts), (1, NOW), Level::MAX_SUPPORTED)
}

#[test]
fn waves_open_in_sequence() {
    let mut job = job();
    assert_eq!(step(&job, &[(ExecutionReason::Queued, 500)]), JobStep::Open(10));
    (job.stage, job.opened, job.waves) = (JobStage::Running, 1, vec![NOW]);
    assert_eq!(
        step(
            &job,
            &[
                (ExecutionReason::Queued, 490),
                (ExecutionReason::Verified, 9),
                (ExecutionReason::Undelivered, 1)
            ]
        ),
        JobStep::Nothing
    );
    assert_eq!(
        step(&job, &[(ExecutionReason::Queued, 490), (ExecutionReason::Verified, 10)]),
        JobStep::SetThresholdMet(Some(NOW))
    );
    job.proven_since = Some(Timestamp(NOW.0 - 60_000));
    assert_eq!(
        step(&job, &[(ExecutionReason::Queued, 490), (ExecutionReason::Verified, 10)]),
        JobStep::Open(50)
    );
    // A successful execution regresses, as after a rollback.
    assert_eq!(
        step(
            &job,
            &[
                (ExecutionReason::Queued, 490),
                (ExecutionReason::Verified, 8),
                (ExecutionReason::Undelivered, 2)
            ]
        ),
        JobStep::SetThresholdMet(None)
    );
    job.proven_since = Some(JobRecord::ADVANCED);
    assert_eq!(
        step(
            &job,
            &[
                (ExecutionReason::Queued, 490),
                (ExecutionReason::TimedOut, 4),
                (ExecutionReason::Undelivered, 6)
            ]
        ),
        JobStep::Open(50)
    );
}

#[test]
fn wave_with_queued_executions_does_not_advance() {
    let job = running_job();
    let mut tally = tally(&[(ExecutionReason::Queued, 491), (ExecutionReason::Verified, 9)]);
    tally.queued = 1;
    assert_eq!(next(&job, &tally, (1, NOW), Level::MAX_SUPPORTED), JobStep::Nothing);
}

#[test]
fn failure_threshold_stops_job() {
    let mut job = running_job();
    assert_eq!(
        step(
            &job,
            &[
                (ExecutionReason::Queued, 400),
                (ExecutionReason::TimedOut, 4),
                (ExecutionReason::Undelivered, 6)
            ]
        ),
        JobStep::Nothing
    );
    let bad = [
        (ExecutionReason::Queued, 400),
        (ExecutionReason::TimedOut, 3),
        (ExecutionReason::RolledBack, 2),
        (ExecutionReason::Verified, 50),
    ];
    assert_eq!(
        step(&job, &bad),
        JobStep::SetStage(JobStage::Stopping(ExecutionReason::ByThreshold))
    );
    job.stage = JobStage::Stopping(ExecutionReason::ByThreshold);
    assert_eq!(step(&job, &bad), JobStep::Nothing);
    let ended = [
        (ExecutionReason::ByThreshold, 400),
        (ExecutionReason::TimedOut, 5),
        (ExecutionReason::Verified, 50),
    ];
    assert_eq!(
        step(&job, &ended),
        JobStep::SetStage(JobStage::Stopped(ExecutionReason::ByThreshold))
    );
    job.stage = JobStage::Running;
    assert_eq!(
        step(&job, &[(ExecutionReason::Verified, 50)]),
        JobStep::SetStage(JobStage::Ended)
    );
    assert_eq!(
        step(&job, &[]),
        JobStep::SetStage(JobStage::Ended),
        "a job without devices"
    );
}

#[test]
fn job_does_not_finish_before_all_shards_are_assigned() {
    let mut job = job();
    job.addressed.clear();
    assert_eq!(step(&job, &[(ExecutionReason::Verified, 50)]), JobStep::Nothing);
    let stop = JobStep::SetStage(JobStage::Stopping(ExecutionReason::ByThreshold));
    assert_eq!(
        step(&job, &[(ExecutionReason::Error, 50)]),
        stop,
        "the threshold applies anyway"
    );
    job.stage = JobStage::Stopping(ExecutionReason::ByOperator);
    assert_eq!(step(&job, &[(ExecutionReason::ByOperator, 50)]), JobStep::Nothing);
}

#[test]
fn stalled_wave_is_reported_as_held() {
    let job = running_job();
    let (state, description) = status(
        &job,
        &tally(&[
            (ExecutionReason::Queued, 490),
            (ExecutionReason::Verified, 8),
            (ExecutionReason::Error, 2),
        ]),
        NOW,
    );
    assert_eq!(state, "held");
    assert!(
        description.contains("8 of 10 done") && description.contains("advance"),
        "{description}"
    );
}

#[test]
fn status_lists_wait_reasons() {
    let mut job = running_job();
    let (state, description) = status(
        &job,
        &tally(&[
            (ExecutionReason::Queued, 490),
            (ExecutionReason::Window, 7),
            (ExecutionReason::NotConnected, 3),
        ]),
        NOW,
    );
    assert_eq!(state, "held");
    assert!(
        description.ends_with("; 7 outside the maintenance window; 3 offline"),
        "{description}"
    );
    job.plan.waves[0].rate = Rate::from_per_hour(10);
    let mut queued = tally(&[(ExecutionReason::Queued, 500)]);
    queued.queued = 10;
    assert!(status(&job, &queued, NOW)
        .1
        .ends_with("10 queued by the rate limit of 10/h"));
    job.plan.start = Some(NOW.plus_millis(1));
    assert!(status(&job, &queued, NOW).1.starts_with("it starts at"));
}

#[test]
fn skipped_devices_extend_the_wave() {
    let mut job = running_job();
    let skipped = [
        (ExecutionReason::Queued, 490),
        (ExecutionReason::AlreadyApplied, 9),
        (ExecutionReason::Disabled, 1),
    ];
    assert_eq!(step(&job, &skipped), JobStep::Extend(20));
    let one_short = [
        (ExecutionReason::Queued, 490),
        (ExecutionReason::AlreadyApplied, 1),
        (ExecutionReason::Verified, 9),
    ];
    assert_eq!(step(&job, &one_short), JobStep::Extend(11));
    let unproven = [
        (ExecutionReason::Queued, 100),
        (ExecutionReason::AlreadyApplied, 390),
        (ExecutionReason::Verified, 5),
        (ExecutionReason::Step, 5),
    ];
    assert_eq!(step(&job, &unproven), JobStep::Nothing);
    let proven = [
        (ExecutionReason::Queued, 100),
        (ExecutionReason::AlreadyApplied, 390),
        (ExecutionReason::Verified, 10),
    ];
    assert_eq!(step(&job, &proven), JobStep::SetThresholdMet(Some(NOW)));
    // Nodes of level 1 cannot read an extension.
    assert_eq!(
        next(&job, &tally(&skipped), (1, NOW), Level::JOBS),
        JobStep::SetThresholdMet(Some(NOW))
    );
    job.plan.waves[0].min = 0;
    assert_eq!(
        step(
            &job,
            &[(ExecutionReason::Queued, 200), (ExecutionReason::AlreadyApplied, 300)]
        ),
        JobStep::Extend(400)
    );
}

#[test]
fn only_attempts_count_for_the_threshold() {
    let job = running_job();
    for (others, stops) in [
        (ExecutionReason::AlreadyApplied, true),
        (ExecutionReason::Offline, true),
        (ExecutionReason::Step, false),
        (ExecutionReason::Verified, false),
    ] {
        let counts = tally(&[
            (others, 900),
            (ExecutionReason::Error, 9),
            (ExecutionReason::Undelivered, 1),
        ]);
        assert_eq!(exceeds_threshold(&job, &counts), stops, "{others:?}");
    }
}

const AT: crate::catalog::jobs::JobKey = (actors::id::TenantId::DEFAULT, actors::device::JobId(1));

fn catalog_with(job: JobRecord) -> JobRegistry {
    let mut jobs = JobRegistry::default();
    let create = JobChange::Create {
        at: AT,
        job: Box::new(job),
        devices: Vec::new(),
        configuration: None,
    };
    assert!(jobs.apply(&create).is_some());
    jobs
}

/// The driver decides on counts that it read before the operator's `job advance`, and commits after it.
#[test]
fn a_late_step_of_the_driver_does_not_undo_an_advance() {
    let proven = |since| JobChange::SetThresholdMet { at: AT, since };
    let extend = JobChange::Extend { at: AT, opened: 2 };
    for late in [proven(Some(NOW)), proven(None), extend] {
        let mut jobs = catalog_with(running_job());
        assert!(!jobs.undoes_advance(&late));
        assert!(jobs.apply(&proven(Some(JobRecord::ADVANCED))).is_some());
        if !jobs.undoes_advance(&late) {
            assert!(jobs.apply(&late).is_some());
        }
        let job = jobs.job(AT).unwrap();
        assert_eq!(
            step(job, &[(ExecutionReason::Queued, 490), (ExecutionReason::Step, 10)]),
            JobStep::Open(50),
            "{late:?}"
        );
    }
}

#[test]
fn a_download_link_is_revoked_when_its_job_stops() {
    let mut job = running_job();
    job.plan.work = JobAction::Firmware {
        version: "2".into(),
        settings: r#"{"url":"/artifacts/ab?sig=first"}"#.into(),
        soak_secs: 0,
    };
    let mut jobs = catalog_with(job);
    for (to, revoked_by) in [
        (JobStage::Paused, None),
        (JobStage::Stopping(ExecutionReason::ByThreshold), Some(AT.1)),
    ] {
        assert!(jobs.apply(&JobChange::SetStage { at: AT, to, now: NOW }).is_some());
        assert_eq!(jobs.link_revoked_by(AT.0, "first"), revoked_by);
        assert_eq!(jobs.link_revoked_by(AT.0, "second"), None);
    }
}
