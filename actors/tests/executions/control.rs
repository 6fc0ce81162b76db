//! Tests of how job executions start, when an order is withdrawn, and which firmware reports count.

use super::*;

const OTHER: JobId = JobId(8);
const OLD: &str = r#"{"firmware":{"version":"2.4.0","state":"idle"}}"#;
const NEW: &str = r#"{"firmware":{"version":"2.4.1","state":"idle"}}"#;
const INSTALLING: &str = r#"{"firmware":{"state":"installing"}}"#;
const WITHDRAWN: &str = r#"{"firmware":{}}"#;
const TEND: Command = Command::JobExecution(ExecutionRequest::Evaluate);

impl JobFixture {
    fn change_order(&mut self, job: JobId, change: impl FnOnce(&mut ActiveJob)) {
        let order = self.jobs.jobs.get_mut(&(TenantId::DEFAULT, job)).unwrap();
        change(Arc::make_mut(order));
        self.publish_jobs();
    }

    fn stop(&mut self, job: JobId) {
        self.change_order(job, |order| {
            order.halt = Some(JobHalt::Stopped(ExecutionReason::ByOperator))
        });
        self.submit(TEND).unwrap();
    }

    fn assign(&mut self, job: JobId, order: ActiveJob) {
        self.jobs.jobs.insert((TenantId::DEFAULT, job), Arc::new(order));
        self.publish_jobs();
        self.submit(Command::JobExecution(ExecutionRequest::Assign { job, position: 0 }))
            .unwrap();
    }

    fn set_desired(&mut self, json: &str) {
        self.write(WriteOrigin::Operator, TwinSection::Desired, json).unwrap();
    }

    fn has_order(&self) -> bool {
        !["{}", WITHDRAWN].contains(&self.desired()) || !self.state.messages().queue.is_empty()
    }

    fn result_of(&mut self, report: &str) -> String {
        let command = report_command(self, report);
        self.execution_after(command)
    }

    fn reconnect(&mut self) {
        self.disconnect();
        self.connect();
    }
}

