//! The alarms for a backlog do not depend on the queues in which an edge uploads its readings.

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::device::{
    apply, decide, ActiveJobSet, Command, DeviceState, Event, Policy, Precondition, RegistrationStatus, SectionWrite,
    TelemetryMessage, TwinSection, WriteMode,
};
use actors::edge::{
    EdgeCommand, EdgeContact, EdgeDirectory, EdgeEvent, EdgeOptions, EdgeQueue, Presence, RecordBody, RecordUpload,
    StateRecord, TwinConflict, EDGE_TIME_PROPERTY,
};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::level::Level;
use actors::rules::{
    evaluate_rules_after_outages, AlarmState, RecentOutages, Rule, RuleEvalCache, RuleSet, SkipReason,
};
use actors::time::{ClockSteps, Timestamp};

const NOW: Timestamp = Timestamp(1_800_000_000_000);

/// How the edge has dated its readings.
#[derive(Clone, Copy, Debug)]
enum EdgeClock {
    /// One reading every 10 s.
    Right,
    /// All in one batch.
    Equal,
    Unset,
    Ahead,
}

struct Upstream {
    key: DeviceKey,
    state: DeviceState,
    policy: Policy,
    cache: RuleEvalCache,
    now: Timestamp,
    connected_at: Timestamp,
    watermark: Timestamp,
    /// The latest state of each alarm that was raised, by number.
    alarms: BTreeMap<u64, AlarmState>,
    /// Whether an alarm was raised with its notifications and actions, and has not only entered the history.
    has_announced: bool,
}

fn edge() -> DeviceId {
    DeviceId::parse("plant").unwrap()
}

