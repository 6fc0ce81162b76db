//! Tests of rule edits, manually cleared alarms, server outages, and readings that cannot be evaluated.

use actors::rules::{evaluate_rules_after_outages, GroupWindow, Outage, RecentOutages, Severity};

use super::*;

impl RuleFixture {
    /// Installs the next revision of the only rule, without applying it to the device.
    fn install(&mut self, text: &Value, knows_previous: bool) {
        let previous = self.rules.all[0].clone();
        let revision = previous.revision + 1;
        let rule = Rule::compile(&previous.name, revision, &text.to_string());
        let rule = rule.unwrap().unwrap();
        let rule = if knows_previous {
            rule.replacing(&previous, self.now)
        } else {
            rule
        };
        let rule_set = RuleSet::new(revision, [(TenantId::DEFAULT, Arc::new(rule))]);
        self.rules = rule_set.for_tenant(TenantId::DEFAULT).unwrap().clone();
        self.policy.rules = Arc::new(rule_set);
    }

    /// Edits the rule and applies it to the device, twice: the second time must change nothing.
    pub(super) fn apply_edit(&mut self, text: Value) {
        self.events.clear();
        self.install(&text, true);
        self.execute(Command::Rules(RuleRequest::ApplyEdits));
        let count = self.events.len();
        self.execute(Command::Rules(RuleRequest::ApplyEdits));
        assert_eq!(self.events.len(), count, "{:?}", self.events);
    }

    fn clear_manually(&mut self) {
        let (rule, by, note) = (self.rules.all[0].name.clone(), "Ada".into(), "replaced".into());
        self.execute(Command::Rules(RuleRequest::Clear { rule, by, note }));
    }

    /// All pending notifications, oldest first.
    fn notifications(&self) -> Vec<String> {
        let pending = self.state.rules.iter().flat_map(|tracks| &tracks.pending);
        pending
            .map(|pending| format!("{} {}", pending.change.name(), pending.to))
            .collect()
    }

    fn skip_counts(&self) -> Vec<(&'static str, u64)> {
        let counts = self.rules.all[0].unevaluated.counts().into_iter();
        counts.map(|counted| (counted.reason.name(), counted.count)).collect()
    }
}

fn with(rule: &Value, key: &str, value: Value) -> Value {
    let mut rule = rule.clone();
    rule[key] = value;
    rule
}

fn hot() -> Value {
    json!({ "raise": "body.t > 80", "then": [{ "webhook": "pager" }, { "twin": { "desired": { "fan": "on" } } }] })
}

#[test]
fn a_reading_from_before_the_open_alarm_is_counted_as_late() {
    let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": "body.t > 80" }));
    fixture.send("", json!({ "t": 95 }), None);
    fixture.apply_edit(json!({ "raise": "body.t > 80", "time": "device" }));
    let before_the_alarm = fixture.now.minus_millis(60 * MIN);
    fixture.send("", json!({ "t": 20 }), Some(before_the_alarm));
    assert!(fixture.alarm().is_some());
    assert_eq!(fixture.skip_counts(), [("late", 1)]);
    fixture.send("", json!({ "t": 20 }), Some(fixture.now));
    assert!(fixture.alarm().is_none());
}

#[test]
fn an_open_shadow_alarm_is_raised_when_its_rule_goes_live() {
    let mut fixture = RuleFixture::with_rule("hot", with(&hot(), "mode", json!("shadow")));
    fixture.send_temperature(95.0);
    fixture.apply_edit(hot());
    assert_eq!(fixture.notifications(), ["raised webhook/pager"]);
    assert_eq!(device_actions(&fixture.rules, &fixture.events).len(), 1);
    assert!(!fixture.alarm().unwrap().shadow);
    // After a switch back to shadow mode, the destination is still notified of the clear.
    fixture.apply_edit(with(&hot(), "mode", json!("shadow")));
    fixture.send_temperature(20.0);
    assert_eq!(
        fixture.notifications(),
        ["raised webhook/pager", "cleared webhook/pager"]
    );
}

