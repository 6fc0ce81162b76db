//! Tests of group rules, which evaluate many devices together.

use actors::device::{answer, device_view, CommandResponse, Refusal};
use actors::rules::{
    group_filter, group_id, groups_of, is_group, merged, Backtest, GroupBacktest, GroupVerdict, GroupWindow,
};
use actors::sums::RunningStats;

use super::*;

/// Devices of two sites, and the actor that represents the group `north`.
struct GroupFixture {
    all: Vec<RuleFixture>,
    north: RuleFixture,
}

impl GroupFixture {
    fn with_rule(rule: &Value) -> Self {
        let device = |(number, site): (usize, &str)| {
            let mut fixture = RuleFixture::with_device(&format!("d-{number}"), "r", rule.clone());
            fixture.write(TwinSection::Tags, json!({ "site": site, "kind": "pump" }));
            fixture
        };
        let sites = ["north", "north", "north", "north", "south"];
        let mut north = RuleFixture::with_device("north", "r", rule.clone());
        (north.key.device, north.state) = (group_id("r", "north"), DeviceState::default());
        Self {
            all: sites.into_iter().enumerate().map(device).collect(),
            north,
        }
    }

    fn advance(&mut self, ms: u64) {
        self.all
            .iter_mut()
            .chain([&mut self.north])
            .for_each(|one| one.advance(ms));
    }

    /// Evaluates the latest window as the catalog leader does. Returns the merged aggregates of `north`.
    fn evaluate(&mut self) -> Option<Vec<Option<RunningStats>>> {
        let rule = self.north.rules.all[0].clone();
        let window = GroupWindow::latest(&rule, self.north.now);
        let mut sums: Option<Vec<Option<RunningStats>>> = None;
        for device in &self.all {
            let Some((group, part)) = device
                .state
                .rules
                .as_deref()
                .and_then(|tracks| window.partial_aggregates(tracks))
            else {
                continue;
            };
            if group == "north" {
                sums = Some(merged(sums.unwrap_or_default(), &part));
            }
        }
        let verdict = match &sums {
            Some(sums) => GroupVerdict::of(&rule, "north", sums, &self.north.rules.tables),
            None => GroupVerdict::gone("r", "north"),
        };
        self.north.execute(Command::Rules(RuleRequest::Group(verdict)));
        sums
    }
}

#[test]
fn site_average_raises_one_alarm_and_empty_window_does_not_clear() {
    let mut fleet = GroupFixture::with_rule(&json!({
        "per": "tags.site", "window": { "tumbling": "1m" }, "raise": "avg(body.t) > 50",
        "then": [{ "email": "team" }],
    }));
    for (device, t) in fleet.all.iter_mut().zip([10.0, 90.0, 70.0, 50.0, 1000.0]) {
        device.send_temperature(t);
        assert_eq!(device.alarm(), None, "the alarm belongs to the group");
    }
    fleet.advance(MIN + 2 * SEC);
    let sums = fleet.evaluate().unwrap();
    assert_eq!(sums[0].map(|sums| (sums.count, sums.avg)), Some((4, 55.0)));
    assert_eq!(fleet.north.changes(), ["raised"]);
    let alarm = fleet.north.alarm().unwrap();
    assert_eq!(alarm.group.as_deref(), Some("north"));
    assert_eq!(fleet.north.values(), json!({ "avg(body.t)": 55 }));
    assert_eq!(fleet.north.state.rules.as_deref().unwrap().pending.len(), 1);

    fleet.evaluate();
    assert_eq!(
        fleet.north.changes(),
        [""; 0],
        "a repeated evaluation raises no second alarm"
    );
    fleet.advance(MIN);
    assert_eq!(fleet.evaluate(), Some(Vec::new()));
    assert_eq!(
        fleet.north.changes(),
        [""; 0],
        "an empty window does not clear the alarm"
    );
    fleet.all[1].send_temperature(20.0);
    fleet.advance(MIN);
    fleet.evaluate();
    assert_eq!(fleet.north.changes(), ["cleared"]);
}