impl Upstream {
    fn new(rule: &str) -> Self {
        let rule = Arc::new(Rule::compile("r", 1, rule).unwrap().unwrap());
        let directory = EdgeDirectory {
            edges: [(DeviceKey::new(TenantId::DEFAULT, edge()), EdgeOptions::default())].into(),
            ..EdgeDirectory::default()
        };
        let mut upstream = Self {
            key: DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("pump").unwrap()),
            state: DeviceState::default(),
            policy: Policy {
                edges: Some(Arc::new(directory)),
                rules: Arc::new(RuleSet::new(1, [(TenantId::DEFAULT, rule)])),
                active_jobs: Arc::new(ActiveJobSet {
                    level: Level::UNATTENDED_EDGES,
                    ..ActiveJobSet::default()
                }),
                ..Policy::default()
            },
            cache: RuleEvalCache::default(),
            now: NOW,
            connected_at: NOW,
            watermark: Timestamp(0),
            alarms: BTreeMap::new(),
            has_announced: false,
        };
        upstream.run(&Command::PutDevice {
            status: RegistrationStatus::Enabled,
            condition: Precondition::None,
            gateway: Some(edge()),
            credentials: None,
        });
        upstream
    }

    fn run(&mut self, command: &Command) {
        self.now = self.now.plus_millis(1);
        let events = decide(&self.key, &self.state, command, &self.policy, self.now).unwrap();
        for event in &events {
            apply(&mut self.state, event, self.now).unwrap();
        }
        let outages = RecentOutages {
            edge: Some(EdgeContact {
                connected_at: self.connected_at,
                watermark: self.watermark,
            }),
            ..RecentOutages::NONE
        };
        let rules = self.policy.rules.for_tenant(TenantId::DEFAULT).unwrap();
        let (device, rules) = ((&self.key, &mut self.state), (&**rules, &ClockSteps::default()));
        for event in evaluate_rules_after_outages(&outages, &mut self.cache, device, (&events, true), rules, self.now) {
            match event {
                Event::AlarmChanged(it) if it.alarm.raised_at.is_some() => {
                    self.alarms.insert(it.alarm.number, it.alarm.state());
                    self.has_announced |= it.alarm.state() == AlarmState::Active;
                }
                _ => {}
            }
        }
    }

    /// Uploads readings such as `20 H95 L30` by priority, each in its own command.
    fn upload(&mut self, readings: &str, clock: EdgeClock, has_markers: bool) {
        let mut records: Vec<_> = (1..)
            .zip(readings.split(' '))
            .map(|(seq, word): (u64, &str)| match word.split_at(1) {
                ("H", value) => (EdgeQueue::High, seq, value),
                ("L", value) => (EdgeQueue::Low, seq, value),
                _ => (EdgeQueue::Normal, seq, word),
            })
            .collect();
        let start = NOW.minus_millis(10_000 * records.len() as u64);
        records.sort_unstable();
        for (queue, seq, value) in records {
            let at = match clock {
                EdgeClock::Right => Some(start.plus_millis(10_000 * seq)),
                EdgeClock::Equal => Some(start),
                EdgeClock::Unset => None,
                EdgeClock::Ahead => Some(NOW.plus_millis(86_400_000 + seq)),
            };
            self.upload_one((queue, seq, value), at, has_markers);
        }
        // The edge reports an empty backlog, and the timers run.
        self.now = self.now.plus_millis(2_000);
        self.watermark = self.now;
        self.run(&Command::ReadDevice);
    }

    fn upload_one(&mut self, (queue, seq, value): (EdgeQueue, u64, &str), at: Option<Timestamp>, has_marker: bool) {
        let message = TelemetryMessage {
            body: format!(r#"{{"t":{value}}}"#).into(),
            properties: Vec::from_iter(has_marker.then(|| (EDGE_TIME_PROPERTY.to_owned(), format!("m{seq}")))),
            ..TelemetryMessage::default()
        };
        let upload = RecordUpload {
            edge: edge(),
            queue,
            run: self.state.version,
            records: vec![(seq, at, RecordBody::Telemetry(message))],
        };
        self.run(&EdgeCommand::Upload(upload).into());
    }

    fn wait(&mut self, ms: u64) {
        self.now = self.now.plus_millis(ms);
        self.run(&Command::ReadDevice);
    }

    fn unevaluated(&self, reason: SkipReason) -> u64 {
        let rules = self.policy.rules.for_tenant(TenantId::DEFAULT).unwrap();
        let counts = rules.all[0].unevaluated.counts();
        counts.iter().find(|it| it.reason == reason).map_or(0, |it| it.count)
    }

    /// The number of cleared alarms, and the state of the open one.
    fn outcome(&self) -> (usize, Option<AlarmState>) {
        let open = self.state.rules.as_ref().and_then(|it| it.get("r")?.alarm.as_ref());
        let cleared = self.alarms.values().filter(|state| **state == AlarmState::Cleared);
        (cleared.count(), open.map(|alarm| alarm.state()))
    }
}

const THRESHOLD: &str = r#"{"raise":"body.t > 80"}"#;
const HYSTERESIS: &str = r#"{"raise":"body.t > 80","clear":"body.t < 70"}"#;
const LATCH: &str = r#"{"raise":"body.t > 80","latch":true}"#;
const HOLD: &str = r#"{"raise":"body.t > 80","hold":"15s"}"#;
const LAST: &str = r#"{"window":{"last":2},"raise":"avg(body.t) > 80"}"#;
const LAST_WITH_HOLD: &str = r#"{"window":{"last":2},"raise":"avg(body.t) > 80","hold":"15s"}"#;
const TUMBLING: &str = r#"{"window":{"tumbling":"2s"},"raise":"last(body.t) > 80"}"#;
const EVENT_TIME: &str = r#"{"time":"device","raise":"body.t > 80"}"#;
const ACTIVE: Option<AlarmState> = Some(AlarmState::Active);