#[test]
fn a_pending_alarm_follows_hold_severity_and_mode() {
    let mut fixture = RuleFixture::with_rule("hot", with(&hot(), "hold", json!("1d")));
    fixture.send_temperature(95.0);
    fixture.advance(MIN);
    fixture.apply_edit(
        json!({ "raise": "body.t > 80", "hold": "2m", "severity": "info", "mode": "shadow",
        "then": [{ "webhook": "pager" }] }),
    );
    fixture.advance(MIN - SEC);
    assert_eq!(fixture.alarm().unwrap().raised_at, None);
    fixture.advance(SEC);
    let alarm = fixture.alarm().unwrap();
    assert_eq!((alarm.raised_at, alarm.severity), (Some(fixture.now), Severity::Info));
    assert_eq!(fixture.notifications(), [""; 0]);
}

#[test]
fn an_open_alarm_follows_severity_and_destinations() {
    let mut fixture = RuleFixture::with_rule("hot", hot());
    fixture.send_temperature(95.0);
    fixture.apply_edit(with(&hot(), "severity", json!("info")));
    assert_eq!(fixture.changes(), ["edited"]);
    assert_eq!(fixture.notifications().len(), 1, "a lower severity is not announced");
    let critical = with(&hot(), "severity", json!("critical"));
    fixture.apply_edit(critical.clone());
    assert_eq!(fixture.alarm().unwrap().severity, Severity::Critical);
    assert_eq!(
        device_actions(&fixture.rules, &fixture.events),
        [],
        "device actions ran again"
    );
    fixture.apply_edit(with(&critical, "then", json!([{ "webhook": "chat" }])));
    fixture.send_temperature(20.0);
    let expected = [
        "raised webhook/pager",
        "raised webhook/pager",
        "raised webhook/chat",
        "cleared webhook/chat",
        "cleared webhook/pager",
    ];
    assert_eq!(fixture.notifications(), expected);
}

#[test]
fn a_narrowed_condition_clears_the_alarms_of_excluded_devices() {
    let narrowed = with(&hot(), "where", json!("tags.kind = 'pump'"));
    for is_by_message in [false, true] {
        let mut fixture = RuleFixture::with_rule("hot", hot());
        fixture.send_temperature(95.0);
        fixture.install(&narrowed, true);
        if is_by_message {
            fixture.send_temperature(95.0)
        } else {
            fixture.execute(Command::Rules(RuleRequest::ApplyEdits))
        }
        assert_eq!(fixture.changes(), ["raised", "cleared"]);
    }
}

#[test]
fn excluding_messages_clears_open_alarms_and_including_more_does_not() {
    for (before, after, is_cleared) in [
        ("", "stream = 'b'", true),
        ("stream IN ('a', 'b')", "stream = 'b'", true),
        ("body.t > 0", "body.t > 0 AND stream = 'b'", true),
        ("stream = 'a'", "", false),
        ("stream = 'a'", "stream = 'a' AND id = 'pump-1'", false),
        ("stream = 'a'", "stream = 'a' OR stream = 'b'", false),
        ("stream = 'a'", "stream IN ('a', 'b')", false),
        ("body.t > 0 AND stream = 'a'", "stream = 'a'", false),
    ] {
        let mut fixture = RuleFixture::with_rule("hot", with(&hot(), "where", json!(before)));
        fixture.send("a", json!({ "t": 95 }), None);
        fixture.advance(SEC);
        let edited = with(&hot(), "where", json!(after));
        fixture.apply_edit(edited.clone());
        assert_eq!(fixture.alarm().is_none(), is_cleared, "{before} to {after}");
        // An alarm of the new revision survives the next edit.
        fixture.send("b", json!({ "t": 95 }), None);
        fixture.advance(SEC);
        fixture.apply_edit(with(&edited, "about", json!("pumps")));
        assert!(fixture.alarm().is_some(), "{before} to {after}");
    }
}