#[test]
fn first_message_after_outage_retains_unevaluated_window() {
    let rule = json!({ "per": "tags.site", "window": { "tumbling": "1m" }, "raise": "avg(body.t) > 50" });
    let mut fleet = GroupFixture::with_rule(&rule);
    fleet.all[0].send_temperature(90.0);
    fleet.advance(MIN + 2 * SEC);
    let missed = GroupWindow::latest(&fleet.north.rules.all[0], fleet.north.now);
    fleet.advance(10 * MIN);
    fleet.all[0].send_temperature(10.0);
    let (_, sums) = missed
        .partial_aggregates(fleet.all[0].state.rules.as_deref().unwrap())
        .unwrap();
    assert_eq!(sums[0].map(|sums| sums.avg), Some(90.0));
    for _ in 0..5 {
        fleet.advance(MIN);
        fleet.all[0].send_temperature(10.0);
    }
    assert_eq!(fleet.all[0].state.rules.as_deref().unwrap().all[0].panes.len(), 3);
}

#[test]
fn share_of_inactive_devices_raises_group_alarm() {
    let mut fleet =
        GroupFixture::with_rule(&json!({ "per": "tags.site", "silent": "10m", "raise": "share(silent) >= 0.5" }));
    for _ in 0..12 {
        fleet.advance(MIN);
        fleet.all[..3]
            .iter_mut()
            .for_each(|device| device.send_temperature(1.0));
    }
    let share = |sums: Option<Vec<Option<RunningStats>>>| sums.unwrap()[0].map(|sums| (sums.count, sums.avg));
    assert_eq!(share(fleet.evaluate()), Some((4, 0.25)));
    assert_eq!(fleet.north.changes(), [""; 0]);
    fleet.advance(11 * MIN);
    assert_eq!(share(fleet.evaluate()), Some((4, 1.0)));
    assert_eq!(fleet.north.changes(), ["raised"]);
    assert_eq!(fleet.north.values(), json!({ "share(silent)": 1 }));
    for device in &mut fleet.all[..3] {
        assert_eq!(device.changes(), [""; 0], "no device has an alarm of its own");
        device.send_temperature(1.0);
    }
    assert_eq!(share(fleet.evaluate()), Some((4, 0.25)));
    assert_eq!(fleet.north.changes(), ["cleared"]);
}

#[test]
fn moved_device_counts_at_new_site_and_empty_site_clears() {
    let mut fleet =
        GroupFixture::with_rule(&json!({ "per": "tags.site", "silent": "10m", "raise": "sum(silent) > 0" }));
    fleet.advance(11 * MIN);
    fleet.evaluate();
    assert_eq!(fleet.north.changes(), ["raised"]);
    for device in &mut fleet.all {
        device.write(TwinSection::Tags, json!({ "site": "south" }));
    }
    assert_eq!(fleet.evaluate(), None);
    assert_eq!(fleet.north.changes(), ["cleared"]);
    fleet.all[0].write(TwinSection::Tags, json!({ "site": null }));
    assert_eq!(fleet.all[0].state.rules, None, "a device without a site is in no group");
}

/// The temperature that a device of `north` reports in a given minute, if any. The last device never reports.
fn temperature(device: usize, minute: u64) -> Option<f64> {
    let is_offline = device == 3 || (8..22).contains(&minute) && device < 2 || (30..34).contains(&minute);
    (!is_offline).then_some((minute * 7 % 11 * 10) as f64 + device as f64)
}

