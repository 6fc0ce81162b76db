//! Rules: what raises an alarm, what ends it, and who is told, decided as a device's actor does.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use actors::device::{
    apply, decide, CloseCause, Command, DeviceState, Event, OpenSession, Origin, Policy, Precondition, Proof, Section,
    SectionWrite, Status, Telemetry, WriteMode,
};
use actors::id::{DeviceId, DeviceKey, Gateway, TenantId};
use actors::rules::{deeds, follow, Alarm, Book, Change, Memo, Rule, RuleAsk, Rules, Settled, Table};
use actors::time::{Steps, Timestamp};
use serde_json::{json, Value};

#[path = "alarms/edits.rs"]
mod edits;
#[path = "alarms/event_time.rs"]
mod event_time;
#[path = "alarms/event_time_model.rs"]
mod event_time_model;
#[path = "alarms/groups.rs"]
mod groups;
#[path = "alarms/jobs.rs"]
mod jobs;
#[path = "alarms/reminders.rs"]
mod reminders;
#[path = "alarms/restore.rs"]
mod restore;

const SEC: u64 = 1_000;
const MIN: u64 = 60 * SEC;
const START: u64 = 1_800_000_000_000;

/// One device, and rules that look at it.
struct Story {
    key: DeviceKey,
    state: DeviceState,
    memo: Memo,
    rules: Arc<Rules>,
    policy: Policy,
    now: Timestamp,
    /// Everything since somebody last looked.
    events: Vec<Event>,
}

fn rules(all: &[(&str, Value)]) -> Arc<Rules> {
    let read = |(name, text): &(&str, Value)| Rule::read(name, 7, &text.to_string()).unwrap().map(Arc::new);
    let tables = [(
        "limits".to_owned(),
        Arc::new(Table::read(r#"[{"tags.kind":"pump","max":80},{"tags.kind":"fan","max":60}]"#).unwrap()),
    )];
    Arc::new(Rules::new(1, all.iter().filter_map(read).collect(), tables.into()))
}

impl Story {
    fn of(name: &str, rule: Value) -> Self {
        Self::called("pump-1", name, rule)
    }

    fn called(id: &str, name: &str, rule: Value) -> Self {
        let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(id).unwrap());
        let rules = rules(&[(name, rule)]);
        let book = Book::new(1, rules.all.iter().map(|rule| (TenantId::DEFAULT, rule.clone())));
        let mut story = Self {
            key,
            state: DeviceState::default(),
            memo: Memo::default(),
            rules,
            policy: Policy {
                open_devices: true,
                rules: Arc::new(book),
                ..Policy::default()
            },
            now: Timestamp(START),
            events: Vec::new(),
        };
        story.ask(Command::PutDevice {
            status: Status::Enabled,
            condition: Precondition::None,
            gateway: None,
            credentials: None,
        });
        story
    }

    fn ask(&mut self, command: Command) {
        let mut events = decide(&self.key, &self.state, &command, &self.policy, self.now).unwrap();
        for event in &events {
            apply(&mut self.state, event, self.now).unwrap();
        }
        let is_asked = matches!(command, Command::Rules(RuleAsk::Tend));
        let followed = follow(
            &mut self.memo,
            (&self.key, &mut self.state),
            (&events, is_asked),
            (&self.rules, &Steps::default()),
            self.now,
        );
        events.extend(followed);
        self.events.extend(events);
    }

    /// As the sweep does, each second, for whoever is due.
    fn wait(&mut self, ms: u64) {
        let end = self.now.plus_millis(ms);
        while self.now < end {
            self.now = self.now.plus_millis(SEC).min(end);
            if self.state.due().rules.is_some_and(|due| due <= self.now) {
                self.ask(Command::Rules(RuleAsk::Tend));
            }
        }
    }

    fn tell(&mut self, stream: &str, body: Value, device_time: Option<Timestamp>) {
        self.ask(Command::RecordTelemetry {
            origin: Origin::Operator,
            telemetry: Telemetry {
                stream: stream.into(),
                body: body.to_string().into_bytes(),
                device_time,
                ..Telemetry::default()
            },
        });
    }

    fn heat(&mut self, t: f64) {
        self.tell("", json!({ "t": t }), None);
    }

    fn write(&mut self, section: Section, json: Value) {
        self.ask(Command::UpdateTwin {
            origin: Origin::Operator,
            writes: vec![SectionWrite {
                section,
                mode: WriteMode::Merge,
                json: json.to_string(),
            }],
            condition: None,
        });
    }

    /// What has happened to alarms since somebody last looked.
    fn changes(&mut self) -> Vec<&'static str> {
        let events = std::mem::take(&mut self.events);
        let changes = events.iter().filter_map(|event| match event {
            Event::AlarmChanged(changed) => Some(changed.change.name()),
            _ => None,
        });
        changes.collect()
    }

    fn alarm(&self) -> Option<&Alarm> {
        let tracks = self.state.rules.as_deref()?;
        tracks.all.iter().find_map(|track| track.alarm.as_deref())
    }

    fn values(&self) -> Value {
        serde_json::from_str(&self.alarm().unwrap().values).unwrap()
    }
}