#[test]
fn a_latched_alarm_ends_when_the_latch_is_removed() {
    let rule = json!({ "silent": "10s", "latch": true });
    let mut fixture = RuleFixture::with_rule("quiet", rule.clone());
    fixture.advance(MIN);
    fixture.send_temperature(20.0);
    fixture.apply_edit(with(&rule, "silent", json!("1h")));
    assert_eq!(fixture.alarm().unwrap().state().name(), "latched");
    fixture.apply_edit(json!({ "silent": "1h" }));
    assert_eq!(fixture.changes(), ["cleared"]);
}

#[test]
fn silence_counts_from_the_last_message_by_the_new_duration() {
    let mut fixture = RuleFixture::with_rule("quiet", json!({ "silent": "1d" }));
    fixture.send_temperature(20.0);
    fixture.advance(4 * SEC);
    fixture.apply_edit(json!({ "silent": "10s" }));
    fixture.advance(5 * SEC);
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.advance(SEC);
    assert_eq!(fixture.changes(), ["raised"]);
    fixture.apply_edit(json!({ "silent": "1m" }));
    assert_eq!(fixture.changes(), ["cleared"]);
    fixture.advance(50 * SEC);
    assert_eq!(fixture.changes(), ["raised"]);
}

#[test]
fn a_rule_that_becomes_a_silence_rule_starts_its_timer() {
    let mut fixture = RuleFixture::with_rule("hot", hot());
    fixture.send_temperature(95.0);
    fixture.apply_edit(json!({ "silent": "10s" }));
    fixture.advance(10 * SEC);
    assert_eq!(fixture.changes(), ["cleared", "raised"]);
}

#[test]
fn window_survives_edit_unless_aggregates_change() {
    let rule = json!({ "window": { "tumbling": "1m" }, "raise": "sum(body.t) > 500" });
    for (raise, knows_previous, expected) in [
        ("sum(body.t) > 100", true, &["raised"][..]),
        ("sum(body.t) > 100", false, &[][..]),
        ("sum(body.t * 2) > 100", true, &[][..]),
    ] {
        let mut fixture = RuleFixture::with_rule("leak", rule.clone());
        fixture.send_temperature(90.0);
        fixture.install(&with(&rule, "raise", json!(raise)), knows_previous);
        fixture.send_temperature(30.0);
        fixture.advance(MIN);
        assert_eq!(fixture.changes(), expected, "{raise}, {knows_previous}");
    }
    // The old aggregates are not reused for a different value.
    let mut fixture = RuleFixture::with_rule("leak", rule.clone());
    fixture.send_temperature(90.0);
    fixture.install(&with(&rule, "raise", json!("sum(body.p) > 10")), true);
    fixture.advance(MIN);
    assert_eq!(fixture.changes(), [""; 0]);
}

#[test]
fn manually_cleared_alarm_returns_if_condition_persists() {
    let mut fixture = RuleFixture::with_rule("hot", with(&hot(), "latch", json!(true)));
    fixture.send_temperature(95.0);
    fixture.clear_manually();
    assert_eq!(
        fixture.notifications(),
        ["raised webhook/pager", "cleared webhook/pager"]
    );
    fixture.send_temperature(95.0);
    assert_eq!(fixture.changes(), ["raised", "cleared", "raised"]);

    let mut fixture = RuleFixture::with_rule("quiet", json!({ "silent": "1m" }));
    fixture.advance(5 * MIN);
    fixture.clear_manually();
    fixture.advance(MIN - SEC);
    assert_eq!(fixture.changes(), ["raised", "cleared"]);
    fixture.advance(SEC);
    assert_eq!(fixture.changes(), ["raised"]);
    assert_eq!(fixture.alarm().unwrap().since, Timestamp(START));
}