#[test]
fn group_backtest_matches_live_alarms() {
    for rule in [
        json!({ "per": "tags.site", "window": { "tumbling": "2m" }, "raise": "avg(body.t) > 50" }),
        json!({ "per": "tags.site", "window": { "hopping": ["3m", "1m"] }, "raise": "max(body.t) > 85", "hold": "90s" }),
        json!({ "per": "tags.site", "window": { "tumbling": "1m" }, "raise": "count() < 2" }),
        json!({ "per": "tags.site", "time": "device", "window": { "tumbling": "1m" }, "raise": "count() < 1" }),
        json!({ "per": "tags.site", "time": "device", "window": { "tumbling": "2m" }, "raise": "last(body.t) > 50" }),
        json!({ "per": "tags.site", "silent": "10m", "raise": "share(silent) >= 0.5" }),
    ] {
        let mut fleet = GroupFixture::with_rule(&rule);
        let (rules, mut live) = (fleet.north.rules.clone(), Vec::new());
        let backtest = |fixture: &RuleFixture| {
            let documents =
                TwinSection::ALL.map(|section| fixture.state.twin.section(section).json.as_deref().map(String::from));
            Backtest::new(fixture.key.clone(), documents, rules.clone(), fixture.now)
        };
        let mut backtests: Vec<Backtest> = fleet.all[..4].iter().map(backtest).collect();
        let mut evaluated = GroupWindow::latest(&rules.all[0], fleet.north.now);
        for second in 1..=40 * 60 {
            fleet.advance(SEC);
            let (now, window) = (fleet.north.now, GroupWindow::latest(&rules.all[0], fleet.north.now));
            if std::mem::replace(&mut evaluated, window.clone()) != window {
                fleet.evaluate();
            }
            live.extend(fleet.north.events.drain(..).filter_map(|event| match event {
                Event::AlarmChanged(changed) if changed.change == AlarmTransition::Raised => changed.alarm.raised_at,
                Event::AlarmChanged(changed) if changed.change == AlarmTransition::Cleared => changed.alarm.ended_at,
                _ => None,
            }));
            for (device, backtest) in backtests.iter_mut().enumerate().filter(|_| second % 60 == 30) {
                let Some(t) = temperature(device, second / 60) else {
                    continue;
                };
                // Within the default `late`, and some of them in the previous minute.
                let device_time = Some(now.minus_millis(device as u64 * 20 * SEC));
                fleet.all[device].send("", json!({ "t": t }), device_time);
                let body = json!({ "t": t }).to_string().into_bytes();
                backtest.add_message(
                    TelemetryMessage {
                        body,
                        device_time,
                        ..TelemetryMessage::default()
                    },
                    now,
                );
            }
        }
        let mut all = GroupBacktest::new(TenantId::DEFAULT, &rules).unwrap();
        for backtest in &mut backtests {
            backtest.advance_to(fleet.north.now);
            all.add(backtest);
        }
        let backtested = all.alarms(fleet.north.now).flat_map(|(_, alarms)| alarms);
        let backtested: Vec<Timestamp> = backtested
            .flat_map(|alarm| [Some(alarm.raised_at), alarm.ended_at])
            .flatten()
            .collect();
        assert!(live.len() >= 2, "{rule}: {live:?}");
        assert_eq!(backtested, live, "{rule}");
    }
}

#[test]
fn a_group_orders_readings_by_event_time_and_counts_a_backlog_as_late() {
    let mut fleet = GroupFixture::with_rule(&json!({
        "per": "tags.site", "time": "device", "late": "2m", "window": { "tumbling": "1m" },
        "raise": "last(body.t) > 50", "hold": "1m",
    }));
    let send = |fleet: &mut GroupFixture, device: usize, secs: u64, t: f64| {
        fleet.all[device].send("", json!({ "t": t }), Some(Timestamp(START + secs * SEC)));
    };
    fleet.advance(2 * MIN);
    for (device, secs, t) in [(0, 110, 90.0), (0, 50, 90.0), (0, 10, 20.0), (1, 30, 20.0)] {
        send(&mut fleet, device, secs, t);
    }
    fleet.advance(MIN + 2 * SEC);
    fleet.evaluate();
    send(&mut fleet, 1, 55, 20.0);
    assert_eq!((fleet.all[0].late(), fleet.all[1].late()), (0, 1));
    fleet.advance(MIN);
    assert_eq!(fleet.north.changes(), ["began"]);
    fleet.evaluate();
    let alarm = fleet.north.alarm().unwrap();
    let expected = (Timestamp(START + MIN), Some(Timestamp(START + 2 * MIN)));
    assert_eq!((alarm.since, alarm.raised_at), expected);
}

#[test]
fn a_group_has_no_empty_window_before_its_first_reading() {
    let mut fleet = GroupFixture::with_rule(&json!({
        "per": "tags.site", "time": "device", "window": { "tumbling": "1m" }, "raise": "count() < 1",
    }));
    fleet.advance(10 * SEC);
    fleet.all[0].send_temperature(20.0);
    fleet.advance(52 * SEC);
    for expected in [&[][..], &[][..], &["raised"][..]] {
        fleet.evaluate();
        assert_eq!(fleet.north.changes(), expected);
        fleet.advance(MIN);
    }
}

#[test]
fn delayed_windows_of_a_group_keep_their_event_times() {
    let mut north = GroupFixture::with_rule(&json!({
        "per": "tags.site", "time": "device", "window": { "tumbling": "1m" }, "raise": "avg(body.t) > 50", "hold": "2m",
    }))
    .north;
    north.advance(30 * MIN);
    for (minute, t) in (1..).zip([90.0, 20.0, 90.0, 90.0, 90.0]) {
        let end = Timestamp(START + minute * MIN);
        let sums = [Some(RunningStats::of(end, t))];
        let verdict = GroupVerdict::of(&north.rules.all[0], "north", &sums, &north.rules.tables);
        north.execute(Command::Rules(RuleRequest::GroupAt(verdict, end)));
    }
    assert_eq!(north.changes(), ["began", "passed", "began", "raised"]);
    let alarm = north.alarm().unwrap();
    let expected = (Timestamp(START + 3 * MIN), Some(Timestamp(START + 5 * MIN)));
    assert_eq!((alarm.since, alarm.raised_at), expected);
}