#[test]
fn a_threshold_raises_once_and_clears_below_its_own() {
    let mut story = Story::of("hot", json!({ "raise": "body.t > 80", "clear": "body.t < 75" }));
    for t in [20.0, 81.0, 90.0, 78.0, 79.0] {
        story.heat(t);
    }
    assert_eq!(story.changes(), ["raised"]);
    assert_eq!(story.values(), json!({ "body.t": 81 }));
    // What is not there says nothing.
    story.tell("", json!({ "p": 1 }), None);
    story.wait(10 * MIN);
    assert_eq!(story.changes(), [""; 0]);
    story.heat(74.0);
    assert_eq!(story.changes(), ["cleared"]);
    let tracks = story.state.rules.as_deref().unwrap();
    assert_eq!((tracks.all.len(), tracks.ended.len()), (0, 1), "only that it was there");
}

#[test]
fn what_changes_nothing_writes_nothing() {
    let mut story = Story::of("hot", json!({ "raise": "body.t > 80" }));
    story.heat(20.0);
    story.events.clear();
    story.heat(21.0);
    assert_eq!(story.events.len(), 1, "{:?}", story.events);
    story.heat(99.0);
    story.events.clear();
    story.heat(98.0);
    assert_eq!(story.events.len(), 1, "{:?}", story.events);
}

#[test]
fn a_condition_that_has_to_hold_is_raised_on_time_without_another_message() {
    let mut story = Story::of("hot", json!({ "raise": "body.t > 80", "hold": "10m" }));
    story.heat(81.0);
    story.wait(9 * MIN);
    story.heat(70.0);
    story.wait(5 * MIN);
    assert_eq!(story.changes(), ["began", "passed"]);
    story.heat(81.0);
    story.wait(10 * MIN - SEC);
    assert_eq!(story.changes(), ["began"]);
    story.wait(SEC);
    assert_eq!(story.changes(), ["raised"]);
    assert_eq!(story.alarm().unwrap().since, Timestamp(START + 14 * MIN));
}

#[test]
fn silence_is_noticed_on_time_and_costs_nothing_before() {
    let mut story = Story::of("silent", json!({ "silent": "10m" }));
    story.wait(5 * MIN);
    story.heat(1.0);
    story.events.clear();
    for _ in 0..20 {
        story.wait(MIN / 2);
        story.heat(1.0);
    }
    let others = story
        .events
        .iter()
        .filter(|event| !matches!(event, Event::TelemetryRecorded(_)));
    assert!(others.count() <= 2, "one look in ten minutes: {:?}", story.events);
    assert_eq!(story.changes(), [""; 0]);
    story.wait(10 * MIN - SEC);
    assert_eq!(story.changes(), [""; 0]);
    story.wait(SEC);
    assert_eq!(story.changes(), ["raised"]);
    story.wait(60 * MIN);
    assert_eq!(story.changes(), [""; 0]);
    story.heat(1.0);
    assert_eq!(story.changes(), ["cleared"]);
    story.wait(10 * MIN);
    assert_eq!(story.changes(), ["raised"]);
    story.ask(Command::DeleteDevice {
        condition: Precondition::None,
    });
    assert_eq!(story.changes(), ["cleared"]);
    assert_eq!(story.state.rules, None);
}

#[test]
fn one_stream_may_be_silent_while_others_are_not() {
    let mut story = Story::of("silent", json!({ "where": "stream = 'climate'", "silent": "10m" }));
    for _ in 0..11 {
        story.tell("power", json!(1), None);
        story.wait(MIN);
    }
    assert_eq!(story.changes(), ["raised"]);
    story.tell("climate", json!(1), None);
    assert_eq!(story.changes(), ["cleared"]);
}