#[test]
fn silence_alarms_wait_for_a_grace_period_after_an_outage() {
    for (silent, outage_ms, grace_ms) in [
        ("10s", 15 * SEC, 10 * SEC),
        ("10m", 8 * MIN, 8 * MIN),
        ("10m", 60 * MIN, 10 * MIN),
        ("10m", 3 * SEC, 5 * MIN),
    ] {
        let mut fixture = RuleFixture::with_rule("quiet", json!({ "silent": silent }));
        let end = Timestamp(START + 60 * MIN);
        let outages = RecentOutages {
            downtime: Outage {
                end,
                duration_ms: outage_ms,
            },
            ..RecentOutages::NONE
        };
        for (after_ms, is_raised) in [(0, false), (grace_ms - 1, false), (grace_ms, true)] {
            let device = (&fixture.key, &mut fixture.state);
            let rules = (&*fixture.rules, &ClockSteps::default());
            let at = end.plus_millis(after_ms);
            evaluate_rules_after_outages(&outages, &mut fixture.cache, device, (&[], true), rules, at);
            assert_eq!(
                fixture.alarm().is_some(),
                is_raised,
                "{silent}, {outage_ms}, {after_ms}"
            );
        }
    }
}

#[test]
fn a_window_that_an_outage_left_empty_raises_no_alarm() {
    let mut fixture = RuleFixture::with_rule(
        "quiet",
        json!({ "window": { "tumbling": "1m" }, "raise": "count() < 1" }),
    );
    fixture.send_temperature(20.0);
    let end = Timestamp(START + 60 * MIN + SEC);
    let duration_ms = 60 * MIN;
    let outages = RecentOutages {
        leaderless: Outage { end, duration_ms },
        ..RecentOutages::NONE
    };
    for (after_ms, is_raised) in [(0, false), (MIN, false), (2 * MIN, true)] {
        let device = (&fixture.key, &mut fixture.state);
        let rules = (&*fixture.rules, &ClockSteps::default());
        let at = end.plus_millis(after_ms);
        evaluate_rules_after_outages(&outages, &mut fixture.cache, device, (&[], true), rules, at);
        assert_eq!(fixture.alarm().is_some(), is_raised, "{after_ms}");
    }
}

#[test]
fn a_group_counts_devices_that_have_not_seen_an_edit_yet() {
    let rule = json!({ "per": "tags.site", "window": { "tumbling": "1m" }, "raise": "avg(body.t) > 80" });
    for (raise, is_counted) in [("avg(body.t) > 50", true), ("avg(body.p) > 50", false)] {
        let mut fixture = RuleFixture::with_rule("warm", rule.clone());
        fixture.write(TwinSection::Tags, json!({ "site": "north" }));
        fixture.send_temperature(60.0);
        fixture.install(&with(&rule, "raise", json!(raise)), true);
        let (edited, tracks) = (&*fixture.rules.all[0], fixture.state.rules.as_deref().unwrap());
        let window = GroupWindow::latest(edited, Timestamp(START + MIN + 10 * SEC));
        let (_, sums) = window
            .across_edits(Some(edited), tracks)
            .partial_aggregates(tracks)
            .unwrap();
        assert_eq!(!sums.is_empty(), is_counted, "{raise}");
    }
}