#[test]
fn alarms_follow_the_order_on_the_edge() {
    for (rule, readings, expected) in [
        (THRESHOLD, "20 21 H95", (0, ACTIVE)),
        (THRESHOLD, "95 96 H20", (1, None)),
        (THRESHOLD, "95 20 96 21 H97", (2, ACTIVE)),
        (THRESHOLD, "90 H95 91 H20 20 H95", (1, ACTIVE)),
        (THRESHOLD, "L95 20 L96 H20", (2, None)),
        (THRESHOLD, "H95 20", (1, None)),
        (HYSTERESIS, "L20 95 H75", (0, ACTIVE)),
        (LATCH, "95 H20", (0, Some(AlarmState::Latched))),
        (LATCH, "20 H95", (0, ACTIVE)),
        (HOLD, "95 H20", (0, None)),
        (HOLD, "95 95 H20", (1, None)),
        (HOLD, "95 95 H95", (0, ACTIVE)),
        (HOLD, "H95 20 20 H20", (0, None)),
        (HOLD, "H95 95 95 H20", (1, None)),
        (LAST, "20 90 H95", (0, ACTIVE)),
        (LAST, "90 90 20 H95", (1, None)),
        (TUMBLING, "20 21 H95", (0, ACTIVE)),
        (TUMBLING, "95 H20", (0, None)),
        (EVENT_TIME, "95 20 H95", (1, ACTIVE)),
    ] {
        let in_order = readings.replace(['H', 'L'], "");
        for (readings, has_markers) in [(&*in_order, true), (readings, true), (readings, false)] {
            let mut upstream = Upstream::new(rule);
            upstream.upload(readings, EdgeClock::Right, has_markers);
            assert_eq!(upstream.outcome(), expected, "{rule} {readings} {has_markers}");
        }
    }
}

/// An alarm that `high` readings have raised stays open across an older reading, so it may replace several.
#[test]
fn no_short_backlog_of_two_priorities_loses_or_invents_an_alarm() {
    let outcome = |rule, readings: &str| {
        let mut upstream = Upstream::new(rule);
        upstream.upload(readings, EdgeClock::Right, true);
        let (cleared, open) = upstream.outcome();
        assert_eq!(upstream.has_announced, !upstream.alarms.is_empty(), "{rule} {readings}");
        (cleared + usize::from(open == ACTIVE), open)
    };
    for rule in [THRESHOLD, HOLD, r#"{"raise":"body.t > 80","hold":"25s"}"#] {
        for code in 0..1_usize << 12 {
            let words = (0..6).map(|at| ["20", "95", "H20", "H95"][code >> (2 * at) & 3]);
            let readings = Vec::from_iter(words).join(" ");
            let (found, expected) = (outcome(rule, &readings), outcome(rule, &readings.replace('H', "")));
            let is_open_alike = found.1 == expected.1 || (found.1, expected.1) == (ACTIVE, Some(AlarmState::Pending));
            let is_counted_alike = (expected.0.min(1)..=expected.0).contains(&found.0);
            assert!(
                is_open_alike && is_counted_alike,
                "{rule} {readings}: {found:?}, not {expected:?}"
            );
        }
    }
}

#[test]
fn an_earlier_alarm_does_not_displace_a_pending_one() {
    for count in [1, 15, 16, 17, 40] {
        for (start, repeated) in [
            ("L95 L95 L95 L20", "H20"),
            ("L95 L95 L95 L20", "H95"),
            ("95 95 95 20", "H95 H20"),
            ("H95 L95 L95 L20", "H95"),
        ] {
            let readings = format!("{start} {} H95", vec![repeated; count].join(" "));
            let mut upstream = Upstream::new(HOLD);
            upstream.upload(&readings, EdgeClock::Right, true);
            upstream.now = upstream.now.plus_millis(60_000);
            upstream.watermark = upstream.now;
            upstream.run(&Command::ReadDevice);
            assert_eq!(upstream.outcome().1, ACTIVE, "{readings}");
        }
    }
}