#[test]
fn a_window_ends_on_time_and_nothing_does_not_clear_it() {
    let rule = json!({ "window": { "tumbling": "5m" }, "let": { "t": "avg(body.t)", "n": "count()" },
        "raise": "t > 80 AND n >= 3", "clear": "t < 70" });
    let mut story = Story::of("hot", rule);
    for t in [90.0, 100.0, 80.0] {
        story.heat(t);
        story.wait(MIN);
    }
    assert_eq!(story.changes(), [""; 0]);
    story.wait(2 * MIN);
    assert_eq!(story.changes(), ["raised"]);
    assert_eq!(story.values(), json!({ "t": 90, "n": 3 }));
    story.wait(60 * MIN);
    story.heat(75.0);
    story.wait(10 * MIN);
    assert_eq!(story.changes(), [""; 0]);
    story.heat(60.0);
    story.wait(5 * MIN);
    assert_eq!(story.changes(), ["cleared"]);
}

#[test]
fn a_window_without_messages_counts_none() {
    let mut story = Story::of("few", json!({ "window": { "tumbling": "1m" }, "raise": "count() < 2" }));
    for _ in 0..2 {
        story.heat(1.0);
        story.heat(1.0);
        story.wait(MIN);
    }
    assert_eq!(story.changes(), [""; 0]);
    story.wait(MIN);
    assert_eq!(story.changes(), ["raised"]);
    assert_eq!(story.state.due().rules, None, "empty windows all say the same");
}

#[test]
fn hopping_windows_overlap() {
    let rule = json!({ "window": { "hopping": ["3m", "1m"] }, "raise": "sum(body.t) >= 6" });
    let mut story = Story::of("sum", rule);
    for _ in 0..2 {
        story.heat(2.0);
        story.wait(MIN);
    }
    assert_eq!(story.changes(), [""; 0]);
    story.heat(2.0);
    story.wait(MIN);
    assert_eq!(story.changes(), ["raised"]);
    story.heat(0.0);
    story.wait(MIN);
    assert_eq!(story.changes(), ["cleared"]);
}

#[test]
fn a_session_ends_by_a_pause_and_the_last_ones_with_each_message() {
    let mut story = Story::of(
        "burst",
        json!({ "window": { "session": "90s" }, "raise": "count() >= 3" }),
    );
    for _ in 0..3 {
        story.heat(1.0);
        story.wait(MIN);
    }
    assert_eq!(story.changes(), [""; 0]);
    story.wait(MIN / 2);
    assert_eq!(story.changes(), ["raised"]);
    let mut story = Story::of("last", json!({ "window": { "last": 3 }, "raise": "min(body.t) > 5" }));
    for t in [9.0, 1.0, 8.0, 8.0] {
        story.heat(t);
    }
    assert_eq!(story.changes(), [""; 0]);
    story.heat(8.0);
    assert_eq!(story.changes(), ["raised"]);
}

#[test]
fn change_and_rate_look_at_two_messages() {
    let mut story = Story::of(
        "door",
        json!({ "raise": "changed(body.door)", "clear": "NOT changed(body.door)" }),
    );
    for (door, expected) in [
        ("open", None),
        ("open", None),
        ("shut", Some("raised")),
        ("shut", Some("cleared")),
    ] {
        story.tell("", json!({ "door": door }), None);
        assert_eq!(story.changes(), Vec::from_iter(expected), "{door}");
    }
    let mut story = Story::of("fast", json!({ "raise": "rate(body.t) > 1" }));
    for (t, expected) in [
        (0.0, None),
        (5.0, None),
        (16.0, Some("raised")),
        (17.0, Some("cleared")),
    ] {
        story.heat(t);
        story.wait(10 * SEC);
        assert_eq!(story.changes(), Vec::from_iter(expected), "{t}");
    }
}

#[test]
fn twins_and_tables_say_whom_it_concerns_and_how_much_is_too_much() {
    let rule = json!({ "where": "tags.kind IS NOT NULL AND stream = ''", "raise": "body.t > ref.limits.max",
        "clear": "body.t < ref.limits.max - 5" });
    let mut story = Story::of("hot", rule);
    story.heat(99.0);
    assert_eq!(story.changes(), [""; 0]);
    story.write(Section::Tags, json!({ "kind": "fan" }));
    story.heat(61.0);
    assert_eq!(story.changes(), ["raised"]);
    story.write(Section::Tags, json!({ "kind": "pump" }));
    story.heat(76.0);
    assert_eq!(story.changes(), [""; 0]);
    story.write(Section::Tags, json!({ "kind": null }));
    assert_eq!(story.changes(), ["cleared"]);
}