#[test]
fn unevaluated_readings_are_counted_by_reason() {
    let raising = |raise: &str| json!({ "raise": raise });
    let windowed = |raise: &str| json!({ "raise": raise, "window": { "tumbling": "1m" } });
    let text = || json!({ "t": "95.5" });
    for (rule, body, expected) in [
        (raising("body.t > 80"), text(), Some("wrong_type")),
        (raising("body.t * 2 > 80 OR body.p > 1"), text(), Some("wrong_type")),
        (raising("body.t"), text(), Some("wrong_type")),
        (raising("CAST(body.t AS number) > 80"), text(), None),
        (
            raising("CAST(body.t AS number) > 80"),
            json!({ "t": "n/a" }),
            Some("wrong_type"),
        ),
        (raising("body.p > 80"), text(), Some("missing_value")),
        (
            raising("body.t > ref.other.max"),
            json!({ "t": 1 }),
            Some("missing_table"),
        ),
        (
            raising("body.t > ref.limits.max"),
            json!({ "t": 1 }),
            Some("missing_row"),
        ),
        (raising("1 / body.t > 80"), json!({ "t": 0 }), Some("arithmetic")),
        (raising("change(body.t) > 1"), json!({ "t": 0 }), None),
        (windowed("avg(body.t) > 80 AND count() > 1"), text(), Some("wrong_type")),
        (windowed("avg(body.t) > 80 OR avg(body.p) > 1"), json!({ "t": 1 }), None),
        (windowed("avg(body.p) > 80"), text(), Some("missing_value")),
        (
            json!({ "raise": "true", "where": "body.t > 1" }),
            text(),
            Some("wrong_type"),
        ),
        (json!({ "raise": "true", "where": "body.p > 1" }), text(), None),
    ] {
        let mut fixture = RuleFixture::with_rule("hot", rule.clone());
        fixture.send("", body.clone(), None);
        fixture.send("", body, None);
        let expected = Vec::from_iter(expected.map(|reason| (reason, 2)));
        assert_eq!(fixture.skip_counts(), expected, "{rule}");
    }
    let mut fixture = RuleFixture::with_rule("hot", hot());
    fixture.send("", text(), None);
    let example = fixture.rules.all[0].unevaluated.counts().remove(0);
    let example = (example.device.as_str(), example.detail.as_str());
    assert_eq!(example, ("pump-1", "body.t is text in body.t > 80"));
}

#[test]
fn a_reading_beyond_the_limit_of_rules_is_counted() {
    let mut fixture = RuleFixture::with_rule("hot", hot());
    let names: Vec<String> = (0..33).map(|number| format!("hot-{number:02}")).collect();
    let all: Vec<(&str, Value)> = names.iter().map(|name| (name.as_str(), hot())).collect();
    (fixture.rules, fixture.cache) = (rules(&all), RuleEvalCache::default());
    fixture.send_temperature(95.0);
    let counts = fixture.rules.all[32].unevaluated.counts();
    assert_eq!((counts[0].reason.name(), counts[0].count), ("too_many_rules", 1));
}

#[test]
fn senml_records_are_named_by_index() {
    let pack = json!([{ "n": "temperature", "v": 95 }, { "n": "tilt", "vs": "-12.5" }]);
    for raise in [
        "body[0].v > 80",
        "body.0.v > 80",
        "abs(CAST(body[-1].vs AS number)) > 10",
    ] {
        let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": raise }));
        fixture.send("", pack.clone(), None);
        assert_eq!(fixture.changes(), ["raised"], "{raise}");
    }
}

#[test]
fn an_event_time_window_that_an_outage_left_empty_raises_no_alarm() {
    let rule = json!({ "time": "device", "late": "10s", "window": { "tumbling": "1m" }, "raise": "count() < 1" });
    let (end, duration_ms) = (Timestamp(START + 60 * MIN + SEC), 60 * MIN);
    let outages = RecentOutages {
        leaderless: Outage { end, duration_ms },
        ..RecentOutages::NONE
    };
    // The first window after the outage ends 119 s after it, and is evaluated `late` after that.
    for (clock_lag_ms, quiet_ms, raised_ms) in [(0, 128 * SEC, 129 * SEC), (120 * MIN, 69 * SEC, 70 * SEC)] {
        let mut fixture = RuleFixture::with_rule("quiet", rule.clone());
        fixture.send("", json!({ "t": 20 }), Some(Timestamp(START - clock_lag_ms)));
        for (after_ms, is_raised) in [(0, false), (quiet_ms, false), (raised_ms, true)] {
            let device = (&fixture.key, &mut fixture.state);
            let rules = (&*fixture.rules, &ClockSteps::default());
            let at = end.plus_millis(after_ms);
            evaluate_rules_after_outages(&outages, &mut fixture.cache, device, (&[], true), rules, at);
            assert_eq!(fixture.alarm().is_some(), is_raised, "{clock_lag_ms}, {after_ms}");
        }
    }
}
