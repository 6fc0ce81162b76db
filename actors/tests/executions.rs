//! Tests of job executions and configurations on a single device.

#![allow(clippy::unwrap_used)]

mod common;
#[path = "executions/control.rs"]
mod control;

use std::sync::Arc;

use actors::device::jobs::{
    rollout_position, ActiveJob, ActiveJobSet, Configuration, ConfigurationSettings, JobAction, JobHalt,
    MaintenanceWindow, MethodCallResult, SuccessCriterion as JobProof, WindowTimeZone, POSITIONS_END,
};
use actors::device::*;
use actors::expr::{Expr, ExprDialect};
use actors::id::{GatewayId, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use common::lamp;

const JOB: JobId = JobId(7);
const HOUR_MS: u64 = 3_600_000;

struct JobFixture {
    state: DeviceState,
    policy: Policy,
    jobs: ActiveJobSet,
    now: Timestamp,
    ordinal: u64,
    /// The number of events that changed `desired`.
    desired_changes: usize,
}

fn order(action: JobAction) -> ActiveJob {
    ActiveJob {
        action,
        opened: POSITIONS_END,
        halt: None,
        until: Timestamp(24 * HOUR_MS),
        silence_secs: 3600,
        success: JobProof::Reported,
        window: None,
    }
}

fn desired(json: &str) -> JobAction {
    JobAction::Twin {
        tags: None,
        desired: Some(json.to_owned()),
    }
}

fn firmware(soak_secs: u32) -> JobAction {
    JobAction::Firmware {
        version: "2.4.1".into(),
        settings: r#"{"version":"2.4.1","url":"https://x/y","sha256":"ab"}"#.into(),
        soak_secs,
    }
}

impl JobFixture {
    fn new() -> Self {
        let mut fixture = Self {
            state: DeviceState::default(),
            policy: Policy {
                open_devices: true,
                ..Policy::default()
            },
            jobs: ActiveJobSet {
                level: Level::MAX_SUPPORTED,
                ..ActiveJobSet::default()
            },
            now: Timestamp(1_000),
            ordinal: 0,
            desired_changes: 0,
        };
        fixture.put();
        fixture
    }

    fn put(&mut self) {
        self.submit(Command::register()).unwrap();
    }

    fn submit(&mut self, command: Command) -> Result<CommandResponse, Refusal> {
        let before = self.state.clone();
        let events = decide(&lamp(), &before, &command, &self.policy, self.now)?;
        for event in &events {
            let is_desired =
                matches!(event, Event::TwinSectionChanged(change) if change.section == TwinSection::Desired);
            self.desired_changes += usize::from(is_desired);
            apply(&mut self.state, event, self.now).unwrap();
        }
        Ok(answer(&lamp().device, &before, &self.state, &command, &events))
    }

    fn publish_jobs(&mut self) {
        self.jobs.version += 1;
        self.policy.active_jobs = Arc::new(self.jobs.clone());
    }

    fn order(&mut self, order: ActiveJob) {
        self.jobs.jobs.insert((TenantId::DEFAULT, JOB), Arc::new(order));
        self.publish_jobs();
    }

    /// Assigns a job to the device, and starts it if nothing blocks it.
    fn job(&mut self, job: ActiveJob) -> CommandResponse {
        self.order(job);
        let position = rollout_position(JOB, &lamp());
        self.submit(Command::JobExecution(ExecutionRequest::Assign { job: JOB, position }))
            .unwrap();
        self.submit(start(JOB)).unwrap()
    }

    fn connect(&mut self) {
        let open = OpenSession {
            gateway: GatewayId { node: 1, boot: 1 },
            clean_start: true,
            expiry_secs: 0,
            keep_alive_secs: 0,
            protocol: 5,
            will: None,
            via: None,
            proof: actors::device::AuthProof::Nothing,
            connect_id: 0,
            model: None,
        };
        self.submit(Command::OpenSession(Box::new(open))).unwrap();
        self.ordinal = 0;
    }

    fn disconnect(&mut self) {
        let generation = self.state.last_generation;
        let cause = CloseCause::Abrupt;
        self.submit(Command::CloseSession { generation, cause }).unwrap();
    }

    fn report(&mut self, json: &str) {
        self.ordinal += 1;
        let fence = Fence {
            generation: self.state.last_generation,
            ordinal: self.ordinal,
        };
        let origin = WriteOrigin::Session { fence, delivery: None };
        self.write(origin, TwinSection::Reported, json).unwrap();
    }

    fn write(&mut self, origin: WriteOrigin, section: TwinSection, json: &str) -> Result<CommandResponse, Refusal> {
        self.submit(Command::UpdateTwin {
            origin,
            writes: vec![SectionWrite {
                section,
                mode: WriteMode::Merge,
                json: json.to_owned(),
            }],
            condition: None,
        })
    }

    /// Runs one round of the dispatcher.
    fn dispatch(&mut self) -> Vec<JobId> {
        match self.submit(start(JOB)).unwrap() {
            CommandResponse::Started(jobs) => jobs,
            other => panic!("{other:?}"),
        }
    }

    fn advance_and_dispatch(&mut self, ms: u64) {
        self.now = self.now.plus_millis(ms);
        self.dispatch();
    }

    /// Executes `command` and returns `state/reason` from its last execution event, which also covers executions that
    /// ended.
    fn execution_after(&mut self, command: Command) -> String {
        let events = decide(&lamp(), &self.state, &command, &self.policy, self.now).unwrap();
        for event in &events {
            apply(&mut self.state, event, self.now).unwrap();
        }
        let last = events.iter().rev().find_map(|event| match event {
            Event::JobExecutionChanged(share) => Some(format!("{}/{}", share.state().name(), share.reason.name())),
            _ => None,
        });
        last.unwrap_or_else(|| "unchanged".into())
    }

    fn execution_state(&self) -> String {
        match self.state.executions().get(JOB) {
            Some(share) => format!("{}/{}", share.state().name(), share.reason.name()),
            None => "ended".into(),
        }
    }

    fn desired(&self) -> &str {
        self.state
            .twin
            .section(TwinSection::Desired)
            .json
            .as_deref()
            .unwrap_or("{}")
    }
}

fn start(job: JobId) -> Command {
    Command::JobExecution(ExecutionRequest::Start { job })
}

fn report_command(fixture: &mut JobFixture, json: &str) -> Command {
    fixture.ordinal += 1;
    let fence = Fence {
        generation: fixture.state.last_generation,
        ordinal: fixture.ordinal,
    };
    Command::UpdateTwin {
        origin: WriteOrigin::Session { fence, delivery: None },
        writes: vec![SectionWrite {
            section: TwinSection::Reported,
            mode: WriteMode::Merge,
            json: json.to_owned(),
        }],
        condition: None,
    }
}

#[test]
fn a_patch_is_sent_once_and_done_when_the_device_reports_it() {
    let mut fixture = JobFixture::new();
    fixture.connect();
    fixture.job(order(desired(r#"{"interval":30}"#)));
    assert_eq!(
        (fixture.execution_state().as_str(), fixture.desired()),
        ("sent/unseen", r#"{"interval":30}"#)
    );
    for _ in 0..3 {
        fixture.dispatch();
        fixture.job(order(desired(r#"{"interval":30}"#)));
    }
    assert_eq!(fixture.desired_changes, 1);
    fixture.report(r#"{"interval":60}"#);
    assert_eq!(fixture.execution_state(), "sent/unseen");
    let command = report_command(&mut fixture, r#"{"interval":30}"#);
    assert_eq!(fixture.execution_after(command), "done/proved");
    assert!(fixture.state.executions().open.is_empty());
    fixture.job(order(desired(r#"{"interval":30}"#)));
    assert_eq!(
        (fixture.desired_changes, fixture.execution_state().as_str()),
        (1, "ended"),
        "the job is not assigned again"
    );
}

#[test]
fn job_can_complete_when_device_has_seen_the_patch() {
    let mut fixture = JobFixture::new();
    fixture.connect();
    let mut job = order(desired(r#"{"interval":30}"#));
    job.success = JobProof::Seen;
    fixture.job(job);
    let seen = |version| Command::JobExecution(ExecutionRequest::Delivered { version });
    assert_eq!(fixture.execution_after(seen(0)), "unchanged");
    assert_eq!(fixture.execution_after(seen(1)), "done/proved");
}

#[test]
fn already_applied_patch_is_not_sent() {
    let mut fixture = JobFixture::new();
    fixture.connect();
    fixture.report(r#"{"interval":30}"#);
    fixture
        .write(WriteOrigin::Operator, TwinSection::Desired, r#"{"interval":30}"#)
        .unwrap();
    fixture.order(order(desired(r#"{"interval":30}"#)));
    let take = Command::JobExecution(ExecutionRequest::Assign { job: JOB, position: 0 });
    assert_eq!(fixture.execution_after(take), "done/already");
    assert_eq!(fixture.desired_changes, 1);
}

#[test]
fn execution_waits_for_its_wave() {
    let mut fixture = JobFixture::new();
    let position = rollout_position(JOB, &lamp());
    let mut job = order(desired(r#"{"a":1}"#));
    job.opened = u64::from(position);
    fixture.job(job.clone());
    assert_eq!(
        (fixture.execution_state().as_str(), fixture.desired_changes),
        ("waiting/turn", 0)
    );
    job.opened += 1;
    job.halt = Some(JobHalt::Paused);
    fixture.order(job.clone());
    fixture.dispatch();
    assert_eq!(fixture.execution_state(), "waiting/turn");
    job.halt = None;
    fixture.order(job);
    fixture.dispatch();
    assert_eq!(
        (fixture.execution_state().as_str(), fixture.desired_changes),
        ("sent/offline", 1)
    );
}

#[test]
fn never_connected_is_missed_and_unresponsive_is_failed() {
    let mut offline = JobFixture::new();
    offline.job(order(desired(r#"{"a":1}"#)));
    offline.advance_and_dispatch(2 * HOUR_MS);
    assert_eq!(
        offline.execution_state(),
        "sent/offline",
        "the device has not received the job yet"
    );
    offline.now = Timestamp(25 * HOUR_MS);
    assert_eq!(
        offline.execution_after(Command::JobExecution(ExecutionRequest::Evaluate)),
        "missed/never-connected"
    );

    let mut silent = JobFixture::new();
    silent.connect();
    silent.job(order(desired(r#"{"a":1}"#)));
    silent.now = silent.now.plus_millis(HOUR_MS / 2);
    silent.disconnect();
    assert_eq!(silent.execution_state(), "sent/offline");
    silent.advance_and_dispatch(HOUR_MS / 2);
    assert_eq!(silent.execution_state(), "sent/offline");
    silent.now = silent.now.plus_millis(HOUR_MS);
    assert_eq!(
        silent.execution_after(Command::JobExecution(ExecutionRequest::Evaluate)),
        "failed/silent"
    );
}

#[test]
fn firmware_job_completes_after_reboot_and_soak() {
    let mut fixture = JobFixture::new();
    fixture.connect();
    fixture.report(r#"{"firmware":{"version":"2.4.0","state":"failed"}}"#);
    fixture.job(order(firmware(300)));
    assert_eq!(
        fixture.execution_state(),
        "sent/unseen",
        "an earlier failure does not count for this job"
    );
    assert!(fixture.desired().contains(r#""job":"j-7""#), "{}", fixture.desired());
    fixture.report(r#"{"firmware":{"version":"2.4.0","state":"downloading","progress":40}}"#);
    assert_eq!(fixture.state.executions().get(JOB).unwrap().detail, "downloading 40 %");
    // The device reports the new version before it has rebooted.
    fixture.report(r#"{"firmware":{"version":"2.4.1","state":"installing"}}"#);
    assert_eq!(fixture.execution_state(), "working/step");
    fixture.disconnect();
    fixture.now = fixture.now.plus_millis(60_000);
    fixture.connect();
    fixture.report(r#"{"firmware":{"version":"2.4.1","state":"done"}}"#);
    assert_eq!(fixture.execution_state(), "working/soak");
    fixture.advance_and_dispatch(100_000);
    assert_eq!(fixture.execution_state(), "working/soak");
    fixture.now = fixture.now.plus_millis(200_000);
    assert_eq!(
        fixture.execution_after(Command::JobExecution(ExecutionRequest::Evaluate)),
        "done/proved"
    );
}

#[test]
fn firmware_failure_rollback_and_brick_are_reported() {
    let started = || {
        let mut fixture = JobFixture::new();
        fixture.connect();
        fixture.job(order(firmware(0)));
        fixture.report(r#"{"firmware":{"version":"2.4.0","state":"installing"}}"#);
        fixture
    };
    let mut failed = started();
    let command = report_command(&mut failed, r#"{"firmware":{"state":"failed","error":"no space"}}"#);
    assert_eq!(failed.execution_after(command), "failed/error");

    let mut rolled_back = started();
    rolled_back.disconnect();
    rolled_back.connect();
    let command = report_command(&mut rolled_back, r#"{"firmware":{"version":"2.4.0","state":"idle"}}"#);
    assert_eq!(rolled_back.execution_after(command), "failed/rolled-back");

    let mut bricked = started();
    bricked.disconnect();
    bricked.now = bricked.now.plus_millis(HOUR_MS);
    assert_eq!(
        bricked.execution_after(Command::JobExecution(ExecutionRequest::Evaluate)),
        "failed/silent"
    );

    let mut healthy = started();
    healthy.disconnect();
    healthy.connect();
    let command = report_command(&mut healthy, r#"{"firmware":{"version":"2.4.1","state":"done"}}"#);
    assert_eq!(healthy.execution_after(command), "done/proved");
}

#[test]
fn method_is_called_once_and_only_when_connected() {
    let mut fixture = JobFixture::new();
    let call = JobAction::Method {
        name: "reboot".into(),
        payload: "null".into(),
        timeout_secs: 10,
    };
    assert_eq!(fixture.job(order(call)), CommandResponse::Started(vec![]));
    assert_eq!(fixture.execution_state(), "waiting/offline");
    fixture.connect();
    assert_eq!(
        fixture.execution_state(),
        "waiting/turn",
        "the execution waits for the dispatcher"
    );
    assert_eq!(fixture.dispatch(), [JOB]);
    assert_eq!(fixture.dispatch(), []);
    let returned = |returned| Command::JobExecution(ExecutionRequest::MethodReturned { job: JOB, returned });
    assert_eq!(
        fixture.execution_after(returned(MethodCallResult::NotDelivered("gone".into()))),
        "waiting/offline"
    );
    fixture.now = fixture.now.plus_millis(60_000);
    assert_eq!(fixture.dispatch(), [JOB]);
    assert_eq!(
        fixture.execution_after(returned(MethodCallResult::Status(200, "{}".into()))),
        "done/proved"
    );
    assert_eq!(
        fixture.execution_after(returned(MethodCallResult::Status(500, "{}".into()))),
        "unchanged"
    );
}

fn set_restore(fixture: &mut JobFixture, resumed_at: Option<Timestamp>) {
    let state = actors::restore::RestoreState {
        resumed_at,
        ..actors::restore::RestoreState::paused(Timestamp(1_000))
    };
    fixture.policy.rules = Arc::new(actors::rules::RuleSet::default().with_restore(state));
}

#[test]
fn a_restored_job_calls_no_method_and_does_not_expire_until_the_resume() {
    let mut fixture = JobFixture::new();
    let mut job = order(JobAction::Method {
        name: "reboot".into(),
        payload: "null".into(),
        timeout_secs: 10,
    });
    fixture.job(job.clone());
    set_restore(&mut fixture, None);
    fixture.connect();
    fixture.advance_and_dispatch(48 * HOUR_MS);
    assert_eq!(fixture.dispatch(), []);
    job.until = fixture.now.plus_millis(HOUR_MS);
    fixture.order(job);
    let now = fixture.now;
    set_restore(&mut fixture, Some(now));
    assert_eq!(fixture.dispatch(), [JOB]);
}

#[test]
fn outage_does_not_time_out_an_execution() {
    let mut fixture = JobFixture::new();
    fixture.connect();
    fixture.job(order(desired(r#"{"on":true}"#)));
    let before = fixture.execution_state();
    set_restore(&mut fixture, None);
    fixture.advance_and_dispatch(5 * HOUR_MS);
    let now = fixture.now;
    set_restore(&mut fixture, Some(now));
    fixture.advance_and_dispatch(HOUR_MS - 1);
    assert_eq!(fixture.execution_state(), before);
    fixture.now = fixture.now.plus_millis(1);
    assert_eq!(
        fixture.execution_after(Command::JobExecution(ExecutionRequest::Evaluate)),
        "failed/silent"
    );
}

#[test]
fn method_call_is_not_repeated_after_caller_crash() {
    let mut fixture = JobFixture::new();
    fixture.connect();
    let call = JobAction::Method {
        name: "reboot".into(),
        payload: "null".into(),
        timeout_secs: 10,
    };
    assert_eq!(fixture.job(order(call)), CommandResponse::Started(vec![JOB]));
    fixture.now = fixture.now.plus_millis(HOUR_MS);
    assert_eq!(
        fixture.execution_after(Command::JobExecution(ExecutionRequest::Evaluate)),
        "failed/silent"
    );
}

#[test]
fn a_message_is_done_when_it_is_acknowledged_or_says_that_it_cannot_be() {
    assert_eq!(detail_of_delivered_message(Qos::AtLeastOnce), "completed");
    assert!(detail_of_delivered_message(Qos::AtMostOnce).contains("does not acknowledge"));
}

fn detail_of_delivered_message(qos: Qos) -> String {
    let mut fixture = JobFixture::new();
    fixture.connect();
    fixture.ordinal += 1;
    let subscribe = Command::Subscribe {
        fence: Fence {
            generation: fixture.state.last_generation,
            ordinal: fixture.ordinal,
        },
        subscriptions: vec![SessionSubscription {
            filter: "devices/lamp/messages/+".into(),
            qos,
            identifier: 0,
        }],
    };
    fixture.submit(subscribe).unwrap();
    let message = CloudToDeviceMessage {
        id: "job".into(),
        body: b"hello".to_vec(),
        ..CloudToDeviceMessage::default()
    };
    let ttl_secs = None;
    fixture.job(order(JobAction::Message { message, ttl_secs }));
    assert_eq!(fixture.execution_state(), "sent/unseen");
    let queued = &fixture.state.messages().queue;
    assert_eq!((queued.len(), &*queued[0].id), (1, "j-7"));
    let settled = vec![Settlement {
        number: queued[0].number,
        accepted: true,
    }];
    let generation = fixture.state.last_generation;
    let settle = Command::SettleMessages { generation, settled };
    let events = decide(&lamp(), &fixture.state, &settle, &fixture.policy, fixture.now).unwrap();
    assert_eq!(fixture.execution_after(settle), "done/proved");
    let detail = events.iter().rev().find_map(|event| match event {
        Event::JobExecutionChanged(execution) => Some(execution.detail.to_string()),
        _ => None,
    });
    detail.unwrap()
}

#[test]
fn stopping_job_or_deleting_device_cancels_execution() {
    let mut fixture = JobFixture::new();
    let mut job = order(desired(r#"{"a":1}"#));
    job.opened = 0;
    fixture.job(job.clone());
    job.halt = Some(JobHalt::Stopped(ExecutionReason::ByThreshold));
    fixture.order(job.clone());
    assert_eq!(
        fixture.execution_after(Command::JobExecution(ExecutionRequest::Evaluate)),
        "cancelled/threshold"
    );

    let mut fixture = JobFixture::new();
    job.halt = None;
    fixture.job(job);
    let delete = Command::DeleteDevice {
        condition: Precondition::None,
    };
    assert_eq!(fixture.execution_after(delete), "cancelled/deleted");
    fixture.put();
    assert!(
        fixture.state.executions().has_job(JOB),
        "a new device with the same id is not part of the job"
    );
}

#[test]
fn delete_job_completes_before_device_is_deleted() {
    let mut fixture = JobFixture::new();
    fixture.job(order(JobAction::Delete));
    assert!(fixture.state.registration.is_none());
    assert!(fixture.state.executions().open.is_empty());
}

#[test]
fn job_windows_use_the_device_time_zone() {
    let mut fixture = JobFixture::new();
    fixture
        .write(WriteOrigin::Operator, TwinSection::Tags, r#"{"zone":"Asia/Tokyo"}"#)
        .unwrap();
    let mut job = order(desired(r#"{"a":1}"#));
    // 01:00 in Tokyo is 16:00 UTC.
    job.window =
        Some(MaintenanceWindow::parse("0 1 * * *", 3600, WindowTimeZone::parse("tags.zone").unwrap()).unwrap());
    fixture.job(job);
    assert_eq!(fixture.execution_state(), "waiting/window");
    assert_eq!(fixture.state.due().executions, Some(Timestamp(16 * HOUR_MS)));
    fixture.now = Timestamp(16 * HOUR_MS);
    fixture.dispatch();
    assert_eq!(fixture.execution_state(), "sent/offline");
}

#[test]
fn job_waits_while_device_is_busy() {
    let mut fixture = JobFixture::new();
    fixture.connect();
    fixture.report(r#"{"busy":true}"#);
    fixture.job(order(desired(r#"{"a":1}"#)));
    assert_eq!(
        (fixture.execution_state().as_str(), fixture.desired_changes),
        ("waiting/busy", 0)
    );
    fixture.report(r#"{"busy":false}"#);
    assert_eq!(fixture.execution_state(), "waiting/turn");
    fixture.dispatch();
    assert_eq!(fixture.execution_state(), "sent/unseen");
}

fn configuration(id: &str, priority: i32, condition: &str, desired: &str) -> Configuration {
    let condition = Expr::parse(condition, ExprDialect::Device).unwrap();
    Configuration {
        id: id.into(),
        priority,
        job: JobId(1),
        opened: POSITIONS_END,
        current: Some(ConfigurationSettings::read(Some(condition), desired).unwrap()),
        previous: None,
    }
}

fn configured() -> JobFixture {
    let mut fixture = JobFixture::new();
    let all = vec![
        configuration("fast", 10, "tags.site = 'north'", r#"{"interval":5}"#),
        configuration(
            "base",
            0,
            "status = 'enabled'",
            r#"{"interval":60,"log":{"level":"info"}}"#,
        ),
    ];
    fixture.jobs.configurations.insert(TenantId::DEFAULT, all);
    fixture.publish_jobs();
    fixture
}

#[test]
fn settings_follow_configuration_scope() {
    let mut fixture = configured();
    fixture
        .write(WriteOrigin::Operator, TwinSection::Tags, r#"{"site":"south"}"#)
        .unwrap();
    assert_eq!(fixture.desired(), r#"{"interval":60,"log":{"level":"info"}}"#);
    fixture
        .write(WriteOrigin::Operator, TwinSection::Tags, r#"{"site":"north"}"#)
        .unwrap();
    assert_eq!(fixture.desired(), r#"{"interval":5,"log":{"level":"info"}}"#);
    let held = &fixture.state.executions().held;
    assert_eq!(held[0].configuration, "fast");
    fixture
        .write(WriteOrigin::Operator, TwinSection::Tags, r#"{"site":null}"#)
        .unwrap();
    assert_eq!(fixture.desired(), r#"{"interval":60,"log":{"level":"info"}}"#);
    fixture.jobs.configurations.clear();
    fixture.publish_jobs();
    fixture.dispatch();
    assert_eq!(
        (fixture.desired(), fixture.state.executions().held.len()),
        (r#"{"log":{}}"#, 0)
    );
}

#[test]
fn managed_setting_is_rejected_unless_overridden() {
    let mut fixture = configured();
    fixture
        .write(WriteOrigin::Operator, TwinSection::Tags, r#"{"site":"south"}"#)
        .unwrap();
    let result = fixture.write(WriteOrigin::Operator, TwinSection::Desired, r#"{"interval":1}"#);
    assert_eq!(
        result,
        Err(Refusal::Managed {
            path: "interval".into(),
            configuration: "base".into()
        })
    );
    fixture
        .write(
            WriteOrigin::Operator,
            TwinSection::Desired,
            r#"{"other":1,"interval":60}"#,
        )
        .unwrap();
    fixture
        .write(WriteOrigin::Overriding, TwinSection::Desired, r#"{"interval":1}"#)
        .unwrap();
    assert!(fixture.desired().contains(r#""interval":1"#), "{}", fixture.desired());
    fixture
        .write(WriteOrigin::Operator, TwinSection::Tags, r#"{"any":1}"#)
        .unwrap();
    assert!(fixture.desired().contains(r#""interval":1"#), "the override stays");
    fixture
        .write(WriteOrigin::Overriding, TwinSection::Desired, r#"{"interval":null}"#)
        .unwrap();
    assert!(
        fixture.desired().contains(r#""interval":60"#),
        "the configuration applies again: {}",
        fixture.desired()
    );
}

#[test]
fn changed_configuration_waits_for_rollout() {
    let mut fixture = configured();
    let mut base = configuration("base", 0, "status = 'enabled'", r#"{"interval":90}"#);
    base.previous = Some(ConfigurationSettings::read(None, r#"{"interval":60}"#).unwrap());
    (base.job, base.opened) = (JOB, u64::from(rollout_position(JOB, &lamp())));
    fixture
        .jobs
        .configurations
        .insert(TenantId::DEFAULT, vec![base.clone()]);
    let mut job = order(JobAction::Configure);
    job.opened = base.opened;
    fixture.order(job.clone());
    fixture
        .write(WriteOrigin::Operator, TwinSection::Tags, r#"{"a":1}"#)
        .unwrap();
    assert_eq!(
        (fixture.desired(), fixture.execution_state().as_str()),
        (r#"{"interval":60}"#, "waiting/turn")
    );
    base.opened += 1;
    job.opened += 1;
    fixture.jobs.configurations.insert(TenantId::DEFAULT, vec![base]);
    fixture.order(job);
    fixture
        .write(WriteOrigin::Operator, TwinSection::Tags, r#"{"a":2}"#)
        .unwrap();
    assert_eq!(
        fixture.desired(),
        r#"{"interval":60}"#,
        "the rate limit also applies in an open wave"
    );
    assert_eq!(fixture.execution_after(start(JOB)), "done/proved");
    assert_eq!(fixture.desired(), r#"{"interval":90}"#);
}

#[test]
fn settings_survive_a_stale_catalog() {
    let mut fixture = configured();
    fixture.dispatch();
    let configured = fixture.desired().to_owned();
    fixture.jobs.configurations.clear();
    fixture.jobs.is_stale = true;
    fixture.publish_jobs();
    fixture.dispatch();
    assert_eq!(fixture.desired(), configured);
}

#[test]
fn jobs_wait_on_stale_catalog_or_disabled_tenant() {
    for is_disabled in [false, true] {
        let mut fixture = JobFixture::new();
        fixture.jobs.is_stale = !is_disabled;
        fixture.jobs.disabled.extend(is_disabled.then_some(TenantId::DEFAULT));
        fixture.job(order(desired(r#"{"interval":5}"#)));
        fixture.dispatch();
        assert_eq!(fixture.desired_changes, 0);
        fixture.jobs.is_stale = false;
        fixture.jobs.disabled.clear();
        fixture.publish_jobs();
        fixture.dispatch();
        assert_eq!(fixture.desired_changes, 1);
    }
}

#[test]
fn configurations_of_a_disabled_tenant_change_no_twin() {
    let mut fixture = configured();
    fixture.jobs.disabled.insert(TenantId::DEFAULT);
    fixture.publish_jobs();
    fixture.dispatch();
    assert_eq!(fixture.desired_changes, 0);
}

#[test]
fn a_device_gets_time_to_reconnect_after_its_tenant_is_enabled() {
    let mut fixture = JobFixture::new();
    fixture.connect();
    fixture.job(order(desired(r#"{"interval":5}"#)));
    fixture.now = fixture.now.plus_millis(2 * HOUR_MS);
    fixture.jobs.tenant_changed.insert(TenantId::DEFAULT, fixture.now);
    fixture.publish_jobs();
    fixture.dispatch();
    assert!(fixture.state.executions().get(JOB).is_some());
    fixture.now = fixture.now.plus_millis(actors::rules::RECONNECT_GRACE_MS + 1);
    fixture.dispatch();
    assert!(
        fixture.state.executions().get(JOB).is_none(),
        "the execution must time out"
    );
}