#[test]
fn a_long_excursion_in_a_last_window_is_not_announced_as_cleared() {
    for count in [7, 15, 16, 22, 40] {
        let mut upstream = Upstream::new(r#"{"window":{"last":2},"raise":"avg(body.t) > 80","hold":"15s"}"#);
        let readings = [vec!["95"; 12], vec!["H95"; count]].concat().join(" ");
        upstream.upload(&readings, EdgeClock::Right, true);
        assert_eq!(upstream.outcome(), (0, ACTIVE), "{count}");
    }
}

#[test]
fn forgotten_readings_do_not_count_towards_a_hold() {
    let last = r#"{"window":{"last":2},"raise":"avg(body.t) > 80","hold":"60s"}"#;
    for rule in [r#"{"raise":"body.t > 80","hold":"60s"}"#, last] {
        for repeated in ["H95 H95 H20 H20", "H20 H20 H20", "95 H20 H95 H20"] {
            for count in [2, 9, 30] {
                for (start, cleared) in [("95 95", 0), ("95 95 95 95 95 95 95 95 95", 1)] {
                    let readings = format!("{start} H20 H20 {} H20", vec![repeated; count].join(" "));
                    let mut upstream = Upstream::new(rule);
                    upstream.upload(&readings, EdgeClock::Right, true);
                    assert_eq!(upstream.outcome(), (cleared, None), "{rule} {readings}");
                }
            }
        }
    }
}

#[test]
fn a_hold_on_a_last_window_is_measured_by_the_times_of_the_edge() {
    for (hot, cleared) in [(30, 1), (4, 0)] {
        let mut upstream = Upstream::new(r#"{"window":{"last":2},"raise":"avg(body.t) > 80","hold":"60s"}"#);
        let readings = [vec!["20"; 2], vec!["95"; hot], vec!["20"; 4]].concat().join(" ");
        upstream.upload(&readings, EdgeClock::Right, true);
        assert_eq!(upstream.outcome(), (cleared, None), "{hot}");
    }
}

#[test]
fn a_hold_waits_for_a_slow_upload() {
    for rule in [HOLD, LAST_WITH_HOLD] {
        for (value, expected) in [("20", None), ("95", ACTIVE)] {
            let (mut upstream, start) = (Upstream::new(rule), NOW.minus_millis(60_000));
            upstream.watermark = start;
            for seq in 1..=2 {
                upstream.upload_one((EdgeQueue::Normal, seq, "95"), Some(start), true);
            }
            upstream.wait(70_000);
            assert_eq!(upstream.outcome(), (0, Some(AlarmState::Pending)), "{rule}");
            upstream.upload_one((EdgeQueue::Normal, 3, value), Some(start.plus_millis(1_000)), true);
            upstream.watermark = upstream.now;
            upstream.wait(60_000);
            assert_eq!(upstream.outcome(), (0, expected), "{rule} {value}");
        }
    }
}

#[test]
fn a_backlog_that_is_never_uploaded_delays_an_alarm_by_a_minute_at_most() {
    let (mut upstream, start) = (Upstream::new(HOLD), NOW.minus_millis(60_000));
    upstream.watermark = start;
    upstream.upload_one((EdgeQueue::High, 2, "95"), Some(start), true);
    (0..76).for_each(|_| upstream.wait(1_000));
    assert_eq!(upstream.outcome(), (0, ACTIVE));
    assert_eq!(upstream.unevaluated(SkipReason::Late), 1);
}

#[test]
fn a_hold_that_elapses_without_the_uplink_is_reported() {
    let session = r#"{"window":{"session":"2s"},"raise":"avg(body.t) > 80","hold":"15s"}"#;
    for rule in [HOLD, session] {
        for (connected_at, expected) in [(NOW, 0), (Timestamp(0), 1)] {
            let mut upstream = Upstream::new(rule);
            upstream.watermark = NOW;
            upstream.upload_one((EdgeQueue::Normal, 1, "95"), Some(NOW), true);
            (upstream.connected_at, upstream.watermark) = (connected_at, connected_at);
            (0..20).for_each(|_| upstream.wait(1_000));
            assert_eq!(upstream.outcome(), (0, ACTIVE), "{rule}");
            assert_eq!(upstream.unevaluated(SkipReason::Late), expected, "{rule}");
        }
    }
}

#[test]
fn a_hold_on_other_events_than_telemetry_reports_those_of_a_backlog() {
    let twin = r#"{"on":"twin","raise":"section = 'reported'","hold":"15s"}"#;
    let session = r#"{"on":"session","raise":"change = 'disconnected'","hold":"15s"}"#;
    let reported = StateRecord::Reported(SectionWrite {
        section: TwinSection::Reported,
        mode: WriteMode::Merge,
        json: r#"{"t":95}"#.to_owned(),
    });
    let connected = StateRecord::Connected(Presence {
        id: 1,
        protocol: 4,
        keep_alive_secs: 60,
        model: None,
    });
    for (rule, record) in [(twin, reported), (session, connected)] {
        for (watermark, expected) in [(NOW, 0), (NOW.minus_millis(60_000), 1)] {
            let mut upstream = Upstream::new(rule);
            upstream.watermark = watermark;
            let upload = RecordUpload {
                edge: edge(),
                queue: EdgeQueue::State,
                run: 1,
                records: vec![(0, Some(watermark), RecordBody::State(record.clone()))],
            };
            upstream.run(&EdgeCommand::Upload(upload).into());
            assert_eq!(upstream.unevaluated(SkipReason::Late), expected, "{rule}");
        }
    }
}

#[test]
fn a_hold_on_time_windows_reports_readings_that_have_missed_their_window() {
    let hold = r#"{"window":{"tumbling":"2s"},"raise":"avg(body.t) > 80","hold":"4s"}"#;
    // The edge has been connected for `connected_ms`, and its clock may be 10 s behind.
    for (rule, connected_ms, delay_ms, expected) in [
        (hold, 0, 1_000, 0),
        (hold, 0, 10_000, 1),
        (hold, 60_000, 10_000, 0),
        (hold, 60_000, 20_000, 1),
        (TUMBLING, 0, 20_000, 0),
    ] {
        let mut upstream = Upstream::new(rule);
        upstream.connected_at = NOW.minus_millis(connected_ms);
        upstream.upload_one((EdgeQueue::Normal, 1, "95"), Some(NOW.minus_millis(delay_ms)), true);
        let found = upstream.unevaluated(SkipReason::Late);
        assert_eq!(found, expected, "{rule} {connected_ms} {delay_ms}");
    }
}

#[test]
fn an_alarm_that_an_overtaken_reading_disproves_is_reported() {
    let mut upstream = Upstream::new(HOLD);
    upstream.watermark = NOW;
    upstream.upload_one((EdgeQueue::High, 1, "95"), Some(NOW), true);
    upstream.wait(60_000);
    upstream.upload_one((EdgeQueue::High, 3, "95"), Some(NOW.plus_millis(50_000)), true);
    upstream.upload_one((EdgeQueue::Normal, 2, "20"), Some(NOW.plus_millis(5_000)), true);
    assert_eq!(upstream.unevaluated(SkipReason::Late), 1);
}

#[test]
fn an_alarm_that_the_backlog_disproves_is_reported() {
    for rule in [HOLD, LAST_WITH_HOLD] {
        for (ended_after_ms, expected) in [(14_000, 1), (16_000, 0)] {
            let mut upstream = Upstream::new(rule);
            upstream.watermark = NOW;
            for seq in 1..=2 {
                upstream.upload_one((EdgeQueue::Normal, seq, "95"), Some(NOW), true);
            }
            // The uplink fails.
            upstream.wait(60_000);
            assert_eq!(upstream.outcome(), (0, ACTIVE), "{rule}");
            upstream.upload_one(
                (EdgeQueue::Normal, 3, "20"),
                Some(NOW.plus_millis(ended_after_ms)),
                true,
            );
            assert_eq!(upstream.unevaluated(SkipReason::Late), expected, "{rule}");
        }
    }
}

#[test]
fn a_hold_over_a_backlog_is_right_or_reported_as_overtaken() {
    let outcome = |rule: &str, readings: &str| {
        let mut upstream = Upstream::new(rule);
        upstream.upload(readings, EdgeClock::Right, true);
        let is_reported = upstream.unevaluated(SkipReason::Overtaken) + upstream.unevaluated(SkipReason::Late) > 0;
        (upstream.alarms.is_empty(), upstream.outcome().1.is_some(), is_reported)
    };
    let mut state = 1_u64;
    let mut below = |limit: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(state >> 33).unwrap() % limit
    };
    let last = r#"{"window":{"last":3},"raise":"avg(body.t) > 80","hold":"25s"}"#;
    for rule in [HOLD, last].repeat(200) {
        let priorities = 2 + below(2);
        let mut words = Vec::new();
        for value in [20, 95].repeat(1 + below(5)).into_iter().chain([20]) {
            for _ in 0..=below(6) {
                words.push(format!("{}{value}", ["", "H", "L"][below(priorities)]));
            }
        }
        let readings = words.join(" ");
        let (found, expected) = (
            outcome(rule, &readings),
            outcome(rule, &readings.replace(['H', 'L'], "")),
        );
        assert!(!expected.2, "{rule} {readings}: one priority is exact");
        assert!(found.2 || found == expected, "{rule} {readings}");
    }
}

#[test]
fn a_hold_may_span_more_readings_than_a_rule_remembers() {
    for (repeated, end, expected) in [
        ("H95", "H95", (0, ACTIVE)),
        ("H95", "H20", (1, None)),
        ("H95 95", "H95", (0, ACTIVE)),
        ("H95 95", "20", (1, None)),
    ] {
        let mut upstream = Upstream::new(r#"{"raise":"body.t > 80","hold":"250s"}"#);
        upstream.upload(&format!("{} {end}", [repeated; 40].join(" ")), EdgeClock::Right, true);
        assert_eq!(upstream.outcome(), expected, "{repeated} {end}");
    }
}

#[test]
fn a_long_excursion_raises_its_alarm_among_short_ones() {
    let outcome = |runs: &[(&str, usize)]| {
        let words = runs.iter().flat_map(|(word, count)| vec![*word; *count]);
        let mut upstream = Upstream::new(r#"{"raise":"body.t > 80","hold":"250s"}"#);
        upstream.upload(&Vec::from_iter(words).join(" "), EdgeClock::Right, true);
        upstream.outcome()
    };
    let blips = [("H95", 4), ("20", 10)].repeat(12);
    for before in [&blips[..2], &blips] {
        assert_eq!(outcome(before), (0, None));
        assert_eq!(outcome(&[before, &[("H95", 40)]].concat()), (0, ACTIVE));
        let ended = [before, &[("H95", 40), ("20", 5)], &blips[..2]].concat();
        assert_eq!(outcome(&ended), (1, None));
    }
    // The rule cannot evaluate `null`, as with the messages of another stream.
    let interrupted = [("H95", 4), ("20", 10), ("H95 null", 20), ("20", 5)];
    assert_eq!(outcome(&interrupted), (1, None));
}

#[test]
fn an_alarm_returns_if_an_incomplete_window_has_cleared_it() {
    let mut upstream = Upstream::new(r#"{"window":{"last":3},"raise":"avg(body.t) > 60"}"#);
    upstream.upload("H95 H95 H95 H20 95 95 H20", EdgeClock::Right, true);
    assert_eq!(upstream.outcome().1, ACTIVE);
}

#[test]
fn the_order_does_not_depend_on_the_clock_of_the_edge() {
    for clock in [EdgeClock::Equal, EdgeClock::Unset, EdgeClock::Ahead] {
        for rule in [THRESHOLD, EVENT_TIME] {
            for (readings, expected) in [("20 21 H95", (0, ACTIVE)), ("95 H20", (1, None)), ("H95 20", (1, None))] {
                let mut upstream = Upstream::new(rule);
                upstream.upload(readings, clock, true);
                assert_eq!(upstream.outcome(), expected, "{rule} {readings} {clock:?}");
            }
        }
    }
}

#[test]
fn a_will_is_stored_with_its_mark_although_no_session_has_it() {
    let upstream = Upstream::new(THRESHOLD);
    let message = TelemetryMessage {
        properties: vec![(EDGE_TIME_PROPERTY.to_owned(), "w1".to_owned())],
        ..TelemetryMessage::default()
    };
    let upload = RecordUpload {
        edge: edge(),
        queue: EdgeQueue::Normal,
        run: 1,
        records: vec![(0, Some(NOW), RecordBody::Telemetry(message))],
    };
    let command = EdgeCommand::Upload(upload).into();
    let events = decide(&upstream.key, &upstream.state, &command, &upstream.policy, NOW).unwrap();
    assert!(events
        .iter()
        .any(|event| matches!(event, Event::TelemetryRecorded(it) if it.will)));
}

#[test]
fn an_edge_with_a_new_disk_is_not_taken_for_a_backlog() {
    let mut upstream = Upstream::new(THRESHOLD);
    upstream.upload("20 20 H95", EdgeClock::Right, true);
    upstream.now = upstream.now.plus_millis(60_000);
    let message = TelemetryMessage {
        body: br#"{"t":20}"#.to_vec(),
        properties: vec![(EDGE_TIME_PROPERTY.to_owned(), "m1".to_owned())],
        ..TelemetryMessage::default()
    };
    let upload = RecordUpload {
        edge: edge(),
        queue: EdgeQueue::Normal,
        run: u64::MAX,
        records: vec![(0, Some(upstream.now), RecordBody::Telemetry(message))],
    };
    upstream.run(&EdgeCommand::Upload(upload).into());
    assert_eq!(upstream.outcome(), (1, None));
}

#[test]
fn a_backlog_that_a_time_window_skips_is_counted_as_late() {
    for (rule, wait_ms, expected) in [(TUMBLING, 0, 0), (TUMBLING, 600_000, 2), (LAST, 600_000, 0)] {
        let mut upstream = Upstream::new(rule);
        upstream.now = upstream.now.plus_millis(wait_ms);
        upstream.upload("95 96", EdgeClock::Right, true);
        assert_eq!(upstream.unevaluated(SkipReason::Late), expected, "{rule} {wait_ms}");
    }
}

#[test]
fn a_backlog_that_replaces_a_later_direct_report_is_a_conflict() {
    let report = |upstream: &mut Upstream, json: &str, at: Timestamp| {
        let write = SectionWrite {
            section: TwinSection::Reported,
            mode: WriteMode::Merge,
            json: json.to_owned(),
        };
        let upload = RecordUpload {
            edge: edge(),
            queue: EdgeQueue::State,
            run: upstream.state.version,
            records: vec![(0, Some(at), RecordBody::State(StateRecord::Reported(write)))],
        };
        upstream.run(&EdgeCommand::Upload(upload).into());
    };
    for (at, expected) in [(NOW, "mode: 2 for 9"), (NOW.plus_millis(1_000), "")] {
        let mut upstream = Upstream::new(THRESHOLD);
        report(&mut upstream, r#"{"mode":9,"cell":4}"#, NOW);
        // The device actor marks a direct report in this way.
        let version = upstream.state.twin.section(TwinSection::Reported).version;
        let marker = Event::from(EdgeEvent::ReportedElsewhere(version));
        apply(&mut upstream.state, &marker, upstream.now).unwrap();
        upstream.now = NOW.plus_millis(2_000);
        report(&mut upstream, r#"{"mode":1,"cell":4}"#, at);
        report(&mut upstream, r#"{"mode":2,"added":1}"#, at);
        let conflicts = upstream.state.edge.as_ref().unwrap().conflicts.iter();
        let found = conflicts.map(|it| format!("{}: {} for {}", it.path.join("."), it.edge_value, it.upstream_value));
        assert_eq!(Vec::from_iter(found).join(", "), expected);
    }
}

#[test]
fn the_conflicts_of_reports_do_not_displace_those_of_rules() {
    let mut upstream = Upstream::new(THRESHOLD);
    let sections = [TwinSection::Desired].into_iter().chain([TwinSection::Reported; 40]);
    for (index, section) in sections.enumerate() {
        let conflict = TwinConflict {
            at: NOW,
            section,
            path: vec![format!("p{index}")],
            edge_value: "1".to_owned(),
            upstream_value: "2".to_owned(),
            based_on: 1,
            has_rule: true,
        };
        apply(&mut upstream.state, &EdgeEvent::ConflictFound(conflict).into(), NOW).unwrap();
    }
    let conflicts = &upstream.state.edge.as_ref().unwrap().conflicts;
    let paths = Vec::from_iter(conflicts.iter().map(|it| it.path[0].as_str()));
    assert_eq!((paths.len(), &paths[..2]), (17, &["p0", "p25"][..]));
}