#[test]
fn an_incomplete_window_ends_an_event_time_hold_without_raising_it() {
    let mut north = GroupFixture::with_rule(&json!({
        "per": "tags.site", "time": "device", "window": { "tumbling": "1m" }, "raise": "avg(body.t) > 50", "hold": "2m",
    }))
    .north;
    north.advance(30 * MIN);
    let end = Timestamp(START + MIN);
    let sums = [Some(RunningStats::of(end, 90.0))];
    let hot = GroupVerdict::of(&north.rules.all[0], "north", &sums, &north.rules.tables);
    let incomplete = GroupVerdict {
        raise: Some(false),
        ..hot.clone()
    };
    north.execute(Command::Rules(RuleRequest::GroupAt(hot, end)));
    north.execute(Command::Rules(RuleRequest::Group(incomplete)));
    assert_eq!(north.changes(), ["began", "passed"]);
}

#[test]
fn the_event_time_hold_of_a_group_starts_again_after_a_restore() {
    for (temperature, expected) in [(20.0, "passed"), (90.0, "raised")] {
        let mut north = GroupFixture::with_rule(&json!({
            "per": "tags.site", "time": "device", "window": { "tumbling": "1m" }, "raise": "avg(body.t) > 50",
            "hold": "10m",
        }))
        .north;
        let end_window = |north: &mut RuleFixture, t: f64| {
            let sums = [Some(RunningStats::of(north.now, t))];
            let verdict = GroupVerdict::of(&north.rules.all[0], "north", &sums, &north.rules.tables);
            north.execute(Command::Rules(RuleRequest::GroupAt(verdict, north.now)));
        };
        end_window(&mut north, 90.0);
        north.restore();
        north.advance(9 * MIN);
        end_window(&mut north, 90.0);
        assert_eq!(north.changes(), [""; 0]);
        north.advance(MIN);
        end_window(&mut north, temperature);
        assert_eq!(north.changes(), [expected]);
    }
}

