//! Rules on Sparkplug B metrics, which a node reports only when they change.

use actors::edge::{EdgeContact, EdgeEvent, EdgeQueue, ReadingPosition};
use actors::rules::{evaluate_rules_after_outages, Backtest, RecentOutages};
use actors::wire::codec;
use prost::encoding::{bytes, double, string, uint64};

use super::*;

const BOTH: &str = "body.A > 80 AND body.B > 100";

/// The name, the value, and the milliseconds since [`START`]. A negative time marks a historical value.
type TestMetric = (&'static str, f64, i64);

fn message(stream: &str, metrics: &[TestMetric]) -> TelemetryMessage {
    let mut body = Vec::new();
    for (name, value, at) in metrics {
        let mut metric = Vec::new();
        string::encode(1, &(*name).to_owned(), &mut metric);
        uint64::encode(3, &START.saturating_add_signed(*at), &mut metric);
        uint64::encode(4, &10, &mut metric);
        uint64::encode(5, &u64::from(*at < 0), &mut metric);
        double::encode(13, value, &mut metric);
        bytes::encode(2, &metric, &mut body);
    }
    TelemetryMessage {
        stream: stream.into(),
        content_type: Some(actors::payload::sparkplug::CONTENT_TYPE.into()),
        body,
        ..TelemetryMessage::default()
    }
}

fn command(stream: &str, metrics: &[TestMetric]) -> Command {
    Command::RecordTelemetry {
        origin: WriteOrigin::Operator,
        telemetry: message(stream, metrics),
    }
}

fn born(rule: Value, metrics: &[TestMetric]) -> RuleFixture {
    let mut fixture = RuleFixture::with_rule("r", rule);
    fixture.state.profile.get_or_insert_default().birth = Some(Arc::default());
    fixture.execute(command("NBIRTH", metrics));
    fixture
}

fn report(fixture: &mut RuleFixture, metrics: &[TestMetric]) -> Vec<&'static str> {
    fixture.execute(command("NDATA", metrics));
    fixture.changes()
}

/// Reports a metric that an edge has stored at `at`.
fn upload(fixture: &mut RuleFixture, (queue, seq, at): (EdgeQueue, u64, Timestamp), metric: TestMetric) {
    let (key, now, data) = (&fixture.key, fixture.now, command("NDATA", &[metric]));
    let position = ReadingPosition {
        queue,
        is_former: false,
        seq: Some(seq),
        at: Some(at),
    };
    let mut events = decide(key, &fixture.state, &data, &fixture.policy, now).unwrap();
    events.insert(0, EdgeEvent::ReadingPlaced(position).into());
    for event in &events {
        apply(&mut fixture.state, event, now).unwrap();
    }
    let (device, steps) = ((key, &mut fixture.state), ClockSteps::default());
    let outages = RecentOutages {
        edge: Some(EdgeContact::default()),
        ..RecentOutages::NONE
    };
    fixture.events = evaluate_rules_after_outages(
        &outages,
        &mut fixture.cache,
        device,
        (&events, false),
        (&fixture.rules, &steps),
        now,
    );
}

#[test]
fn a_condition_sees_the_last_value_of_each_metric() {
    for (rule, expected) in [
        (json!({ "raise": BOTH }), ["", "raised", "", "cleared", ""]),
        (
            json!({ "raise": BOTH, "time": "device" }),
            ["", "raised", "", "cleared", ""],
        ),
        (
            json!({ "raise": "body.A > 80 OR body.B > 100" }),
            ["raised", "", "", "", "cleared"],
        ),
        (
            json!({ "where": "body.B > 100", "raise": "body.A > 80" }),
            ["", "raised", "", "cleared", ""],
        ),
    ] {
        let mut fixture = born(rule.clone(), &[("A", 0.0, 0), ("B", 0.0, 1), ("C", 0.0, 2)]);
        let steps = [
            ("A", 90.0, 20),
            ("B", 200.0, 10),
            ("C", 1.0, 90),
            ("A", 70.0, 30),
            ("B", 0.0, 40),
        ];
        let found = steps.map(|metric| {
            // Only stored state survives a failover.
            fixture.state.profile = codec::decode(&codec::encode(&fixture.state.profile)).unwrap();
            report(&mut fixture, &[metric]).join(" ")
        });
        assert_eq!(found, expected, "{rule}");
    }
}

