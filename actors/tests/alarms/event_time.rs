//! Tests of event-time rules: backlogs, reordering, invalid times, state limits, and state stored by an earlier
//! version.

use actors::restore::RestoreState;
use actors::rules::{Pane, RuleStateUpdate, RuleTimers};
use actors::sums::RunningStats;

use super::*;

/// Event times in these tests are in seconds since this time.
pub const DAY_BEFORE: u64 = START - 24 * 60 * MIN;

/// `since`, `raised_at` and `ended_at` of an alarm.
pub type Period = (u64, u64, Option<u64>);

fn time(secs: u64) -> Timestamp {
    Timestamp(DAY_BEFORE + secs * SEC)
}

pub fn reading(secs: u64, t: f64) -> TelemetryMessage {
    TelemetryMessage {
        body: json!({ "t": t }).to_string().into_bytes(),
        device_time: Some(time(secs)),
        ..TelemetryMessage::default()
    }
}

impl RuleFixture {
    pub fn upload(&mut self, telemetry: Vec<TelemetryMessage>) {
        self.execute(Command::RecordBatch { telemetry, key: None });
    }

    fn send_each(&mut self, readings: &[(u64, f64)]) {
        for (secs, t) in readings {
            self.upload(vec![reading(*secs, *t)]);
        }
    }

    /// All alarms raised so far.
    pub fn periods(&self) -> Vec<Period> {
        let secs = |at: Timestamp| (at.0 - DAY_BEFORE) / SEC;
        let mut periods = Vec::new();
        for event in &self.events {
            let Event::AlarmChanged(changed) = event else { continue };
            let alarm = &changed.alarm;
            if changed.change == AlarmTransition::Cleared {
                periods.pop();
            }
            if let Some(raised_at) = alarm.raised_at {
                periods.push((secs(alarm.since), secs(raised_at), alarm.ended_at.map(secs)));
            }
        }
        periods
    }

    pub fn late(&self) -> u64 {
        let track = &self.state.rules.as_deref().unwrap().all[0];
        track.head.untimely.late.into()
    }

    fn pane_count(&self) -> usize {
        self.state.rules.as_deref().unwrap().all[0].panes.len()
    }
}

#[test]
fn a_batch_is_evaluated_in_time_order_across_gaps() {
    let rule = json!({ "time": "device", "window": { "tumbling": "5m" }, "raise": "max(body.t) > 80" });
    let mut fixture = RuleFixture::with_rule("hot", rule);
    let value = |number: u64| if [3, 4, 7].contains(&number) { 95.0 } else { 20.0 };
    fixture.upload(
        (0..13)
            .rev()
            .map(|number| reading(600 * number, value(number)))
            .collect(),
    );
    assert_eq!(fixture.periods(), [(2100, 2100, Some(3300)), (4500, 4500, Some(5100))]);
    assert_eq!(fixture.late(), 0);
}

#[test]
fn a_hold_counts_event_time_and_the_alarm_shows_its_reading() {
    let mut fixture = RuleFixture::with_rule(
        "hot",
        json!({ "time": "device", "raise": "body.t > 80", "hold": "10m" }),
    );
    fixture.send_each(&[(0, 20.0), (90, 96.0), (60, 95.0), (600, 97.0), (800, 98.0)]);
    assert_eq!(fixture.periods(), [(60, 660, None)]);
    assert_eq!(fixture.values(), json!({ "body.t": 95 }));
    assert_eq!(
        fixture.alarm().unwrap().steps[1].at,
        fixture.now,
        "history entries use the ingestion time"
    );
    fixture.send_each(&[(900, 20.0)]);
    fixture.advance(MIN);
    assert_eq!(fixture.periods(), [(60, 660, Some(900))]);
}

#[test]
fn threshold_is_immediate_and_keeps_out_of_order_crossings() {
    let mut fixture = RuleFixture::with_rule("hot", json!({ "time": "device", "raise": "body.t > 80" }));
    fixture.send_each(&[(100, 95.0), (90, 20.0)]);
    assert_eq!((fixture.periods(), fixture.late()), (vec![(100, 100, None)], 1));
    fixture.send_each(&[(120, 20.0), (110, 95.0)]);
    assert_eq!(
        fixture.periods(),
        [(100, 100, Some(120))],
        "the alarm covers that reading"
    );
    fixture.send_each(&[(10, 95.0), (20, 95.0), (30, 20.0), (40, 95.0)]);
    assert_eq!(fixture.periods()[1..], [(10, 10, Some(120)), (40, 40, Some(120))]);
}

#[test]
fn a_rule_that_compares_the_message_with_its_window_is_not_buffered() {
    let mut fixture = RuleFixture::with_rule("jump", json!({ "time": "device", "raise": "body.t - lag(body.t) > 5" }));
    fixture.send_each(&[(10, 1.0), (30, 9.0), (20, 50.0), (40, 9.0)]);
    assert_eq!((fixture.periods(), fixture.late()), (vec![(30, 30, Some(40))], 1));
}

#[test]
fn a_device_that_sleeps_raises_one_alarm_for_one_spike() {
    let rule = json!({ "time": "device", "window": { "hopping": ["3m", "1m"] }, "raise": "max(body.t) > 80" });
    let mut fixture = RuleFixture::with_rule("hot", rule);
    fixture.send_each(&[(0, 20.0), (60, 95.0), (120, 20.0), (180, 20.0)]);
    fixture.advance(60 * MIN);
    assert_eq!(fixture.periods(), [(120, 120, None)]);
    fixture.send_each(&[(200, 20.0), (240, 20.0), (300, 20.0), (360, 20.0)]);
    assert_eq!((fixture.periods(), fixture.late()), (vec![(120, 120, Some(300))], 0));
}

