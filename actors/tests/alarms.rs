//! Tests of rule evaluation as a device actor performs it: raising and clearing alarms, and queueing notifications.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use actors::device::{
    apply, decide, AuthProof, CloseCause, Command, DeviceState, Event, OpenSession, Policy, Precondition, SectionWrite,
    TelemetryMessage, TwinSection, WriteMode, WriteOrigin,
};
use actors::id::{DeviceId, DeviceKey, GatewayId, TenantId};
use actors::rules::{
    device_actions, evaluate_rules, Alarm, AlarmTransition, LookupTable, NotificationOutcome, Rule, RuleEvalCache,
    RuleRequest, RuleSet, TenantRules,
};
use actors::time::{ClockSteps, Timestamp};
use serde_json::{json, Value};

#[path = "alarms/anomalies.rs"]
mod anomalies;
#[path = "alarms/components.rs"]
mod components;
#[path = "alarms/edge_order.rs"]
mod edge_order;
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
#[path = "alarms/sparkplug.rs"]
mod sparkplug;

const SEC: u64 = 1_000;
const MIN: u64 = 60 * SEC;
const START: u64 = 1_800_000_000_000;

/// Test fixture with one device and the rules that apply to it.
struct RuleFixture {
    key: DeviceKey,
    state: DeviceState,
    cache: RuleEvalCache,
    rules: Arc<TenantRules>,
    policy: Policy,
    now: Timestamp,
    /// The events since the test last took them.
    events: Vec<Event>,
}