#[test]
fn the_readings_of_one_message_are_evaluated_in_order() {
    let mut fixture = born(json!({ "raise": BOTH }), &[("A", 0.0, 0), ("B", 200.0, 0)]);
    let metrics = [("A", 90.0, 1), ("B", 50.0, 2), ("B", 150.0, 3)];
    assert_eq!(report(&mut fixture, &metrics), ["raised", "cleared", "raised"]);
    assert_eq!(fixture.values(), json!({ "body.A": 90, "body.B": 150 }));
}

#[test]
fn historical_values_and_those_of_an_earlier_birth_are_unknown() {
    let mut fixture = born(json!({ "raise": BOTH }), &[("A", 0.0, 0), ("B", 0.0, 0)]);
    assert!(report(&mut fixture, &[("B", 200.0, -5)]).is_empty());
    assert!(report(&mut fixture, &[("A", 90.0, 1)]).is_empty());
    fixture.execute(command("NBIRTH", &[("B", 0.0, 2)]));
    assert!(report(&mut fixture, &[("B", 200.0, 3)]).is_empty());
}

#[test]
fn a_new_rule_sees_a_metric_that_has_not_changed_since_the_birth() {
    let mut fixture = born(json!({ "raise": "body.C > 1" }), &[("A", 0.0, 0), ("B", 200.0, 0)]);
    (fixture.rules, fixture.cache) = (rules(&[("r", json!({ "raise": BOTH }))]), RuleEvalCache::default());
    assert_eq!(report(&mut fixture, &[("A", 90.0, 1)]), ["raised"]);
}

#[test]
fn a_new_rule_raises_its_alarm_although_its_metrics_never_change() {
    let mut fixture = born(json!({ "raise": "body.C > 1" }), &[("A", 90.0, 0), ("B", 200.0, 0)]);
    (fixture.rules, fixture.cache) = (rules(&[("r", json!({ "raise": BOTH }))]), RuleEvalCache::default());
    assert_eq!(report(&mut fixture, &[("C", 1.0, 1)]), ["raised"]);
    assert!(report(&mut fixture, &[("C", 2.0, 2)]).is_empty());
}

#[test]
fn a_window_counts_each_report_once_and_keeps_an_unchanged_value() {
    let window = json!({ "tumbling": "1m" });
    let raise = "count(body.A) = 3 AND count(body.B) = 1 AND sum(body.A * body.B) = 12";
    let mut fixture = born(
        json!({ "window": window, "raise": raise }),
        &[("A", 1.0, 0), ("B", 2.0, 0)],
    );
    report(&mut fixture, &[("A", 2.0, 1), ("C", 0.0, 2), ("A", 3.0, 3)]);
    fixture.advance(61 * SEC);
    assert_eq!(fixture.changes(), ["raised"]);

    let raise = "max(body.A) > 80 AND avg(body.B) > 100 AND count(body.B) = 0";
    let mut fixture = born(
        json!({ "window": window, "raise": raise }),
        &[("A", 0.0, 0), ("B", 200.0, 0)],
    );
    fixture.advance(5 * MIN);
    report(&mut fixture, &[("A", 90.0, 1), ("A", 20.0, 2)]);
    fixture.advance(61 * SEC);
    assert_eq!(fixture.changes(), ["raised"]);
    fixture.advance(MIN);
    assert_eq!(fixture.changes(), ["cleared"]);
}

#[test]
fn a_metric_beside_a_last_window_changes_the_alarm() {
    let rule = json!({ "window": { "last": 2 }, "raise": "avg(body.A) > 80 AND body.B > 100" });
    let mut fixture = born(rule, &[("A", 70.0, 0), ("B", 0.0, 0)]);
    assert!(report(&mut fixture, &[("A", 100.0, 1)]).is_empty());
    assert_eq!(report(&mut fixture, &[("B", 200.0, 2)]), ["raised"]);
}