#[test]
fn an_unreadable_time_is_counted_and_does_not_move_the_watermark() {
    let rule = json!({ "time": "body.ts", "window": { "tumbling": "1m" }, "raise": "max(body.t) > 80" });
    let mut fixture = RuleFixture::with_rule("hot", rule);
    for ts in [
        json!(null),
        json!("noon"),
        json!(12_345),
        json!(time(10).to_string()),
        json!(time(200).0),
    ] {
        fixture.send("", json!({ "t": 95, "ts": ts }), None);
    }
    assert_eq!(fixture.periods(), [(60, 60, None)]);
    let counts = fixture.rules.all[0].unevaluated.counts();
    let found: Vec<_> = counts.iter().map(|one| (one.reason.name(), one.count)).collect();
    assert_eq!(found, [("unreadable_time", 3)]);
    assert!(counts[0].detail.starts_with("body.ts is not a time"), "{counts:?}");
}

#[test]
fn one_time_in_the_future_does_not_make_a_backlog_late() {
    let rule = json!({ "time": "device", "window": { "tumbling": "1m" }, "raise": "max(body.t) > 80" });
    let mut fixture = RuleFixture::with_rule("hot", rule);
    fixture.send_each(&[(10, 20.0), (9_000_000, 20.0), (70, 95.0), (200, 20.0)]);
    assert_eq!((fixture.periods(), fixture.late()), (vec![(120, 120, None)], 0));
}

#[test]
fn a_clock_that_drifts_past_early_loses_no_reading() {
    let mut fixture = RuleFixture::with_rule("hot", json!({ "time": "device", "raise": "body.t > 80" }));
    let now = (START - DAY_BEFORE) / SEC;
    fixture.send_each(&[(now + 290, 95.0), (now + 310, 20.0)]);
    assert_eq!((fixture.alarm(), fixture.late()), (None, 0));
}

#[test]
fn a_long_late_keeps_bounded_state_and_loses_nothing() {
    for mut rule in [
        json!({ "window": { "tumbling": "1s" }, "raise": "max(body.t) > 80" }),
        json!({ "raise": "body.t > 80" }),
    ] {
        (rule["time"], rule["late"]) = (json!("device"), json!("1d"));
        let mut fixture = RuleFixture::with_rule("hot", rule);
        for secs in 0..500 {
            fixture.send_each(&[(secs, if secs % 100 == 7 { 95.0 } else { 20.0 })]);
            assert!(fixture.pane_count() <= 66, "{}", fixture.pane_count());
        }
        assert_eq!(fixture.periods().len(), 5);
        fixture.send_each(&[(3, 95.0)]);
        assert_eq!(fixture.late(), 1);
    }
}

#[test]
fn a_backlog_of_the_outage_before_a_restore_is_evaluated() {
    let rule = json!({ "time": "device", "window": { "tumbling": "1m" }, "raise": "max(body.t) > 80" });
    let mut fixture = RuleFixture::with_rule("hot", rule);
    let restore = RestoreState {
        started_at: Some(fixture.now),
        ..RestoreState::paused(time(0))
    };
    let all = fixture.rules.all.iter().map(|rule| (TenantId::DEFAULT, rule.clone()));
    let rule_set = RuleSet::new(1, all).with_restore(restore);
    fixture.rules = rule_set.for_tenant(TenantId::DEFAULT).unwrap().clone();
    fixture.send_each(&[(100, 95.0), (200, 20.0), (400, 20.0)]);
    assert_eq!(fixture.periods(), [(120, 120, Some(240))]);
}

/// The rows are as commit 85a7ab0b wrote them after one hot reading at 10 s.
#[test]
fn windows_that_an_earlier_version_stored_are_continued() {
    for (window, begin, until, raised) in [
        (json!({ "tumbling": "1m" }), 0, Some(time(60)), 60),
        (json!({ "session": "30s" }), 10, None, 50),
        (json!({ "last": 2 }), 10, None, 20),
    ] {
        let rule = json!({ "time": "device", "window": window, "raise": "sum(body.t) > 100" });
        let mut fixture = RuleFixture::with_rule("hot", rule);
        let head = RuleTimers {
            revision: 7,
            last_input_at: Some(fixture.now),
            newest: Some(time(10)),
            until,
            ..RuleTimers::default()
        };
        let pane = Pane {
            begin: time(begin),
            sums: vec![Some(RunningStats::of(time(10), 95.0))],
        };
        let update = RuleStateUpdate {
            rule: "hot".into(),
            head: Some(head),
            from: Timestamp(0),
            pane: Some(pane),
            group: None,
        };
        apply(
            &mut fixture.state,
            &Event::RuleStateChanged(Box::new(update)),
            fixture.now,
        )
        .unwrap();
        fixture.send_each(&[(20, 10.0)]);
        fixture.advance(5 * MIN);
        assert_eq!(fixture.periods(), [(raised, raised, None)], "{window}");
    }
}

#[test]
fn invalid_time_options_are_rejected() {
    for (rule, expected) in [
        (json!({ "raise": "true", "time": "ts" }), "such as \"body.ts\""),
        (json!({ "raise": "true", "late": "1m" }), "late and early require time"),
        (json!({ "silent": "1m", "time": "body.ts" }), "no silent"),
        (json!({ "on": "twin", "raise": "true", "time": "body.ts" }), "telemetry"),
    ] {
        let reason = Rule::compile("x", 1, &rule.to_string()).unwrap_err();
        assert!(reason.contains(expected), "{rule}: {reason}");
    }
}
