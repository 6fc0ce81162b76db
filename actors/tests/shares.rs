//! Stories of jobs and standing configurations, as one device lives them.

#![allow(clippy::unwrap_used)]

mod common;
#[path = "shares/control.rs"]
mod control;

use std::sync::Arc;

use actors::device::jobs::{
    place_of, Configuration, Halt, Order, Proof as JobProof, Returned, Settings, Standing, Window, Work, Zone,
    EVERYBODY,
};
use actors::device::*;
use actors::expr::{Expr, Words};
use actors::id::{Gateway, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use common::lamp;

const JOB: JobId = JobId(7);
const HOUR_MS: u64 = 3_600_000;

struct Story {
    state: DeviceState,
    policy: Policy,
    standing: Standing,
    now: Timestamp,
    ordinal: u64,
    /// Every event that changed `desired`.
    desired_changes: usize,
}

fn order(work: Work) -> Order {
    Order {
        work,
        opened: EVERYBODY,
        halt: None,
        until: Timestamp(24 * HOUR_MS),
        silence_secs: 3600,
        proof: JobProof::Reported,
        window: None,
    }
}

fn desired(json: &str) -> Work {
    Work::Twin {
        tags: None,
        desired: Some(json.to_owned()),
    }
}

fn firmware(soak_secs: u32) -> Work {
    Work::Firmware {
        version: "2.4.1".into(),
        settings: r#"{"version":"2.4.1","url":"https://x/y","sha256":"ab"}"#.into(),
        soak_secs,
    }
}

impl Story {
    fn new() -> Self {
        let mut story = Self {
            state: DeviceState::default(),
            policy: Policy {
                open_devices: true,
                ..Policy::default()
            },
            standing: Standing {
                level: Level::SPOKEN,
                ..Standing::default()
            },
            now: Timestamp(1_000),
            ordinal: 0,
            desired_changes: 0,
        };
        story.put();
        story
    }

    fn put(&mut self) {
        let put = Command::PutDevice {
            status: Status::Enabled,
            condition: Precondition::None,
            gateway: None,
            credentials: None,
        };
        self.ask(put).unwrap();
    }

    fn ask(&mut self, command: Command) -> Result<Answer, Refusal> {
        let before = self.state.clone();
        let events = decide(&lamp(), &before, &command, &self.policy, self.now)?;
        for event in &events {
            let is_desired = matches!(event, Event::TwinSectionChanged(change) if change.section == Section::Desired);
            self.desired_changes += usize::from(is_desired);
            apply(&mut self.state, event, self.now).unwrap();
        }
        Ok(answer(&lamp().device, &before, &self.state, &command, &events))
    }

    fn stand(&mut self) {
        self.standing.version += 1;
        self.policy.standing = Arc::new(self.standing.clone());
    }

    fn order(&mut self, order: Order) {
        self.standing.orders.insert((TenantId::DEFAULT, JOB), Arc::new(order));
        self.stand();
    }

    /// A job that is assigned to the device, and started if nothing blocks it.
    fn job(&mut self, job: Order) -> Answer {
        self.order(job);
        let place = place_of(JOB, &lamp());
        self.ask(Command::Share(ShareAsk::Take { job: JOB, place })).unwrap();
        self.ask(start(JOB)).unwrap()
    }

    fn connect(&mut self) {
        let open = OpenSession {
            gateway: Gateway { node: 1, boot: 1 },
            clean_start: true,
            expiry_secs: 0,
            keep_alive_secs: 0,
            protocol: 5,
            will: None,
            via: None,
            proof: actors::device::Proof::Nothing,
            connect_id: 0,
            model: None,
        };
        self.ask(Command::OpenSession(Box::new(open))).unwrap();
        self.ordinal = 0;
    }

    fn disconnect(&mut self) {
        let generation = self.state.last_generation;
        let cause = CloseCause::Abrupt;
        self.ask(Command::CloseSession { generation, cause }).unwrap();
    }

    fn report(&mut self, json: &str) {
        self.ordinal += 1;
        let fence = Fence {
            generation: self.state.last_generation,
            ordinal: self.ordinal,
        };
        let origin = Origin::Session { fence, delivery: None };
        self.write(origin, Section::Reported, json).unwrap();
    }

    fn write(&mut self, origin: Origin, section: Section, json: &str) -> Result<Answer, Refusal> {
        self.ask(Command::UpdateTwin {
            origin,
            writes: vec![SectionWrite {
                section,
                mode: WriteMode::Merge,
                json: json.to_owned(),
            }],
            condition: None,
        })
    }

    /// One round of the dispatcher.
    fn tend(&mut self) -> Vec<JobId> {
        match self.ask(start(JOB)).unwrap() {
            Answer::Started(jobs) => jobs,
            other => panic!("{other:?}"),
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now = self.now.plus_millis(ms);
        self.tend();
    }

    /// `state/why`; the end of it is in the last event.
    fn share(&mut self, command: Command) -> String {
        let events = decide(&lamp(), &self.state, &command, &self.policy, self.now).unwrap();
        for event in &events {
            apply(&mut self.state, event, self.now).unwrap();
        }
        let last = events.iter().rev().find_map(|event| match event {
            Event::ShareChanged(share) => Some(format!("{}/{}", share.state().name(), share.why.name())),
            _ => None,
        });
        last.unwrap_or_else(|| "unchanged".into())
    }

    fn is(&self) -> String {
        match self.state.shares().of(JOB) {
            Some(share) => format!("{}/{}", share.state().name(), share.why.name()),
            None => "ended".into(),
        }
    }

    fn desired(&self) -> &str {
        self.state
            .twin
            .section(Section::Desired)
            .json
            .as_deref()
            .unwrap_or("{}")
    }
}

fn start(job: JobId) -> Command {
    Command::Share(ShareAsk::Start { job })
}

fn reports(story: &mut Story, json: &str) -> Command {
    story.ordinal += 1;
    let fence = Fence {
        generation: story.state.last_generation,
        ordinal: story.ordinal,
    };
    Command::UpdateTwin {
        origin: Origin::Session { fence, delivery: None },
        writes: vec![SectionWrite {
            section: Section::Reported,
            mode: WriteMode::Merge,
            json: json.to_owned(),
        }],
        condition: None,
    }
}

#[test]
fn a_patch_is_sent_once_and_done_when_the_device_reports_it() {
    let mut story = Story::new();
    story.connect();
    story.job(order(desired(r#"{"interval":30}"#)));
    assert_eq!(
        (story.is().as_str(), story.desired()),
        ("sent/unseen", r#"{"interval":30}"#)
    );
    for _ in 0..3 {
        story.tend();
        story.job(order(desired(r#"{"interval":30}"#)));
    }
    assert_eq!(story.desired_changes, 1);
    story.report(r#"{"interval":60}"#);
    assert_eq!(story.is(), "sent/unseen");
    let command = reports(&mut story, r#"{"interval":30}"#);
    assert_eq!(story.share(command), "done/proved");
    assert!(story.state.shares().open.is_empty());
    story.job(order(desired(r#"{"interval":30}"#)));
    assert_eq!(
        (story.desired_changes, story.is().as_str()),
        (1, "ended"),
        "it is not taken again"
    );
}

#[test]
fn a_job_may_be_content_when_the_device_has_seen_it() {
    let mut story = Story::new();
    story.connect();
    let mut job = order(desired(r#"{"interval":30}"#));
    job.proof = JobProof::Seen;
    story.job(job);
    let seen = |version| Command::Share(ShareAsk::Seen { version });
    assert_eq!(story.share(seen(0)), "unchanged");
    assert_eq!(story.share(seen(1)), "done/proved");
}

#[test]
fn what_is_so_already_is_told_to_nobody() {
    let mut story = Story::new();
    story.connect();
    story.report(r#"{"interval":30}"#);
    story
        .write(Origin::Operator, Section::Desired, r#"{"interval":30}"#)
        .unwrap();
    story.order(order(desired(r#"{"interval":30}"#)));
    let take = Command::Share(ShareAsk::Take { job: JOB, place: 0 });
    assert_eq!(story.share(take), "done/already");
    assert_eq!(story.desired_changes, 1);
}

#[test]
fn a_share_waits_for_its_wave() {
    let mut story = Story::new();
    let place = place_of(JOB, &lamp());
    let mut job = order(desired(r#"{"a":1}"#));
    job.opened = u64::from(place);
    story.job(job.clone());
    assert_eq!((story.is().as_str(), story.desired_changes), ("waiting/turn", 0));
    job.opened += 1;
    job.halt = Some(Halt::Paused);
    story.order(job.clone());
    story.tend();
    assert_eq!(story.is(), "waiting/turn");
    job.halt = None;
    story.order(job);
    story.tend();
    assert_eq!((story.is().as_str(), story.desired_changes), ("sent/offline", 1));
}

#[test]
fn whoever_never_came_is_missed_and_whoever_took_it_and_fell_silent_has_failed() {
    let mut away = Story::new();
    away.job(order(desired(r#"{"a":1}"#)));
    away.pass(2 * HOUR_MS);
    assert_eq!(away.is(), "sent/offline", "it has heard of nothing yet");
    away.now = Timestamp(25 * HOUR_MS);
    assert_eq!(away.share(Command::Share(ShareAsk::Tend)), "missed/never-connected");

    let mut silent = Story::new();
    silent.connect();
    silent.job(order(desired(r#"{"a":1}"#)));
    silent.now = silent.now.plus_millis(HOUR_MS / 2);
    silent.disconnect();
    assert_eq!(silent.is(), "sent/offline");
    silent.pass(HOUR_MS / 2);
    assert_eq!(silent.is(), "sent/offline");
    silent.now = silent.now.plus_millis(HOUR_MS);
    assert_eq!(silent.share(Command::Share(ShareAsk::Tend)), "failed/silent");
}

#[test]
fn firmware_counts_once_a_later_session_runs_it_for_a_while() {
    let mut story = Story::new();
    story.connect();
    story.report(r#"{"firmware":{"version":"2.4.0","state":"failed"}}"#);
    story.job(order(firmware(300)));
    assert_eq!(story.is(), "sent/unseen", "what failed before is not this");
    assert!(story.desired().contains(r#""job":"j-7""#), "{}", story.desired());
    story.report(r#"{"firmware":{"version":"2.4.0","state":"downloading","progress":40}}"#);
    assert_eq!(story.state.shares().of(JOB).unwrap().detail, "downloading 40 %");
    // It says so before it has started again.
    story.report(r#"{"firmware":{"version":"2.4.1","state":"installing"}}"#);
    assert_eq!(story.is(), "working/step");
    story.disconnect();
    story.now = story.now.plus_millis(60_000);
    story.connect();
    story.report(r#"{"firmware":{"version":"2.4.1","state":"done"}}"#);
    assert_eq!(story.is(), "working/soak");
    story.pass(100_000);
    assert_eq!(story.is(), "working/soak");
    story.now = story.now.plus_millis(200_000);
    assert_eq!(story.share(Command::Share(ShareAsk::Tend)), "done/proved");
}

#[test]
fn firmware_that_fails_rolls_back_or_bricks_says_so() {
    let begun = || {
        let mut story = Story::new();
        story.connect();
        story.job(order(firmware(0)));
        story.report(r#"{"firmware":{"version":"2.4.0","state":"installing"}}"#);
        story
    };
    let mut failed = begun();
    let command = reports(&mut failed, r#"{"firmware":{"state":"failed","error":"no space"}}"#);
    assert_eq!(failed.share(command), "failed/error");

    let mut rolled_back = begun();
    rolled_back.disconnect();
    rolled_back.connect();
    let command = reports(&mut rolled_back, r#"{"firmware":{"version":"2.4.0","state":"idle"}}"#);
    assert_eq!(rolled_back.share(command), "failed/rolled-back");

    let mut brick = begun();
    brick.disconnect();
    brick.now = brick.now.plus_millis(HOUR_MS);
    assert_eq!(brick.share(Command::Share(ShareAsk::Tend)), "failed/silent");

    let mut well = begun();
    well.disconnect();
    well.connect();
    let command = reports(&mut well, r#"{"firmware":{"version":"2.4.1","state":"done"}}"#);
    assert_eq!(well.share(command), "done/proved");
}

#[test]
fn a_method_is_called_once_and_only_where_somebody_is() {
    let mut story = Story::new();
    let call = Work::Method {
        name: "reboot".into(),
        payload: "null".into(),
        timeout_secs: 10,
    };
    assert_eq!(story.job(order(call)), Answer::Started(vec![]));
    assert_eq!(story.is(), "waiting/offline");
    story.connect();
    assert_eq!(story.is(), "waiting/turn", "it queues for the dispatcher");
    assert_eq!(story.tend(), [JOB]);
    assert_eq!(story.tend(), []);
    let returned = |returned| Command::Share(ShareAsk::Returned { job: JOB, returned });
    assert_eq!(
        story.share(returned(Returned::NotDelivered("gone".into()))),
        "waiting/offline"
    );
    story.now = story.now.plus_millis(60_000);
    assert_eq!(story.tend(), [JOB]);
    assert_eq!(story.share(returned(Returned::Status(200, "{}".into()))), "done/proved");
    assert_eq!(story.share(returned(Returned::Status(500, "{}".into()))), "unchanged");
}

fn set_restore(story: &mut Story, resumed_at: Option<Timestamp>) {
    let state = actors::restore::RestoreState {
        resumed_at,
        ..actors::restore::RestoreState::paused(Timestamp(1_000))
    };
    story.policy.rules = Arc::new(actors::rules::Book::default().with_restore(state));
}

#[test]
fn a_restored_job_calls_no_method_and_does_not_expire_until_the_resume() {
    let mut story = Story::new();
    let mut job = order(Work::Method {
        name: "reboot".into(),
        payload: "null".into(),
        timeout_secs: 10,
    });
    story.job(job.clone());
    set_restore(&mut story, None);
    story.connect();
    story.pass(48 * HOUR_MS);
    assert_eq!(story.tend(), []);
    job.until = story.now.plus_millis(HOUR_MS);
    story.order(job);
    let now = story.now;
    set_restore(&mut story, Some(now));
    assert_eq!(story.tend(), [JOB]);
}

#[test]
fn a_device_does_not_fail_its_job_for_the_silence_of_an_outage() {
    let mut story = Story::new();
    story.connect();
    story.job(order(desired(r#"{"on":true}"#)));
    let before = story.is();
    set_restore(&mut story, None);
    story.pass(5 * HOUR_MS);
    let now = story.now;
    set_restore(&mut story, Some(now));
    story.pass(HOUR_MS - 1);
    assert_eq!(story.is(), before);
    story.now = story.now.plus_millis(1);
    assert_eq!(story.share(Command::Share(ShareAsk::Tend)), "failed/silent");
}

#[test]
fn a_call_whose_caller_died_is_not_made_again() {
    let mut story = Story::new();
    story.connect();
    let call = Work::Method {
        name: "reboot".into(),
        payload: "null".into(),
        timeout_secs: 10,
    };
    assert_eq!(story.job(order(call)), Answer::Started(vec![JOB]));
    story.now = story.now.plus_millis(HOUR_MS);
    assert_eq!(story.share(Command::Share(ShareAsk::Tend)), "failed/silent");
}

#[test]
fn a_message_is_done_when_it_is_acknowledged() {
    let mut story = Story::new();
    story.connect();
    story.ordinal += 1;
    let subscribe = Command::Subscribe {
        fence: Fence {
            generation: story.state.last_generation,
            ordinal: story.ordinal,
        },
        subscriptions: vec![Subscription {
            filter: "devices/lamp/messages/+".into(),
            qos: Qos::AtLeastOnce,
            identifier: 0,
        }],
    };
    story.ask(subscribe).unwrap();
    let message = Message {
        id: "job".into(),
        body: b"hello".to_vec(),
        ..Message::default()
    };
    let ttl_secs = None;
    story.job(order(Work::Message { message, ttl_secs }));
    assert_eq!(story.is(), "sent/unseen");
    let queued = &story.state.messages().queue;
    assert_eq!((queued.len(), &*queued[0].id), (1, "j-7"));
    let settled = vec![Settlement {
        number: queued[0].number,
        accepted: true,
    }];
    let generation = story.state.last_generation;
    let settle = Command::SettleMessages { generation, settled };
    assert_eq!(story.share(settle), "done/proved");
}

#[test]
fn a_stopped_job_ends_every_share_and_a_deleted_device_too() {
    let mut story = Story::new();
    let mut job = order(desired(r#"{"a":1}"#));
    job.opened = 0;
    story.job(job.clone());
    job.halt = Some(Halt::Stopped(Why::ByThreshold));
    story.order(job.clone());
    assert_eq!(story.share(Command::Share(ShareAsk::Tend)), "cancelled/threshold");

    let mut story = Story::new();
    job.halt = None;
    story.job(job);
    let delete = Command::DeleteDevice {
        condition: Precondition::None,
    };
    assert_eq!(story.share(delete), "cancelled/deleted");
    story.put();
    assert!(
        story.state.shares().knows(JOB),
        "a new device of this name is no part of the job"
    );
}

#[test]
fn a_job_that_deletes_ends_before_its_device_does() {
    let mut story = Story::new();
    story.job(order(Work::Delete));
    assert!(story.state.registration.is_none());
    assert!(story.state.shares().open.is_empty());
}

#[test]
fn windows_open_where_the_device_is() {
    let mut story = Story::new();
    story
        .write(Origin::Operator, Section::Tags, r#"{"zone":"Asia/Tokyo"}"#)
        .unwrap();
    let mut job = order(desired(r#"{"a":1}"#));
    // 1 o'clock in Tokyo is 16 o'clock in Greenwich.
    job.window = Some(Window::read("0 1 * * *", 3600, Zone::read("tags.zone").unwrap()).unwrap());
    story.job(job);
    assert_eq!(story.is(), "waiting/window");
    assert_eq!(story.state.due().shares, Some(Timestamp(16 * HOUR_MS)));
    story.now = Timestamp(16 * HOUR_MS);
    story.tend();
    assert_eq!(story.is(), "sent/offline");
}

#[test]
fn a_device_that_is_busy_is_left_alone() {
    let mut story = Story::new();
    story.connect();
    story.report(r#"{"busy":true}"#);
    story.job(order(desired(r#"{"a":1}"#)));
    assert_eq!((story.is().as_str(), story.desired_changes), ("waiting/busy", 0));
    story.report(r#"{"busy":false}"#);
    assert_eq!(story.is(), "waiting/turn");
    story.tend();
    assert_eq!(story.is(), "sent/unseen");
}

fn configuration(id: &str, priority: i32, condition: &str, desired: &str) -> Configuration {
    let condition = Expr::parse(condition, Words::Device).unwrap();
    Configuration {
        id: id.into(),
        priority,
        job: JobId(1),
        opened: EVERYBODY,
        current: Some(Settings::read(Some(condition), desired).unwrap()),
        former: None,
    }
}

fn configured() -> Story {
    let mut story = Story::new();
    let all = vec![
        configuration("fast", 10, "tags.site = 'north'", r#"{"interval":5}"#),
        configuration(
            "base",
            0,
            "status = 'enabled'",
            r#"{"interval":60,"log":{"level":"info"}}"#,
        ),
    ];
    story.standing.configurations.insert(TenantId::DEFAULT, all);
    story.stand();
    story
}

#[test]
fn settings_come_with_the_change_that_brings_a_device_into_scope_and_go_with_it() {
    let mut story = configured();
    story
        .write(Origin::Operator, Section::Tags, r#"{"site":"south"}"#)
        .unwrap();
    assert_eq!(story.desired(), r#"{"interval":60,"log":{"level":"info"}}"#);
    story
        .write(Origin::Operator, Section::Tags, r#"{"site":"north"}"#)
        .unwrap();
    assert_eq!(story.desired(), r#"{"interval":5,"log":{"level":"info"}}"#);
    let held = &story.state.shares().held;
    assert_eq!(held[0].configuration, "fast");
    story
        .write(Origin::Operator, Section::Tags, r#"{"site":null}"#)
        .unwrap();
    assert_eq!(story.desired(), r#"{"interval":60,"log":{"level":"info"}}"#);
    story.standing.configurations.clear();
    story.stand();
    story.tend();
    assert_eq!((story.desired(), story.state.shares().held.len()), (r#"{"log":{}}"#, 0));
}

#[test]
fn an_operator_hears_who_holds_a_setting_and_may_insist() {
    let mut story = configured();
    story
        .write(Origin::Operator, Section::Tags, r#"{"site":"south"}"#)
        .unwrap();
    let refused = story.write(Origin::Operator, Section::Desired, r#"{"interval":1}"#);
    assert_eq!(
        refused,
        Err(Refusal::Managed {
            path: "interval".into(),
            configuration: "base".into()
        })
    );
    story
        .write(Origin::Operator, Section::Desired, r#"{"other":1,"interval":60}"#)
        .unwrap();
    story
        .write(Origin::Overriding, Section::Desired, r#"{"interval":1}"#)
        .unwrap();
    assert!(story.desired().contains(r#""interval":1"#), "{}", story.desired());
    story.write(Origin::Operator, Section::Tags, r#"{"any":1}"#).unwrap();
    assert!(story.desired().contains(r#""interval":1"#), "it stays");
    story
        .write(Origin::Overriding, Section::Desired, r#"{"interval":null}"#)
        .unwrap();
    assert!(
        story.desired().contains(r#""interval":60"#),
        "given back: {}",
        story.desired()
    );
}

#[test]
fn a_changed_configuration_waits_for_the_devices_turn() {
    let mut story = configured();
    let mut base = configuration("base", 0, "status = 'enabled'", r#"{"interval":90}"#);
    base.former = Some(Settings::read(None, r#"{"interval":60}"#).unwrap());
    (base.job, base.opened) = (JOB, u64::from(place_of(JOB, &lamp())));
    story
        .standing
        .configurations
        .insert(TenantId::DEFAULT, vec![base.clone()]);
    let mut job = order(Work::Configure);
    job.opened = base.opened;
    story.order(job.clone());
    story.write(Origin::Operator, Section::Tags, r#"{"a":1}"#).unwrap();
    assert_eq!(
        (story.desired(), story.is().as_str()),
        (r#"{"interval":60}"#, "waiting/turn")
    );
    base.opened += 1;
    job.opened += 1;
    story.standing.configurations.insert(TenantId::DEFAULT, vec![base]);
    story.order(job);
    story.write(Origin::Operator, Section::Tags, r#"{"a":2}"#).unwrap();
    assert_eq!(story.desired(), r#"{"interval":60}"#, "the rate holds in an open wave");
    assert_eq!(story.share(start(JOB)), "done/proved");
    assert_eq!(story.desired(), r#"{"interval":90}"#);
}

#[test]
fn a_configuration_that_a_stale_catalog_lacks_keeps_its_settings() {
    let mut story = configured();
    story.tend();
    let configured = story.desired().to_owned();
    story.standing.configurations.clear();
    story.standing.is_behind = true;
    story.stand();
    story.tend();
    assert_eq!(story.desired(), configured);
}

#[test]
fn nothing_begins_on_a_stale_catalog_or_in_a_disabled_tenant_until_that_ends() {
    for is_disabled in [false, true] {
        let mut story = Story::new();
        story.standing.is_behind = !is_disabled;
        story.standing.disabled.extend(is_disabled.then_some(TenantId::DEFAULT));
        story.job(order(desired(r#"{"interval":5}"#)));
        story.tend();
        assert_eq!(story.desired_changes, 0);
        story.standing.is_behind = false;
        story.standing.disabled.clear();
        story.stand();
        story.tend();
        assert_eq!(story.desired_changes, 1);
    }
}

#[test]
fn configurations_of_a_disabled_tenant_change_no_twin() {
    let mut story = configured();
    story.standing.disabled.insert(TenantId::DEFAULT);
    story.stand();
    story.tend();
    assert_eq!(story.desired_changes, 0);
}

#[test]
fn a_device_gets_time_to_reconnect_after_its_tenant_is_enabled() {
    let mut story = Story::new();
    story.connect();
    story.job(order(desired(r#"{"interval":5}"#)));
    story.now = story.now.plus_millis(2 * HOUR_MS);
    story.standing.tenant_changed.insert(TenantId::DEFAULT, story.now);
    story.stand();
    story.tend();
    assert!(story.state.shares().of(JOB).is_some());
    story.now = story.now.plus_millis(actors::rules::RECONNECT_GRACE_MS + 1);
    story.tend();
    assert!(story.state.shares().of(JOB).is_none(), "it is silent");
}