#[test]
fn a_metric_beside_a_last_window_begins_and_ends_a_hold_by_the_times_of_the_edge() {
    let rule = json!({ "window": { "last": 2 }, "raise": "avg(body.A) > 80 AND body.B > 100", "hold": "5s" });
    for (duration_ms, expected) in [(4 * SEC, &["passed"][..]), (6 * SEC, &["raised", "cleared"])] {
        let mut fixture = born(rule.clone(), &[("A", 90.0, 0), ("B", 0.0, 0)]);
        fixture.state.edge.get_or_insert_default();
        fixture.advance(MIN);
        let start = Timestamp(START + SEC);
        upload(&mut fixture, (EdgeQueue::Normal, 1, start), ("A", 95.0, 1));
        upload(&mut fixture, (EdgeQueue::Normal, 2, start), ("B", 200.0, 2));
        upload(
            &mut fixture,
            (EdgeQueue::Normal, 3, start.plus_millis(duration_ms)),
            ("B", 0.0, 3),
        );
        assert_eq!(fixture.changes(), expected);
    }
}

#[test]
fn a_metric_that_a_message_lacks_is_missing_only_if_it_is_unknown() {
    let rule = json!({ "window": { "tumbling": "5m" }, "raise": "avg(body.A) > 80 AND avg(body.B) > 100" });
    let mut fixture = born(rule, &[("A", 0.0, 0), ("B", 0.0, 0)]);
    report(&mut fixture, &[("A", 1.0, 1)]);
    report(&mut fixture, &[("B", 1.0, 2)]);
    assert_eq!(fixture.rules.all[0].unevaluated.counts(), []);

    let rule = json!({ "window": { "tumbling": "5m" }, "raise": "avg(body.Misspelled) > 80" });
    let counts = born(rule, &[("A", 0.0, 0)]).rules.all[0].unevaluated.counts();
    assert_eq!(
        Vec::from_iter(counts.iter().map(|it| it.reason.name())),
        ["missing_value"]
    );
}

#[test]
fn a_message_that_another_has_overtaken_restores_no_old_value() {
    let mut fixture = born(json!({ "raise": BOTH }), &[("A", 0.0, 0), ("B", 0.0, 0)]);
    for (queue, seq, metric, expected) in [
        (EdgeQueue::High, 3, ("A", 90.0, 3), ""),
        (EdgeQueue::Normal, 1, ("B", 200.0, 1), "raised"),
        (EdgeQueue::Normal, 2, ("A", 10.0, 2), ""),
        (EdgeQueue::Normal, 4, ("B", 300.0, 4), ""),
        (EdgeQueue::Normal, 5, ("A", 10.0, 5), "cleared"),
    ] {
        let now = fixture.now;
        upload(&mut fixture, (queue, seq, now), metric);
        assert_eq!(fixture.changes().join(" "), expected, "{seq}");
    }
}

#[test]
fn a_backtest_sees_the_values_from_before_its_range() {
    let fixture = RuleFixture::with_rule("r", json!({ "raise": BOTH }));
    let mut backtest = Backtest::new(fixture.key, [None, None, None], fixture.rules, fixture.now);
    backtest.add_earlier_message(message("NBIRTH", &[("A", 90.0, 0), ("B", 200.0, 0)]), fixture.now);
    assert!(backtest.alarms.is_empty());
    backtest.add_message(message("NDATA", &[("A", 91.0, 2)]), fixture.now);
    assert_eq!((backtest.alarms.len(), backtest.warning()), (1, None));
}

#[test]
fn the_known_values_are_bounded() {
    let mut fixture = born(json!({ "raise": BOTH }), &[("B", 200.0, 0)]);
    for batch in 0..4 {
        let name = |number: u32| -> &'static str { format!("m{batch}/{number}").leak() };
        report(
            &mut fixture,
            &Vec::from_iter((0..5_000).map(|number| (name(number), 1.0, 1))),
        );
    }
    let bytes = fixture.state.known_metrics().unwrap().bytes();
    assert!((1_000_000..=1 << 20).contains(&bytes), "{bytes}");
    assert_eq!(report(&mut fixture, &[("A", 90.0, 2)]), ["raised"]);
}

#[test]
fn a_message_without_metrics_clears_no_alarm() {
    let mut fixture = born(json!({ "raise": "coalesce(body.A, 0) > 80" }), &[("A", 90.0, 0)]);
    assert_eq!(fixture.changes(), ["raised"]);
    assert!(report(&mut fixture, &[]).is_empty());
}
