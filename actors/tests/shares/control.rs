//! What starts an execution, when its order is withdrawn, and which firmware reports count.

use super::*;

const OTHER: JobId = JobId(8);
const OLD: &str = r#"{"firmware":{"version":"2.4.0","state":"idle"}}"#;
const NEW: &str = r#"{"firmware":{"version":"2.4.1","state":"idle"}}"#;
const INSTALLING: &str = r#"{"firmware":{"state":"installing"}}"#;
const WITHDRAWN: &str = r#"{"firmware":{}}"#;
const TEND: Command = Command::Share(ShareAsk::Tend);

impl Story {
    fn change_order(&mut self, job: JobId, change: impl FnOnce(&mut Order)) {
        let order = self.standing.orders.get_mut(&(TenantId::DEFAULT, job)).unwrap();
        change(Arc::make_mut(order));
        self.stand();
    }

    fn stop(&mut self, job: JobId) {
        self.change_order(job, |order| order.halt = Some(Halt::Stopped(Why::ByPerson)));
        self.ask(TEND).unwrap();
    }

    fn assign(&mut self, job: JobId, order: Order) {
        self.standing.orders.insert((TenantId::DEFAULT, job), Arc::new(order));
        self.stand();
        self.ask(Command::Share(ShareAsk::Take { job, place: 0 })).unwrap();
    }

    fn set_desired(&mut self, json: &str) {
        self.write(Origin::Operator, Section::Desired, json).unwrap();
    }

    fn has_order(&self) -> bool {
        !["{}", WITHDRAWN].contains(&self.desired()) || !self.state.messages().queue.is_empty()
    }

    fn result_of(&mut self, report: &str) -> String {
        let command = reports(self, report);
        self.share(command)
    }

    fn reconnect(&mut self) {
        self.disconnect();
        self.connect();
    }
}