fn rules(all: &[(&str, Value)]) -> Arc<TenantRules> {
    let read = |(name, text): &(&str, Value)| Rule::compile(name, 7, &text.to_string()).unwrap().map(Arc::new);
    let tables = [(
        "limits".to_owned(),
        Arc::new(LookupTable::parse(r#"[{"tags.kind":"pump","max":80},{"tags.kind":"fan","max":60}]"#).unwrap()),
    )];
    Arc::new(TenantRules::new(
        1,
        all.iter().filter_map(read).collect(),
        tables.into(),
    ))
}

impl RuleFixture {
    fn with_rule(name: &str, rule: Value) -> Self {
        Self::with_device("pump-1", name, rule)
    }

    fn with_device(id: &str, name: &str, rule: Value) -> Self {
        let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(id).unwrap());
        let rules = rules(&[(name, rule)]);
        let rule_set = RuleSet::new(1, rules.all.iter().map(|rule| (TenantId::DEFAULT, rule.clone())));
        let mut fixture = Self {
            key,
            state: DeviceState::default(),
            cache: RuleEvalCache::default(),
            rules,
            policy: Policy {
                open_devices: true,
                rules: Arc::new(rule_set),
                ..Policy::default()
            },
            now: Timestamp(START),
            events: Vec::new(),
        };
        fixture.execute(Command::register());
        fixture
    }

    fn execute(&mut self, command: Command) {
        let mut events = decide(&self.key, &self.state, &command, &self.policy, self.now).unwrap();
        for event in &events {
            apply(&mut self.state, event, self.now).unwrap();
        }
        let is_forced = matches!(command, Command::Rules(RuleRequest::Reevaluate));
        let rule_events = evaluate_rules(
            &mut self.cache,
            (&self.key, &mut self.state),
            (&events, is_forced),
            (&self.rules, &ClockSteps::default()),
            self.now,
        );
        events.extend(rule_events);
        self.events.extend(events);
    }

    /// Advances time in steps of one second and re-evaluates the device when it is due, as the sweep does.
    fn advance(&mut self, ms: u64) {
        let end = self.now.plus_millis(ms);
        while self.now < end {
            self.now = self.now.plus_millis(SEC).min(end);
            if self.state.due().rules.is_some_and(|due| due <= self.now) {
                self.execute(Command::Rules(RuleRequest::Reevaluate));
            }
        }
    }

    fn send(&mut self, stream: &str, body: Value, device_time: Option<Timestamp>) {
        self.execute(Command::RecordTelemetry {
            origin: WriteOrigin::Operator,
            telemetry: TelemetryMessage {
                stream: stream.into(),
                body: body.to_string().into_bytes(),
                device_time,
                ..TelemetryMessage::default()
            },
        });
    }

    fn send_temperature(&mut self, t: f64) {
        self.send("", json!({ "t": t }), None);
    }

    fn write(&mut self, section: TwinSection, json: Value) {
        self.execute(Command::UpdateTwin {
            origin: WriteOrigin::Operator,
            writes: vec![SectionWrite {
                section,
                mode: WriteMode::Merge,
                json: json.to_string(),
            }],
            condition: None,
        });
    }

    /// Takes the alarm transitions since the last call.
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
fn threshold_raises_once_and_clears_with_hysteresis() {
    let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": "body.t > 80", "clear": "body.t < 75" }));
    for t in [20.0, 81.0, 90.0, 78.0, 79.0] {
        fixture.send_temperature(t);
    }
    assert_eq!(fixture.changes(), ["raised"]);
    assert_eq!(fixture.values(), json!({ "body.t": 81 }));
    // A missing value does not change the alarm.
    fixture.send("", json!({ "p": 1 }), None);
    fixture.advance(10 * MIN);
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.send_temperature(74.0);
    assert_eq!(fixture.changes(), ["cleared"]);
    let tracks = fixture.state.rules.as_deref().unwrap();
    assert_eq!(
        (tracks.all.len(), tracks.ended.len()),
        (0, 1),
        "only the record of the ended alarm remains"
    );
}

#[test]
fn unchanged_alarm_state_writes_no_events() {
    let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": "body.t > 80" }));
    fixture.send_temperature(20.0);
    fixture.events.clear();
    fixture.send_temperature(21.0);
    assert_eq!(fixture.events.len(), 1, "{:?}", fixture.events);
    fixture.send_temperature(99.0);
    fixture.events.clear();
    fixture.send_temperature(98.0);
    assert_eq!(fixture.events.len(), 1, "{:?}", fixture.events);
}

#[test]
fn hold_expires_without_another_message() {
    let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": "body.t > 80", "hold": "10m" }));
    fixture.send_temperature(81.0);
    fixture.advance(9 * MIN);
    fixture.send_temperature(70.0);
    fixture.advance(5 * MIN);
    assert_eq!(fixture.changes(), ["began", "passed"]);
    fixture.send_temperature(81.0);
    fixture.advance(10 * MIN - SEC);
    assert_eq!(fixture.changes(), ["began"]);
    fixture.advance(SEC);
    assert_eq!(fixture.changes(), ["raised"]);
    assert_eq!(fixture.alarm().unwrap().since, Timestamp(START + 14 * MIN));
}

#[test]
fn inactivity_is_detected_on_time_without_extra_writes() {
    let mut fixture = RuleFixture::with_rule("silent", json!({ "silent": "10m" }));
    fixture.advance(5 * MIN);
    fixture.send_temperature(1.0);
    fixture.events.clear();
    for _ in 0..20 {
        fixture.advance(MIN / 2);
        fixture.send_temperature(1.0);
    }
    let others = fixture
        .events
        .iter()
        .filter(|event| !matches!(event, Event::TelemetryRecorded(_)));
    assert!(
        others.count() <= 2,
        "about one timer evaluation in ten minutes: {:?}",
        fixture.events
    );
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.advance(10 * MIN - SEC);
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.advance(SEC);
    assert_eq!(fixture.changes(), ["raised"]);
    fixture.advance(60 * MIN);
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.send_temperature(1.0);
    assert_eq!(fixture.changes(), ["cleared"]);
    fixture.advance(10 * MIN);
    assert_eq!(fixture.changes(), ["raised"]);
    fixture.execute(Command::DeleteDevice {
        condition: Precondition::None,
    });
    assert_eq!(fixture.changes(), ["cleared"]);
    assert_eq!(fixture.state.rules, None);
}

#[test]
fn inactivity_can_be_detected_per_stream() {
    let mut fixture = RuleFixture::with_rule("silent", json!({ "where": "stream = 'climate'", "silent": "10m" }));
    for _ in 0..11 {
        fixture.send("power", json!(1), None);
        fixture.advance(MIN);
    }
    assert_eq!(fixture.changes(), ["raised"]);
    fixture.send("climate", json!(1), None);
    assert_eq!(fixture.changes(), ["cleared"]);
}

#[test]
fn inactivity_applies_only_to_the_selected_devices() {
    for condition in [
        "id = 'pump-1'",
        "device = 'pump-1'",
        "device LIKE 'pump-%' AND stream = 'climate'",
        "device IN ('pump-1') OR tags.site = 'north'",
    ] {
        for (device, expected) in [("pump-1", &["raised"][..]), ("lamp", &[])] {
            let mut fixture =
                RuleFixture::with_device(device, "silent", json!({ "where": condition, "silent": "10m" }));
            fixture.advance(11 * MIN);
            assert_eq!(fixture.changes(), expected, "{device}, {condition}");
        }
    }
}

#[test]
fn window_closes_on_time_and_empty_window_does_not_clear() {
    let rule = json!({ "window": { "tumbling": "5m" }, "let": { "t": "avg(body.t)", "n": "count()" },
        "raise": "t > 80 AND n >= 3", "clear": "t < 70" });
    let mut fixture = RuleFixture::with_rule("hot", rule);
    for t in [90.0, 100.0, 80.0] {
        fixture.send_temperature(t);
        fixture.advance(MIN);
    }
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.advance(2 * MIN);
    assert_eq!(fixture.changes(), ["raised"]);
    assert_eq!(fixture.values(), json!({ "t": 90, "n": 3 }));
    fixture.advance(60 * MIN);
    fixture.send_temperature(75.0);
    fixture.advance(10 * MIN);
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.send_temperature(60.0);
    fixture.advance(5 * MIN);
    assert_eq!(fixture.changes(), ["cleared"]);
}

#[test]
fn empty_window_has_count_zero() {
    let mut fixture = RuleFixture::with_rule("few", json!({ "window": { "tumbling": "1m" }, "raise": "count() < 2" }));
    for _ in 0..2 {
        fixture.send_temperature(1.0);
        fixture.send_temperature(1.0);
        fixture.advance(MIN);
    }
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.advance(MIN);
    assert_eq!(fixture.changes(), ["raised"]);
    assert_eq!(
        fixture.state.due().rules,
        None,
        "further empty windows need no evaluation"
    );
}

#[test]
fn hopping_windows_overlap() {
    let rule = json!({ "window": { "hopping": ["3m", "1m"] }, "raise": "sum(body.t) >= 6" });
    let mut fixture = RuleFixture::with_rule("sum", rule);
    for _ in 0..2 {
        fixture.send_temperature(2.0);
        fixture.advance(MIN);
    }
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.send_temperature(2.0);
    fixture.advance(MIN);
    assert_eq!(fixture.changes(), ["raised"]);
    fixture.send_temperature(0.0);
    fixture.advance(MIN);
    assert_eq!(fixture.changes(), ["cleared"]);
}

#[test]
fn session_windows_close_on_gap_and_last_windows_slide() {
    let mut fixture = RuleFixture::with_rule(
        "burst",
        json!({ "window": { "session": "90s" }, "raise": "count() >= 3" }),
    );
    for _ in 0..3 {
        fixture.send_temperature(1.0);
        fixture.advance(MIN);
    }
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.advance(MIN / 2);
    assert_eq!(fixture.changes(), ["raised"]);
    let mut fixture = RuleFixture::with_rule("last", json!({ "window": { "last": 3 }, "raise": "min(body.t) > 5" }));
    for t in [9.0, 1.0, 8.0, 8.0] {
        fixture.send_temperature(t);
    }
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.send_temperature(8.0);
    assert_eq!(fixture.changes(), ["raised"]);
}

#[test]
fn changed_and_rate_compare_two_messages() {
    let mut fixture = RuleFixture::with_rule(
        "door",
        json!({ "raise": "changed(body.door)", "clear": "NOT changed(body.door)" }),
    );
    for (door, expected) in [
        ("open", None),
        ("open", None),
        ("shut", Some("raised")),
        ("shut", Some("cleared")),
    ] {
        fixture.send("", json!({ "door": door }), None);
        assert_eq!(fixture.changes(), Vec::from_iter(expected), "{door}");
    }
    let mut fixture = RuleFixture::with_rule("fast", json!({ "raise": "rate(body.t) > 1" }));
    for (t, expected) in [
        (0.0, None),
        (5.0, None),
        (16.0, Some("raised")),
        (17.0, Some("cleared")),
    ] {
        fixture.send_temperature(t);
        fixture.advance(10 * SEC);
        assert_eq!(fixture.changes(), Vec::from_iter(expected), "{t}");
    }
}

#[test]
fn twins_select_devices_and_tables_supply_thresholds() {
    let rule = json!({ "where": "tags.kind IS NOT NULL AND stream = ''", "raise": "body.t > ref.limits.max",
        "clear": "body.t < ref.limits.max - 5" });
    let mut fixture = RuleFixture::with_rule("hot", rule);
    fixture.send_temperature(99.0);
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.write(TwinSection::Tags, json!({ "kind": "fan" }));
    fixture.send_temperature(61.0);
    assert_eq!(fixture.changes(), ["raised"]);
    fixture.write(TwinSection::Tags, json!({ "kind": "pump" }));
    fixture.send_temperature(76.0);
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.write(TwinSection::Tags, json!({ "kind": null }));
    assert_eq!(fixture.changes(), ["cleared"]);
}

#[test]
fn rules_evaluate_session_and_twin_events() {
    let mut fixture = RuleFixture::with_rule(
        "away",
        json!({ "on": "session", "raise": "change = 'disconnected' AND cause = 'abrupt'", "clear": "change = 'connected'" }),
    );
    let open = || {
        Command::OpenSession(Box::new(OpenSession {
            gateway: GatewayId { node: 1, boot: 1 },
            clean_start: true,
            expiry_secs: 0,
            keep_alive_secs: 60,
            protocol: 5,
            will: None,
            via: None,
            proof: AuthProof::Nothing,
            connect_id: 0,
            model: None,
        }))
    };
    fixture.execute(open());
    fixture.execute(Command::CloseSession {
        generation: 1,
        cause: CloseCause::Abrupt,
    });
    assert_eq!(fixture.changes(), ["raised"]);
    fixture.execute(open());
    assert_eq!(fixture.changes(), ["cleared"]);
    let mut fixture = RuleFixture::with_rule(
        "old",
        json!({ "on": "twin", "where": "section = 'tags'", "raise": "body.fw = '1'" }),
    );
    fixture.write(TwinSection::Tags, json!({ "fw": "1" }));
    fixture.write(TwinSection::Desired, json!({ "fw": "2" }));
    assert_eq!(fixture.changes(), ["raised"]);
    fixture.write(TwinSection::Tags, json!({ "fw": "2" }));
    assert_eq!(fixture.changes(), ["cleared"]);
}

#[test]
fn future_event_time_is_counted_and_ignored() {
    let rule = json!({ "time": "device", "early": "1m", "window": { "tumbling": "1m" }, "raise": "max(body.t) > 80" });
    let mut fixture = RuleFixture::with_rule("hot", rule);
    fixture.send("", json!({ "t": 99 }), Some(Timestamp(START + 2 * MIN)));
    let head = fixture.state.rules.as_deref().unwrap().all[0].head;
    assert_eq!((u64::from(head.untimely), head.newest), (1 << 32, Some(fixture.now)));
}

#[test]
fn always_null_condition_is_detected() {
    for window in [
        json!({ "raise": "body.t > 80" }),
        json!({ "raise": "max(body.t) > 80", "window": { "last": 2 } }),
    ] {
        let mut fixture = RuleFixture::with_rule("hot", window);
        fixture.send("", json!({ "t": "99" }), None);
        fixture.send("", json!({ "temperature": 99 }), None);
        assert_eq!(fixture.rules.all[0].undecided.undecided(), Some(2));
        fixture.send_temperature(20.0);
        fixture.send_temperature(20.0);
        assert_eq!(fixture.rules.all[0].undecided.undecided(), None);
    }
}

#[test]
fn backlog_is_evaluated_by_event_time() {
    let rule = json!({ "time": "device", "late": "1m", "window": { "tumbling": "10m" }, "raise": "max(body.t) > 80" });
    let mut fixture = RuleFixture::with_rule("hot", rule);
    let yesterday = Timestamp(START - 24 * 60 * MIN);
    let send = |fixture: &mut RuleFixture, minute: u64, t: f64| {
        fixture.send("", json!({ "t": t }), Some(yesterday.plus_millis(minute * MIN)));
    };
    for (minute, t) in [(0, 20.0), (5, 99.0), (10, 20.0)] {
        send(&mut fixture, minute, t);
    }
    assert_eq!(
        fixture.changes(),
        [""; 0],
        "the first window can still receive readings"
    );
    send(&mut fixture, 12, 20.0);
    fixture.advance(SEC);
    send(&mut fixture, 13, 20.0);
    assert_eq!(fixture.changes(), ["raised"]);
    send(&mut fixture, 1, 99.0);
    let track = &fixture.state.rules.as_deref().unwrap().all[0];
    assert_eq!(track.head.untimely.late, 1);
    // Windows also close when no more readings arrive.
    fixture.advance(10 * MIN);
    assert_eq!(fixture.changes(), ["cleared"]);
}

#[test]
fn an_alarm_can_be_acknowledged_snoozed_and_latched() {
    let rule = json!({ "raise": "body.t > 80", "latch": true, "then": [{ "webhook": "pager" }] });
    let mut fixture = RuleFixture::with_rule("hot", rule);
    let request = |fixture: &mut RuleFixture, acknowledges: bool| {
        let (rule, by, note) = ("hot".to_owned(), "Ada".to_owned(), "on my way".to_owned());
        let until = fixture.now.plus_millis(10 * MIN);
        let request = if acknowledges {
            RuleRequest::Acknowledge { rule, by, note }
        } else {
            RuleRequest::Snooze { rule, until, by, note }
        };
        fixture.execute(Command::Rules(request));
    };
    fixture.send_temperature(81.0);
    request(&mut fixture, false);
    assert_eq!(fixture.alarm().unwrap().state().name(), "snoozed");
    fixture.advance(10 * MIN);
    assert_eq!(fixture.changes(), ["raised", "snoozed", "woke"]);
    fixture.send_temperature(20.0);
    assert_eq!(fixture.alarm().unwrap().state().name(), "latched");
    fixture.send_temperature(81.0);
    fixture.send_temperature(20.0);
    assert_eq!(fixture.changes(), ["latched", "returned", "latched"]);
    request(&mut fixture, true);
    assert_eq!(fixture.changes(), ["cleared"]);
    let tracks = fixture.state.rules.as_deref().unwrap();
    let pending: Vec<AlarmTransition> = tracks.pending.iter().map(|pending| pending.change).collect();
    assert_eq!(
        pending,
        [AlarmTransition::Raised, AlarmTransition::Woke, AlarmTransition::Cleared]
    );
    assert_eq!(tracks.pending[2].alarm.acknowledged.as_ref().unwrap().1, "Ada");
    let numbers = tracks.pending.iter().map(|pending| pending.number).collect();
    fixture.execute(Command::Rules(RuleRequest::Settle(NotificationOutcome::Died(
        numbers,
        "gone".into(),
    ))));
    assert!(fixture
        .state
        .due()
        .notifications
        .is_some_and(|due| due.0 > fixture.now.0 + 365 * 24 * 60 * MIN));
    fixture.execute(Command::Rules(RuleRequest::Settle(NotificationOutcome::Replayed(
        vec![1],
    ))));
    assert_eq!(fixture.state.due().notifications, Some(fixture.now));
    fixture.execute(Command::Rules(RuleRequest::Settle(NotificationOutcome::Sent(vec![1]))));
    fixture.execute(Command::Rules(RuleRequest::Settle(NotificationOutcome::Dropped(vec![
        2, 3,
    ]))));
    let tracks = fixture.state.rules.as_deref().unwrap();
    assert_eq!((tracks.pending.len(), tracks.dead.len()), (0, 0));
}

#[test]
fn alarm_transitions_trigger_device_actions() {
    let rule = json!({ "raise": "body.t > 80", "then": [{ "twin": { "desired": { "fan": "on" } } }, { "message": { "body": "hot" } }],
        "after": [{ "twin": { "desired": { "fan": "off" } } }] });
    let mut fixture = RuleFixture::with_rule("hot", rule.clone());
    fixture.send_temperature(81.0);
    let actions = device_actions(&fixture.rules, &std::mem::take(&mut fixture.events));
    assert_eq!(actions.len(), 2);
    assert!(matches!(&actions[1].command, Command::EnqueueMessage { message, .. } if message.id.starts_with("hot-")));
    fixture.send_temperature(20.0);
    let actions = device_actions(&fixture.rules, &fixture.events);
    assert!(matches!(&actions[..], [action] if matches!(action.command, Command::UpdateTwin { .. })));
    let mut shadow_rule = rule;
    shadow_rule["mode"] = json!("shadow");
    let mut fixture = RuleFixture::with_rule("hot", shadow_rule);
    fixture.send_temperature(81.0);
    assert_eq!(device_actions(&fixture.rules, &fixture.events), []);
    assert!(fixture.alarm().unwrap().shadow);
}

/// The error names the first problem and suggests a fix.
#[test]
fn invalid_rules_are_rejected_with_a_reason() {
    for (rule, expected) in [
        (json!({}), "a rule needs an alarm condition"),
        (json!({ "raize": "true" }), "unknown field `raize`"),
        (
            json!({ "raise": "temperature > 80" }),
            "to refer to a message value, write body.temperature",
        ),
        (json!({ "raise": "avg(body.t) > 80" }), "window = { tumbling"),
        (
            json!({ "raise": "body.t > 80", "window": { "tumbling": "5m" } }),
            "write avg(body.t), max(body.t) or last(body.t)",
        ),
        (
            json!({ "raise": "body.t" , "where": "avg(body.t) > 1" }),
            "use aggregates such as avg() in raise",
        ),
        (json!({ "raise": "body.floor-2 > 1" }), "put spaces around a minus sign"),
        (
            json!({ "raise": "avg(max(body.t)) > 1" }),
            "must not contain another aggregate function",
        ),
        (json!({ "silent": "10m", "raise": "true" }), "write a rule for each"),
        (json!({ "silent": "1s" }), "10s to 90d are allowed"),
        (
            json!({ "raise": "true", "hold": "ten minutes" }),
            "hold: \"ten minutes\" is not a duration",
        ),
        (
            json!({ "raise": "true", "severity": "fatal" }),
            "info, warning, critical",
        ),
        (
            json!({ "raise": "true", "then": [{}] }),
            "then: each action must have exactly one of",
        ),
        (
            json!({ "raise": "true", "then": [{ "webhook": "a", "email": "b" }] }),
            "exactly one of",
        ),
        (
            json!({ "raise": "true", "then": [{ "twin": { "desired": 7 } }] }),
            "then: section desired",
        ),
        (
            json!({ "raise": "avg(body.a) + avg(body.b) + avg(body.c) > 1", "window": { "hopping": ["1h", "1m"] } }),
            "60 panes with 3 aggregates",
        ),
    ] {
        let reason = Rule::compile("x", 1, &rule.to_string()).unwrap_err();
        assert!(reason.contains(expected), "{rule}: {reason}");
    }
    assert!(Rule::compile("x", 1, r#"{"raise":"true","mode":"off"}"#)
        .unwrap()
        .is_none());
}