#[test]
fn a_group_backtest_raises_a_hold_that_elapses_before_a_window_between_the_thresholds() {
    let rule = json!({
        "per": "tags.site", "time": "device", "window": { "tumbling": "1m" }, "hold": "58s",
        "raise": "avg(body.t) > 80", "clear": "avg(body.t) < 50",
    });
    let (rules, end) = (rules(&[("r", rule)]), Timestamp(START + 10 * MIN));
    let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("pump").unwrap());
    let documents = [Some(r#"{"site":"north"}"#.to_owned()), None, None];
    let mut backtest = Backtest::new(key, documents, rules.clone(), Timestamp(START));
    for (second, t) in [(10, 99), (70, 70)] {
        let message = TelemetryMessage {
            body: json!({ "t": t }).to_string().into_bytes(),
            ..TelemetryMessage::default()
        };
        backtest.add_message(message, Timestamp(START + second * SEC));
    }
    backtest.advance_to(end);
    let mut all = GroupBacktest::new(TenantId::DEFAULT, &rules).unwrap();
    all.add(&mut backtest);
    let alarms = all.alarms(end).flat_map(|(_, alarms)| alarms);
    let raised = Vec::from_iter(alarms.map(|alarm| alarm.raised_at));
    assert_eq!(raised, [Timestamp(START + MIN + 58 * SEC)]);
}

#[test]
fn group_backtest_counts_device_from_its_registration() {
    let rule = json!({ "per": "tags.site", "silent": "10m", "raise": "share(silent) > 0.6" });
    let (rules, end) = (rules(&[("r", rule)]), Timestamp(START + 35 * MIN));
    let mut all = GroupBacktest::new(TenantId::DEFAULT, &rules).unwrap();
    for (id, registered) in [("old", START), ("new", START + 30 * MIN)] {
        let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(id).unwrap());
        let documents = [Some(r#"{"site":"north"}"#.to_owned()), None, None];
        let mut backtest = Backtest::new(key, documents, rules.clone(), Timestamp(registered));
        backtest.advance_to(end);
        all.add(&mut backtest);
    }
    let minute = |at: Timestamp| (at.0 - START) / MIN;
    let alarms = all.alarms(end).flat_map(|(_, alarms)| alarms);
    let found: Vec<_> = alarms
        .map(|alarm| (minute(alarm.raised_at), alarm.ended_at.map(minute)))
        .collect();
    assert_eq!(found, [(10, Some(30))]);
}

#[test]
fn group_converts_to_device_filter() {
    for (per, group, expected) in [
        (
            "tags.site",
            "o'north",
            "tags.site = 'o''north' AND (tags.kind = 'pump')",
        ),
        (
            "tags.line",
            "7",
            "(tags.line = '7' OR tags.line = 7) AND (tags.kind = 'pump')",
        ),
        ("model", "7", "model = '7' AND (tags.kind = 'pump')"),
    ] {
        let rule = json!({
            "per": per, "where": "tags.kind = 'pump' AND stream = 'a'", "silent": "10m", "raise": "sum(silent) > 0",
        });
        let rule = Rule::compile("r", 1, &rule.to_string()).unwrap().unwrap();
        assert_eq!(group_filter(&rule, group).as_deref(), Some(expected));
    }
}

#[test]
fn group_ids_are_reserved() {
    let mut fixture = RuleFixture::with_rule("r", json!({ "raise": "body.t > 1" }));
    fixture.key.device = group_id("r", "north");
    assert!(is_group(&fixture.key.device));
    let put = Command::register();
    let result = decide(
        &fixture.key,
        &DeviceState::default(),
        &put,
        &fixture.policy,
        fixture.now,
    );
    assert!(matches!(result, Err(Refusal::IdReserved { .. })), "{result:?}");
}

#[test]
fn invalid_group_rules_are_rejected() {
    for (rule, expected) in [
        (json!({ "per": "tags.site", "raise": "body.t > 80" }), "use window ="),
        (json!({ "per": "tags.site", "silent": "10m" }), "share(silent)"),
        (
            json!({ "per": "tags", "silent": "10m", "raise": "share(silent) > 0" }),
            "per must be a single device field",
        ),
        (
            json!({ "per": "tags.site", "silent": "10m", "raise": "avg(body.t) > 0" }),
            "share(silent) or sum(silent)",
        ),
        (
            json!({ "per": "tags.site", "window": { "tumbling": "1s" }, "raise": "avg(body.t) > 0" }),
            "must be at least 10 s",
        ),
        (
            json!({ "per": "tags.site", "silent": "10m", "raise": "share(silent) > 0", "then": [{ "disable": true }] }),
            "a group has no twin",
        ),
    ] {
        let reason = Rule::compile("x", 1, &rule.to_string()).unwrap_err();
        assert!(reason.contains(expected), "{rule}: {reason}");
    }
}

#[test]
fn a_device_is_a_member_of_the_groups_whose_rules_select_it() {
    let rule =
        json!({ "per": "tags.line", "where": "tags.kind = 'pump'", "silent": "10m", "raise": "sum(silent) > 0" });
    for (tags, group) in [
        (json!({ "line": 7, "kind": "pump" }), Some("7")),
        (json!({ "line": 7, "kind": "fan" }), None),
        (json!({ "kind": "pump" }), None),
    ] {
        let mut fixture = RuleFixture::with_rule("r", rule.clone());
        fixture.write(TwinSection::Tags, tags);
        let (id, state) = (&fixture.key.device, &fixture.state);
        let CommandResponse::Twin(twin) = answer(id, state, state, &Command::ReadTwin, &[]) else {
            panic!("expected a twin");
        };
        let groups = groups_of(&fixture.rules, device_view(id, state).unwrap(), &twin);
        assert_eq!(groups, Vec::from_iter(group.map(|group| group_id("r", group))));
    }
}

#[test]
fn only_a_total_that_missing_readings_can_make_true_needs_a_complete_window() {
    for (raise, expected) in [
        ("max(body.t) > 80", false),
        ("avg(body.t) < 5 AND count(body.t) >= 3", false),
        ("10 < count(body.t)", false),
        ("count(body.t) < 10", true),
        ("NOT (count(body.t) > 10)", true),
        ("count(body.a) > count(body.b)", true),
        ("max(body.t) > 80 OR sum(body.t) > 100", true),
    ] {
        let rule = json!({ "per": "tags.site", "window": { "tumbling": "1m" }, "raise": raise });
        assert_eq!(rules(&[("r", rule)]).all[0].raises_on_totals(), expected, "{raise}");
    }
}