fn orders() -> [ActiveJob; 3] {
    let message = JobAction::Message {
        message: CloudToDeviceMessage::default(),
        ttl_secs: None,
    };
    [firmware(0), desired(r#"{"a":1}"#), message].map(order)
}

fn first_hour() -> Option<MaintenanceWindow> {
    Some(MaintenanceWindow::parse("0 1 * * *", 3600, WindowTimeZone::parse("UTC").unwrap()).unwrap())
}

/// A device that has installed the firmware, rebooted and reported the new version.
fn soaking(soak_secs: u32) -> JobFixture {
    let mut fixture = JobFixture::new();
    fixture.connect();
    fixture.job(order(firmware(soak_secs)));
    fixture.report(INSTALLING);
    fixture.reconnect();
    assert_eq!(fixture.result_of(NEW), "working/soak");
    fixture
}

#[test]
fn only_the_dispatcher_starts_an_execution() {
    for order in orders() {
        let mut fixture = JobFixture::new();
        fixture.assign(JOB, order);
        fixture.connect();
        fixture.report(r#"{"uptime":1}"#);
        fixture.submit(TEND).unwrap();
        fixture.submit(start(OTHER)).unwrap();
        assert_eq!(
            (fixture.execution_state().as_str(), fixture.has_order()),
            ("waiting/turn", false)
        );
        assert_eq!(fixture.dispatch(), [JOB]);
        assert!(fixture.has_order());
    }
}

#[test]
fn an_offline_device_does_not_get_an_order_that_is_no_longer_valid() {
    let changes: [fn(&mut ActiveJob); 4] = [
        |order| order.halt = Some(JobHalt::Stopped(ExecutionReason::ByThreshold)),
        |order| order.halt = Some(JobHalt::Paused),
        |order| order.until = Timestamp(2_000),
        |order| order.window = first_hour(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        for order in orders() {
            let (mut fixture, work) = (JobFixture::new(), order.action.clone());
            fixture.job(order);
            assert!(fixture.has_order());
            fixture.change_order(JOB, change);
            fixture.now = Timestamp(3_000);
            // The device connects before the dispatcher reaches it.
            fixture.connect();
            assert!(!fixture.has_order(), "{number}, {work:?}: {}", fixture.desired());
            assert!(fixture.state.executions().undo.is_empty());
        }
    }
}

#[test]
fn an_order_is_withdrawn_when_the_window_closes_and_issued_in_the_next() {
    let mut fixture = JobFixture::new();
    fixture.now = Timestamp(HOUR_MS);
    fixture.job(ActiveJob {
        window: first_hour(),
        until: Timestamp(72 * HOUR_MS),
        ..order(firmware(0))
    });
    assert_eq!(fixture.state.due().executions, Some(Timestamp(2 * HOUR_MS)));
    fixture.advance_and_dispatch(HOUR_MS);
    assert_eq!(
        (fixture.execution_state().as_str(), fixture.desired()),
        ("waiting/window", WITHDRAWN)
    );
    fixture.now = Timestamp(25 * HOUR_MS);
    assert_eq!(
        fixture.execution_after(TEND),
        "waiting/turn",
        "the rate limit applies again"
    );
    fixture.dispatch();
    fixture.connect();
    fixture.report(r#"{"firmware":{"state":"downloading"}}"#);
    fixture.now = fixture.now.plus_millis(HOUR_MS - 1);
    fixture.disconnect();
    fixture.advance_and_dispatch(2);
    assert_eq!(
        (fixture.execution_state().as_str(), fixture.has_order()),
        ("working/step", true)
    );
}

#[test]
fn a_rollback_restores_only_what_the_job_wrote() {
    let mut fixture = JobFixture::new();
    fixture.set_desired(r#"{"fan":5,"gone":{"x":1},"interval":30,"later":0,"same":0}"#);
    fixture.job(order(desired(
        r#"{"fan":{"a":1,"b":2},"gone":null,"interval":60,"later":1,"new":1,"same":1}"#,
    )));
    fixture.set_desired(r#"{"later":2,"same":1}"#);
    fixture.stop(JOB);
    assert_eq!(
        fixture.desired(),
        r#"{"fan":5,"gone":{"x":1},"interval":30,"later":2,"same":1}"#
    );
}

#[test]
fn two_stopped_jobs_leave_the_original_value_in_either_order() {
    for (first, second, between) in [(JOB, OTHER, r#"{"a":2}"#), (OTHER, JOB, r#"{"a":1}"#)] {
        let mut fixture = JobFixture::new();
        fixture.set_desired(r#"{"a":0}"#);
        fixture.job(order(desired(r#"{"a":1}"#)));
        fixture.assign(OTHER, order(desired(r#"{"a":2}"#)));
        fixture.submit(start(OTHER)).unwrap();
        fixture.stop(first);
        assert_eq!(fixture.desired(), between);
        fixture.stop(second);
        assert_eq!(fixture.desired(), r#"{"a":0}"#);
    }
}

#[test]
fn a_patch_stays_once_the_device_has_read_it_and_at_level_1() {
    let mut fixture = JobFixture::new();
    fixture.job(order(desired(r#"{"a":1}"#)));
    fixture.connect();
    fixture
        .submit(Command::JobExecution(ExecutionRequest::Delivered { version: 1 }))
        .unwrap();
    fixture.disconnect();
    fixture.stop(JOB);
    assert_eq!(fixture.desired(), r#"{"a":1}"#);

    let mut fixture = JobFixture::new();
    fixture.jobs.level = Level::JOBS;
    fixture.job(order(desired(r#"{"a":1}"#)));
    assert!(fixture.has_order() && fixture.state.executions().undo.is_empty());
}

#[test]
fn stopped_configuration_rollout_reaches_no_more_devices() {
    let mut fixture = JobFixture::new();
    let mut rollout = configuration("base", 0, "status = 'enabled'", r#"{"interval":90}"#);
    rollout.previous = Some(ConfigurationSettings::read(None, r#"{"interval":60}"#).unwrap());
    rollout.job = JOB;
    fixture.jobs.configurations.insert(TenantId::DEFAULT, vec![rollout]);
    fixture.assign(JOB, order(JobAction::Configure));
    fixture.stop(JOB);
    fixture.jobs.jobs.clear();
    fixture.publish_jobs();
    fixture.connect();
    assert_eq!(
        (fixture.execution_state().as_str(), fixture.desired()),
        ("ended", r#"{"interval":60}"#)
    );
}

#[test]
fn periodic_reports_do_not_restart_the_soak() {
    let mut fixture = soaking(300);
    for _ in 0..2 {
        fixture.now = fixture.now.plus_millis(100_000);
        assert_eq!(fixture.result_of(NEW), "unchanged");
    }
    fixture.now = fixture.now.plus_millis(100_000);
    assert_eq!(fixture.execution_after(TEND), "done/proved");
}

#[test]
fn a_sleeping_device_gets_its_result_when_it_wakes_after_the_soak() {
    for (report, result) in [(NEW, "done/proved"), (OLD, "failed/rolled-back")] {
        let mut fixture = soaking(7_200);
        fixture.disconnect();
        fixture.advance_and_dispatch(2 * HOUR_MS + HOUR_MS / 2);
        fixture.connect();
        assert_eq!(
            fixture.execution_state(),
            "working/soak",
            "the device has not reported its version yet"
        );
        assert_eq!(fixture.result_of(report), result);
        assert_eq!(fixture.has_order(), report == NEW, "a failed update leaves no order");
    }
    let mut quiet = soaking(60);
    quiet.disconnect();
    quiet.advance_and_dispatch(120_000);
    quiet.connect();
    let (generation, cause) = (quiet.state.last_generation, CloseCause::Abrupt);
    assert_eq!(
        quiet.execution_after(Command::CloseSession { generation, cause }),
        "done/proved"
    );
}

#[test]
fn timeout_deadline_and_stop_end_a_soak() {
    let mut silent = soaking(60);
    silent.disconnect();
    silent.now = silent.now.plus_millis(60_000 + HOUR_MS);
    assert_eq!(silent.execution_after(TEND), "failed/silent");

    let mut late = soaking(30 * 3_600);
    late.now = late.state.due().executions.unwrap();
    assert_eq!(
        (late.now, late.execution_after(TEND).as_str()),
        (Timestamp(24 * HOUR_MS), "missed/turn")
    );

    let mut stopped = soaking(60);
    stopped.stop(JOB);
    assert_eq!(stopped.execution_state(), "ended");
}

#[test]
fn only_the_result_of_this_update_counts() {
    let failure = r#""state":"failed","error":"no space""#;
    for (members, result) in [
        (r#""progress":10"#.to_owned(), "working/step"),
        (format!(r#""version":"2.4.0",{failure}"#), "unchanged"),
        (
            r#""job":"j-6","state":"failed","error":"other""#.to_owned(),
            "unchanged",
        ),
        (r#""version":"2.4.0","state":"idle""#.to_owned(), "unchanged"),
        (failure.to_owned(), "failed/error"),
        (format!(r#""version":"2.4.0","job":"j-7",{failure}"#), "failed/error"),
        (
            r#""version":"2.4.0","state":"failed","error":"other""#.to_owned(),
            "failed/error",
        ),
    ] {
        let mut fixture = JobFixture::new();
        fixture.connect();
        fixture.report(&format!(r#"{{"firmware":{{"version":"2.4.0",{failure}}}}}"#));
        fixture.job(order(firmware(0)));
        assert_eq!(
            fixture.result_of(&format!(r#"{{"firmware":{{{members}}}}}"#)),
            result,
            "{members}"
        );
    }
}

#[test]
fn a_rollback_needs_a_restart_after_the_installation() {
    let mut fixture = JobFixture::new();
    fixture.connect();
    fixture.job(order(firmware(0)));
    fixture.reconnect();
    fixture.report(INSTALLING);
    let version = r#"{"firmware":{"version":"2.4.0"}}"#;
    assert_eq!(fixture.result_of(version), "unchanged");
    fixture.reconnect();
    assert_eq!(fixture.result_of(version), "failed/rolled-back");
}

/// A device that is installing 2.4.1 when that job is stopped, and a second job for its former version.
fn downgrade_during_installation() -> JobFixture {
    let mut fixture = JobFixture::new();
    fixture.connect();
    fixture.report(OLD);
    fixture.assign(OTHER, order(firmware(0)));
    fixture.submit(start(OTHER)).unwrap();
    fixture.report(INSTALLING);
    fixture.stop(OTHER);
    fixture.job(order(JobAction::Firmware {
        version: "2.4.0".into(),
        settings: r#"{"version":"2.4.0"}"#.into(),
        soak_secs: 0,
    }));
    assert_eq!(fixture.execution_state(), "waiting/busy");
    fixture
}

#[test]
fn a_downgrade_waits_for_the_installation_of_a_withdrawn_update() {
    let mut installed = downgrade_during_installation();
    installed.reconnect();
    assert_eq!(installed.result_of(NEW), "waiting/turn");
    assert_eq!(installed.dispatch(), [JOB]);
    assert!(installed.desired().contains("2.4.0"), "{}", installed.desired());

    let mut rolled_back = downgrade_during_installation();
    rolled_back.reconnect();
    assert_eq!(rolled_back.result_of(OLD), "done/already");

    let mut stale = downgrade_during_installation();
    stale.now = stale.now.plus_millis(HOUR_MS);
    assert_eq!(stale.execution_after(TEND), "done/already");
}

#[test]
fn a_device_that_follows_a_later_write_has_not_failed() {
    for (later, result) in [(r#"{"a":2}"#, "cancelled/person"), (r#"{"b":2}"#, "failed/silent")] {
        // After the silence timeout, and after the job's deadline.
        for hours in [2, 25] {
            let mut fixture = JobFixture::new();
            fixture.connect();
            fixture.job(order(desired(r#"{"a":1}"#)));
            fixture.set_desired(later);
            fixture.report(later);
            fixture.now = fixture.now.plus_millis(hours * HOUR_MS);
            assert_eq!(fixture.execution_after(TEND), result, "{later} after {hours} h");
        }
    }
}

#[test]
fn an_expired_message_distinguishes_a_device_that_never_connected() {
    for (has_connected, result) in [(false, "missed/never-connected"), (true, "missed/offline")] {
        let mut fixture = JobFixture::new();
        if has_connected {
            fixture.connect();
            fixture.disconnect();
        }
        fixture.job(order(JobAction::Message {
            message: CloudToDeviceMessage::default(),
            ttl_secs: Some(60),
        }));
        fixture.now = fixture.now.plus_millis(HOUR_MS);
        assert_eq!(fixture.execution_after(Command::MaintainMessages), result);
    }
}

/// Commit 85a7ab0b stored a rebooting device as `Offline`, and stored a soak with the session that received the order.
#[test]
fn executions_stored_at_level_1_continue() {
    for reason in [ExecutionReason::Offline, ExecutionReason::Soak] {
        let mut fixture = JobFixture::new();
        fixture.connect();
        fixture.job(order(firmware(60)));
        fixture.reconnect();
        let stored = JobExecution {
            reason,
            is_installing: true,
            ..fixture.state.executions().get(JOB).unwrap().clone()
        };
        apply(
            &mut fixture.state,
            &Event::JobExecutionChanged(Box::new(stored)),
            fixture.now,
        )
        .unwrap();
        fixture.change_order(JOB, |order| order.window = first_hour());
        fixture.dispatch();
        if reason == ExecutionReason::Offline {
            fixture.report(NEW);
        }
        fixture.now = fixture.now.plus_millis(60_000);
        assert_eq!(fixture.execution_after(TEND), "done/proved", "{reason:?}");
    }
}
