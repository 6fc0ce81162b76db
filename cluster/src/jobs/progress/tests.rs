//! Waves that open, jobs that stop and end, as counts of shares call for it.

use std::collections::BTreeMap;

use actors::device::jobs::{Counts, Work};

use super::*;
use crate::catalog::plan::{Next, Plan, Rate, Stop, Target, Wave};
use crate::catalog::{JobChange, Jobs};

pub const NOW: Timestamp = Timestamp(1_000_000);

fn wave(percent: u32, min: u64) -> Wave {
    Wave {
        share: percent * (WHOLE / 100),
        min,
        rate: None,
    }
}

fn job() -> Job {
    Job {
        name: "firmware".into(),
        by: String::new(),
        created: NOW,
        plan: Plan {
            target: Target::Where(String::new()),
            work: Work::Delete,
            until: Timestamp(u64::MAX),
            silence_secs: 60,
            done_when: None,
            waves: vec![wave(1, 10), wave(10, 0), wave(100, 0)],
            next: Next {
                done: 950_000,
                soak_secs: 60,
            },
            stop: Some(Stop {
                bad: 30_000,
                at_least: 5,
            }),
            window: None,
            start: None,
        },
        told: String::new(),
        stage: Stage::Addressing,
        addressed: [actors::id::ShardId(0)].into(),
        unknown: 0,
        opened: 0,
        waves: Vec::new(),
        proven_since: None,
        ended: None,
    }
}

/// Its first wave is open.
pub fn running_job() -> Job {
    Job {
        stage: Stage::Running,
        opened: 1,
        waves: vec![NOW],
        ..job()
    }
}

pub fn tally(counts: &[(Why, u64)]) -> Tally {
    Tally {
        counts: Counts(BTreeMap::from_iter(counts.iter().copied())),
        queued: 0,
    }
}

fn step(job: &Job, counts: &[(Why, u64)]) -> Step {
    next(job, &tally(counts), (1, NOW), Level::SPOKEN)
}

#[test]
fn waves_open_one_after_the_other() {
    let mut job = job();
    assert_eq!(step(&job, &[(Why::Turn, 500)]), Step::Open(10));
    (job.stage, job.opened, job.waves) = (Stage::Running, 1, vec![NOW]);
    assert_eq!(
        step(&job, &[(Why::Turn, 490), (Why::Proved, 9), (Why::Unseen, 1)]),
        Step::Nothing
    );
    assert_eq!(
        step(&job, &[(Why::Turn, 490), (Why::Proved, 10)]),
        Step::Proven(Some(NOW))
    );
    job.proven_since = Some(Timestamp(NOW.0 - 60_000));
    assert_eq!(step(&job, &[(Why::Turn, 490), (Why::Proved, 10)]), Step::Open(50));
    // One that was done and is not any more, as after a rollback.
    assert_eq!(
        step(&job, &[(Why::Turn, 490), (Why::Proved, 8), (Why::Unseen, 2)]),
        Step::Proven(None)
    );
    job.proven_since = Some(Job::ADVANCED);
    assert_eq!(
        step(&job, &[(Why::Turn, 490), (Why::Silent, 4), (Why::Unseen, 6)]),
        Step::Open(50)
    );
}

#[test]
fn a_wave_whose_shares_have_not_all_begun_is_not_proven() {
    let job = running_job();
    let mut tally = tally(&[(Why::Turn, 491), (Why::Proved, 9)]);
    tally.queued = 1;
    assert_eq!(next(&job, &tally, (1, NOW), Level::SPOKEN), Step::Nothing);
}

#[test]
fn too_many_failures_stop_it_and_it_ends_once_all_shares_have() {
    let mut job = running_job();
    assert_eq!(
        step(&job, &[(Why::Turn, 400), (Why::Silent, 4), (Why::Unseen, 6)]),
        Step::Nothing
    );
    let bad = [
        (Why::Turn, 400),
        (Why::Silent, 3),
        (Why::RolledBack, 2),
        (Why::Proved, 50),
    ];
    assert_eq!(step(&job, &bad), Step::Turn(Stage::Stopping(Why::ByThreshold)));
    job.stage = Stage::Stopping(Why::ByThreshold);
    assert_eq!(step(&job, &bad), Step::Nothing);
    let ended = [(Why::ByThreshold, 400), (Why::Silent, 5), (Why::Proved, 50)];
    assert_eq!(step(&job, &ended), Step::Turn(Stage::Stopped(Why::ByThreshold)));
    job.stage = Stage::Running;
    assert_eq!(step(&job, &[(Why::Proved, 50)]), Step::Turn(Stage::Ended));
    assert_eq!(step(&job, &[]), Step::Turn(Stage::Ended), "a job for nobody");
}