#[test]
fn sessions_and_twins_are_looked_at_too() {
    let mut story = Story::of(
        "away",
        json!({ "on": "session", "raise": "change = 'disconnected' AND cause = 'abrupt'", "clear": "change = 'connected'" }),
    );
    let open = || {
        Command::OpenSession(Box::new(OpenSession {
            gateway: Gateway { node: 1, boot: 1 },
            clean_start: true,
            expiry_secs: 0,
            keep_alive_secs: 60,
            protocol: 5,
            will: None,
            via: None,
            proof: Proof::Nothing,
            connect_id: 0,
            model: None,
        }))
    };
    story.ask(open());
    story.ask(Command::CloseSession {
        generation: 1,
        cause: CloseCause::Abrupt,
    });
    assert_eq!(story.changes(), ["raised"]);
    story.ask(open());
    assert_eq!(story.changes(), ["cleared"]);
    let mut story = Story::of(
        "old",
        json!({ "on": "twin", "where": "section = 'tags'", "raise": "body.fw = '1'" }),
    );
    story.write(Section::Tags, json!({ "fw": "1" }));
    story.write(Section::Desired, json!({ "fw": "2" }));
    assert_eq!(story.changes(), ["raised"]);
    story.write(Section::Tags, json!({ "fw": "2" }));
    assert_eq!(story.changes(), ["cleared"]);
}

#[test]
fn a_time_too_far_ahead_is_counted_and_not_believed() {
    let rule = json!({ "time": "device", "early": "1m", "window": { "tumbling": "1m" }, "raise": "max(body.t) > 80" });
    let mut story = Story::of("hot", rule);
    story.tell("", json!({ "t": 99 }), Some(Timestamp(START + 2 * MIN)));
    let head = story.state.rules.as_deref().unwrap().all[0].head;
    assert_eq!((u64::from(head.untimely), head.newest), (1 << 32, Some(story.now)));
}

#[test]
fn a_rule_that_never_decides_anything_is_noticed() {
    for window in [
        json!({ "raise": "body.t > 80" }),
        json!({ "raise": "max(body.t) > 80", "window": { "last": 2 } }),
    ] {
        let mut story = Story::of("hot", window);
        story.tell("", json!({ "t": "99" }), None);
        story.tell("", json!({ "temperature": 99 }), None);
        assert_eq!(story.rules.all[0].doubts.undecided(), Some(2));
        story.heat(20.0);
        story.heat(20.0);
        assert_eq!(story.rules.all[0].doubts.undecided(), None);
    }
}

#[test]
fn a_device_that_was_away_replays_its_own_time() {
    let rule = json!({ "time": "device", "late": "1m", "window": { "tumbling": "10m" }, "raise": "max(body.t) > 80" });
    let mut story = Story::of("hot", rule);
    let yesterday = Timestamp(START - 24 * 60 * MIN);
    let tell = |story: &mut Story, minute: u64, t: f64| {
        story.tell("", json!({ "t": t }), Some(yesterday.plus_millis(minute * MIN)));
    };
    for (minute, t) in [(0, 20.0), (5, 99.0), (10, 20.0)] {
        tell(&mut story, minute, t);
    }
    assert_eq!(story.changes(), [""; 0], "the first window may still get something");
    tell(&mut story, 12, 20.0);
    story.wait(SEC);
    tell(&mut story, 13, 20.0);
    assert_eq!(story.changes(), ["raised"]);
    tell(&mut story, 1, 99.0);
    let track = &story.state.rules.as_deref().unwrap().all[0];
    assert_eq!(track.head.untimely.late, 1);
    // What comes no more ends its windows as well.
    story.wait(10 * MIN);
    assert_eq!(story.changes(), ["cleared"]);
}