fn orders() -> [Order; 3] {
    let message = Work::Message {
        message: Message::default(),
        ttl_secs: None,
    };
    [firmware(0), desired(r#"{"a":1}"#), message].map(order)
}

fn first_hour() -> Option<Window> {
    Some(Window::read("0 1 * * *", 3600, Zone::read("UTC").unwrap()).unwrap())
}

/// A device that has installed the firmware, restarted and reported the new version.
fn soaking(soak_secs: u32) -> Story {
    let mut story = Story::new();
    story.connect();
    story.job(order(firmware(soak_secs)));
    story.report(INSTALLING);
    story.reconnect();
    assert_eq!(story.result_of(NEW), "working/soak");
    story
}

#[test]
fn only_the_dispatcher_starts_an_execution() {
    for order in orders() {
        let mut story = Story::new();
        story.assign(JOB, order);
        story.connect();
        story.report(r#"{"uptime":1}"#);
        story.ask(TEND).unwrap();
        story.ask(start(OTHER)).unwrap();
        assert_eq!((story.is().as_str(), story.has_order()), ("waiting/turn", false));
        assert_eq!(story.tend(), [JOB]);
        assert!(story.has_order());
    }
}

#[test]
fn an_offline_device_does_not_get_an_order_that_is_no_longer_valid() {
    let changes: [fn(&mut Order); 4] = [
        |order| order.halt = Some(Halt::Stopped(Why::ByThreshold)),
        |order| order.halt = Some(Halt::Paused),
        |order| order.until = Timestamp(2_000),
        |order| order.window = first_hour(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        for order in orders() {
            let (mut story, work) = (Story::new(), order.work.clone());
            story.job(order);
            assert!(story.has_order());
            story.change_order(JOB, change);
            story.now = Timestamp(3_000);
            // It connects before the dispatcher has reached it.
            story.connect();
            assert!(!story.has_order(), "{number}, {work:?}: {}", story.desired());
            assert!(story.state.shares().undo.is_empty());
        }
    }
}

#[test]
fn an_order_is_withdrawn_when_the_window_closes_and_issued_in_the_next() {
    let mut story = Story::new();
    story.now = Timestamp(HOUR_MS);
    story.job(Order {
        window: first_hour(),
        until: Timestamp(72 * HOUR_MS),
        ..order(firmware(0))
    });
    assert_eq!(story.state.due().shares, Some(Timestamp(2 * HOUR_MS)));
    story.pass(HOUR_MS);
    assert_eq!((story.is().as_str(), story.desired()), ("waiting/window", WITHDRAWN));
    story.now = Timestamp(25 * HOUR_MS);
    assert_eq!(story.share(TEND), "waiting/turn", "the rate applies again");
    story.tend();
    story.connect();
    story.report(r#"{"firmware":{"state":"downloading"}}"#);
    story.now = story.now.plus_millis(HOUR_MS - 1);
    story.disconnect();
    story.pass(2);
    assert_eq!((story.is().as_str(), story.has_order()), ("working/step", true));
}

#[test]
fn a_rollback_restores_only_what_the_job_wrote() {
    let mut story = Story::new();
    story.set_desired(r#"{"fan":5,"gone":{"x":1},"interval":30,"later":0,"same":0}"#);
    story.job(order(desired(
        r#"{"fan":{"a":1,"b":2},"gone":null,"interval":60,"later":1,"new":1,"same":1}"#,
    )));
    story.set_desired(r#"{"later":2,"same":1}"#);
    story.stop(JOB);
    assert_eq!(
        story.desired(),
        r#"{"fan":5,"gone":{"x":1},"interval":30,"later":2,"same":1}"#
    );
}

#[test]
fn two_stopped_jobs_leave_the_original_value_in_either_order() {
    for (first, second, between) in [(JOB, OTHER, r#"{"a":2}"#), (OTHER, JOB, r#"{"a":1}"#)] {
        let mut story = Story::new();
        story.set_desired(r#"{"a":0}"#);
        story.job(order(desired(r#"{"a":1}"#)));
        story.assign(OTHER, order(desired(r#"{"a":2}"#)));
        story.ask(start(OTHER)).unwrap();
        story.stop(first);
        assert_eq!(story.desired(), between);
        story.stop(second);
        assert_eq!(story.desired(), r#"{"a":0}"#);
    }
}

#[test]
fn a_patch_stays_once_the_device_has_read_it_and_at_level_1() {
    let mut story = Story::new();
    story.job(order(desired(r#"{"a":1}"#)));
    story.connect();
    story.ask(Command::Share(ShareAsk::Seen { version: 1 })).unwrap();
    story.disconnect();
    story.stop(JOB);
    assert_eq!(story.desired(), r#"{"a":1}"#);

    let mut story = Story::new();
    story.standing.level = Level::JOBS;
    story.job(order(desired(r#"{"a":1}"#)));
    assert!(story.has_order() && story.state.shares().undo.is_empty());
}

#[test]
fn a_stopped_rollout_of_a_configuration_reaches_no_further_device() {
    let mut story = Story::new();
    let mut rollout = configuration("base", 0, "status = 'enabled'", r#"{"interval":90}"#);
    rollout.former = Some(Settings::read(None, r#"{"interval":60}"#).unwrap());
    rollout.job = JOB;
    story.standing.configurations.insert(TenantId::DEFAULT, vec![rollout]);
    story.assign(JOB, order(Work::Configure));
    story.stop(JOB);
    story.standing.orders.clear();
    story.stand();
    story.connect();
    assert_eq!((story.is().as_str(), story.desired()), ("ended", r#"{"interval":60}"#));
}

#[test]
fn periodic_reports_do_not_restart_the_soak() {
    let mut story = soaking(300);
    for _ in 0..2 {
        story.now = story.now.plus_millis(100_000);
        assert_eq!(story.result_of(NEW), "unchanged");
    }
    story.now = story.now.plus_millis(100_000);
    assert_eq!(story.share(TEND), "done/proved");
}

#[test]
fn a_sleeping_device_gets_its_result_when_it_wakes_after_the_soak() {
    for (report, result) in [(NEW, "done/proved"), (OLD, "failed/rolled-back")] {
        let mut story = soaking(7_200);
        story.disconnect();
        story.pass(2 * HOUR_MS + HOUR_MS / 2);
        story.connect();
        assert_eq!(story.is(), "working/soak", "it has not reported its version yet");
        assert_eq!(story.result_of(report), result);
        assert_eq!(story.has_order(), report == NEW, "a failed update leaves no order");
    }
    let mut quiet = soaking(60);
    quiet.disconnect();
    quiet.pass(120_000);
    quiet.connect();
    let (generation, cause) = (quiet.state.last_generation, CloseCause::Abrupt);
    assert_eq!(quiet.share(Command::CloseSession { generation, cause }), "done/proved");
}

#[test]
fn silence_deadline_and_stop_end_a_soak() {
    let mut silent = soaking(60);
    silent.disconnect();
    silent.now = silent.now.plus_millis(60_000 + HOUR_MS);
    assert_eq!(silent.share(TEND), "failed/silent");

    let mut late = soaking(30 * 3_600);
    late.now = late.state.due().shares.unwrap();
    assert_eq!(
        (late.now, late.share(TEND).as_str()),
        (Timestamp(24 * HOUR_MS), "missed/turn")
    );

    let mut stopped = soaking(60);
    stopped.stop(JOB);
    assert_eq!(stopped.is(), "ended");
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
        let mut story = Story::new();
        story.connect();
        story.report(&format!(r#"{{"firmware":{{"version":"2.4.0",{failure}}}}}"#));
        story.job(order(firmware(0)));
        assert_eq!(
            story.result_of(&format!(r#"{{"firmware":{{{members}}}}}"#)),
            result,
            "{members}"
        );
    }
}

#[test]
fn a_rollback_needs_a_restart_after_the_installation() {
    let mut story = Story::new();
    story.connect();
    story.job(order(firmware(0)));
    story.reconnect();
    story.report(INSTALLING);
    let version = r#"{"firmware":{"version":"2.4.0"}}"#;
    assert_eq!(story.result_of(version), "unchanged");
    story.reconnect();
    assert_eq!(story.result_of(version), "failed/rolled-back");
}

/// A device that is installing 2.4.1 when that job is stopped, and a second job for its former version.
fn downgrade_during_installation() -> Story {
    let mut story = Story::new();
    story.connect();
    story.report(OLD);
    story.assign(OTHER, order(firmware(0)));
    story.ask(start(OTHER)).unwrap();
    story.report(INSTALLING);
    story.stop(OTHER);
    story.job(order(Work::Firmware {
        version: "2.4.0".into(),
        settings: r#"{"version":"2.4.0"}"#.into(),
        soak_secs: 0,
    }));
    assert_eq!(story.is(), "waiting/busy");
    story
}

#[test]
fn a_downgrade_waits_for_the_installation_of_a_withdrawn_update() {
    let mut installed = downgrade_during_installation();
    installed.reconnect();
    assert_eq!(installed.result_of(NEW), "waiting/turn");
    assert_eq!(installed.tend(), [JOB]);
    assert!(installed.desired().contains("2.4.0"), "{}", installed.desired());

    let mut rolled_back = downgrade_during_installation();
    rolled_back.reconnect();
    assert_eq!(rolled_back.result_of(OLD), "done/already");

    let mut stale = downgrade_during_installation();
    stale.now = stale.now.plus_millis(HOUR_MS);
    assert_eq!(stale.share(TEND), "done/already");
}

#[test]
fn a_device_that_follows_a_later_write_has_not_failed() {
    for (later, result) in [(r#"{"a":2}"#, "cancelled/person"), (r#"{"b":2}"#, "failed/silent")] {
        // After the silence timeout, and after the job's deadline.
        for hours in [2, 25] {
            let mut story = Story::new();
            story.connect();
            story.job(order(desired(r#"{"a":1}"#)));
            story.set_desired(later);
            story.report(later);
            story.now = story.now.plus_millis(hours * HOUR_MS);
            assert_eq!(story.share(TEND), result, "{later} after {hours} h");
        }
    }
}

#[test]
fn an_expired_message_distinguishes_a_device_that_never_connected() {
    for (has_connected, result) in [(false, "missed/never-connected"), (true, "missed/offline")] {
        let mut story = Story::new();
        if has_connected {
            story.connect();
            story.disconnect();
        }
        story.job(order(Work::Message {
            message: Message::default(),
            ttl_secs: Some(60),
        }));
        story.now = story.now.plus_millis(HOUR_MS);
        assert_eq!(story.share(Command::TendMessages), result);
    }
}

/// Commit 85a7ab0b stored a rebooting device as `Offline`, and a soak with the session that took the order.
#[test]
fn executions_that_level_1_stored_continue() {
    for why in [Why::Offline, Why::Soak] {
        let mut story = Story::new();
        story.connect();
        story.job(order(firmware(60)));
        story.reconnect();
        let stored = Share {
            why,
            installs: true,
            ..story.state.shares().of(JOB).unwrap().clone()
        };
        apply(&mut story.state, &Event::ShareChanged(Box::new(stored)), story.now).unwrap();
        story.change_order(JOB, |order| order.window = first_hour());
        story.tend();
        if why == Why::Offline {
            story.report(NEW);
        }
        story.now = story.now.plus_millis(60_000);
        assert_eq!(story.share(TEND), "done/proved", "{why:?}");
    }
}