#[test]
fn nothing_ends_before_every_shard_was_told() {
    let mut job = job();
    job.addressed.clear();
    assert_eq!(step(&job, &[(Why::Proved, 50)]), Step::Nothing);
    let stop = Step::Turn(Stage::Stopping(Why::ByThreshold));
    assert_eq!(step(&job, &[(Why::Error, 50)]), stop, "the threshold applies anyway");
    job.stage = Stage::Stopping(Why::ByPerson);
    assert_eq!(step(&job, &[(Why::ByPerson, 50)]), Step::Nothing);
}

#[test]
fn a_wave_that_nobody_works_on_is_held() {
    let job = running_job();
    let (state, why) = told(
        &job,
        &tally(&[(Why::Turn, 490), (Why::Proved, 8), (Why::Error, 2)]),
        NOW,
    );
    assert_eq!(state, "held");
    assert!(why.contains("8 of 10 done") && why.contains("advance"), "{why}");
}

#[test]
fn a_job_says_what_it_waits_for() {
    let mut job = running_job();
    let (state, why) = told(
        &job,
        &tally(&[(Why::Turn, 490), (Why::Window, 7), (Why::Unreached, 3)]),
        NOW,
    );
    assert_eq!(state, "held");
    assert!(why.ends_with("; 7 outside the maintenance window; 3 offline"), "{why}");
    job.plan.waves[0].rate = Rate::from_per_hour(10);
    let mut queued = tally(&[(Why::Turn, 500)]);
    queued.queued = 10;
    assert!(told(&job, &queued, NOW)
        .1
        .ends_with("10 queued by the rate limit of 10/h"));
    job.plan.start = Some(NOW.plus_millis(1));
    assert!(told(&job, &queued, NOW).1.starts_with("it starts at"));
}

#[test]
fn skipped_devices_prove_no_wave_and_are_replaced() {
    let mut job = running_job();
    let skipped = [(Why::Turn, 490), (Why::Already, 9), (Why::Disabled, 1)];
    assert_eq!(step(&job, &skipped), Step::Extend(20));
    let one_short = [(Why::Turn, 490), (Why::Already, 1), (Why::Proved, 9)];
    assert_eq!(step(&job, &one_short), Step::Extend(11));
    let unproven = [(Why::Turn, 100), (Why::Already, 390), (Why::Proved, 5), (Why::Step, 5)];
    assert_eq!(step(&job, &unproven), Step::Nothing);
    let proven = [(Why::Turn, 100), (Why::Already, 390), (Why::Proved, 10)];
    assert_eq!(step(&job, &proven), Step::Proven(Some(NOW)));
    // Nodes of level 1 cannot read an extension.
    assert_eq!(
        next(&job, &tally(&skipped), (1, NOW), Level::JOBS),
        Step::Proven(Some(NOW))
    );
    job.plan.waves[0].min = 0;
    assert_eq!(step(&job, &[(Why::Turn, 200), (Why::Already, 300)]), Step::Extend(400));
}

#[test]
fn only_attempts_count_for_the_threshold() {
    let job = running_job();
    for (others, stops) in [
        (Why::Already, true),
        (Why::Offline, true),
        (Why::Step, false),
        (Why::Proved, false),
    ] {
        let counts = tally(&[(others, 900), (Why::Error, 9), (Why::Unseen, 1)]);
        assert_eq!(exceeds_threshold(&job, &counts), stops, "{others:?}");
    }
}

const AT: crate::catalog::jobs::JobKey = (actors::id::TenantId::DEFAULT, actors::device::JobId(1));

fn catalog_with(job: Job) -> Jobs {
    let mut jobs = Jobs::default();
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
    let proven = |since| JobChange::Proven { at: AT, since };
    let extend = JobChange::Extend { at: AT, opened: 2 };
    for late in [proven(Some(NOW)), proven(None), extend] {
        let mut jobs = catalog_with(running_job());
        assert!(!jobs.undoes_advance(&late));
        assert!(jobs.apply(&proven(Some(Job::ADVANCED))).is_some());
        if !jobs.undoes_advance(&late) {
            assert!(jobs.apply(&late).is_some());
        }
        let job = jobs.job(AT).unwrap();
        assert_eq!(
            step(job, &[(Why::Turn, 490), (Why::Step, 10)]),
            Step::Open(50),
            "{late:?}"
        );
    }
}

#[test]
fn a_download_link_is_revoked_when_its_job_stops() {
    let mut job = running_job();
    job.plan.work = Work::Firmware {
        version: "2".into(),
        settings: r#"{"url":"/artifacts/ab?sig=first"}"#.into(),
        soak_secs: 0,
    };
    let mut jobs = catalog_with(job);
    for (to, revoked_by) in [(Stage::Paused, None), (Stage::Stopping(Why::ByThreshold), Some(AT.1))] {
        assert!(jobs.apply(&JobChange::Steer { at: AT, to, now: NOW }).is_some());
        assert_eq!(jobs.link_revoked_by(AT.0, "first"), revoked_by);
        assert_eq!(jobs.link_revoked_by(AT.0, "second"), None);
    }
}