#[test]
fn an_alarm_can_be_acknowledged_snoozed_and_latched() {
    let rule = json!({ "raise": "body.t > 80", "latch": true, "then": [{ "webhook": "pager" }] });
    let mut story = Story::of("hot", rule);
    let ask = |story: &mut Story, acknowledges: bool| {
        let (rule, by, note) = ("hot".to_owned(), "Ada".to_owned(), "on my way".to_owned());
        let until = story.now.plus_millis(10 * MIN);
        let ask = match acknowledges {
            true => RuleAsk::Acknowledge { rule, by, note },
            false => RuleAsk::Snooze { rule, until, by, note },
        };
        story.ask(Command::Rules(ask));
    };
    story.heat(81.0);
    ask(&mut story, false);
    assert_eq!(story.alarm().unwrap().state().name(), "snoozed");
    story.wait(10 * MIN);
    assert_eq!(story.changes(), ["raised", "snoozed", "woke"]);
    story.heat(20.0);
    assert_eq!(story.alarm().unwrap().state().name(), "latched");
    story.heat(81.0);
    story.heat(20.0);
    assert_eq!(story.changes(), ["latched", "returned", "latched"]);
    ask(&mut story, true);
    assert_eq!(story.changes(), ["cleared"]);
    let tracks = story.state.rules.as_deref().unwrap();
    let owed: Vec<Change> = tracks.owed.iter().map(|owed| owed.change).collect();
    assert_eq!(owed, [Change::Raised, Change::Woke, Change::Cleared]);
    assert_eq!(tracks.owed[2].alarm.acknowledged.as_ref().unwrap().1, "Ada");
    let numbers = tracks.owed.iter().map(|owed| owed.number).collect();
    story.ask(Command::Rules(RuleAsk::Settle(Settled::Died(numbers, "gone".into()))));
    assert!(story
        .state
        .due()
        .notices
        .is_some_and(|due| due.0 > story.now.0 + 365 * 24 * 60 * MIN));
    story.ask(Command::Rules(RuleAsk::Settle(Settled::Replayed(vec![1]))));
    assert_eq!(story.state.due().notices, Some(story.now));
    story.ask(Command::Rules(RuleAsk::Settle(Settled::Sent(vec![1]))));
    story.ask(Command::Rules(RuleAsk::Settle(Settled::Dropped(vec![2, 3]))));
    let tracks = story.state.rules.as_deref().unwrap();
    assert_eq!((tracks.owed.len(), tracks.dead.len()), (0, 0));
}

#[test]
fn what_a_rule_wants_done_follows_from_its_alarm() {
    let rule = json!({ "raise": "body.t > 80", "then": [{ "twin": { "desired": { "fan": "on" } } }, { "message": { "body": "hot" } }],
        "after": [{ "twin": { "desired": { "fan": "off" } } }] });
    let mut story = Story::of("hot", rule.clone());
    story.heat(81.0);
    let wanted = deeds(&story.rules, &std::mem::take(&mut story.events));
    assert_eq!(wanted.len(), 2);
    assert!(matches!(&wanted[1].command, Command::EnqueueMessage { message, .. } if message.id.starts_with("hot-")));
    story.heat(20.0);
    let wanted = deeds(&story.rules, &story.events);
    assert!(matches!(&wanted[..], [deed] if matches!(deed.command, Command::UpdateTwin { .. })));
    let mut tried = rule;
    tried["mode"] = json!("shadow");
    let mut story = Story::of("hot", tried);
    story.heat(81.0);
    assert_eq!(deeds(&story.rules, &story.events), []);
    assert!(story.alarm().unwrap().shadow);
}

/// The first thing that is wrong is named, with what to write instead.
#[test]
fn mistakes_are_named() {
    for (rule, expected) in [
        (json!({}), "say when it raises an alarm"),
        (json!({ "raize": "true" }), "unknown field `raize`"),
        (
            json!({ "raise": "temperature > 80" }),
            "a value of a message is named as body.temperature",
        ),
        (json!({ "raise": "avg(body.t) > 80" }), "window = { tumbling"),
        (
            json!({ "raise": "body.t > 80", "window": { "tumbling": "5m" } }),
            "write avg(body.t), max(body.t) or last(body.t)",
        ),
        (
            json!({ "raise": "body.t" , "where": "avg(body.t) > 1" }),
            "stand in raise",
        ),
        (json!({ "raise": "body.floor-2 > 1" }), "a minus stands between spaces"),
        (
            json!({ "raise": "avg(max(body.t)) > 1" }),
            "what another function has gathered",
        ),
        (json!({ "silent": "10m", "raise": "true" }), "write a rule for each"),
        (json!({ "silent": "1s" }), "10s to 90d are allowed"),
        (
            json!({ "raise": "true", "hold": "ten minutes" }),
            "hold: \"ten minutes\" is no duration",
        ),
        (
            json!({ "raise": "true", "severity": "fatal" }),
            "info, warning, critical",
        ),
        (
            json!({ "raise": "true", "then": [{}] }),
            "then: each part says exactly one thing",
        ),
        (
            json!({ "raise": "true", "then": [{ "webhook": "a", "email": "b" }] }),
            "exactly one thing",
        ),
        (
            json!({ "raise": "true", "then": [{ "twin": { "desired": 7 } }] }),
            "then: section desired",
        ),
        (
            json!({ "raise": "avg(body.a) + avg(body.b) + avg(body.c) > 1", "window": { "hopping": ["1h", "1m"] } }),
            "60 parts with 3 values",
        ),
    ] {
        let reason = Rule::read("x", 1, &rule.to_string()).unwrap_err();
        assert!(reason.contains(expected), "{rule}: {reason}");
    }
    assert!(Rule::read("x", 1, r#"{"raise":"true","mode":"off"}"#)
        .unwrap()
        .is_none());
}
