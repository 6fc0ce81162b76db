//! Seeded scenarios for the routine detector, and the stored form of a rule's detector.

use serde_json::{json, Map, Value};

use super::clock::ReadingTimes;
use super::{AnomalyDetector, DetectorInput, DetectorKind, DetectorSettings};
use crate::time::Timestamp;
use crate::wire::codec;

const MINUTE: u64 = 60;
const HOUR: u64 = 3_600;
const DAY: u64 = 86_400;
const START_SECS: u64 = 1_800_000_000;
const INTERVALS_SECS: [u64; 4] = [5, 20, 60, 300];

/// From -1 to 1.
fn uniform(seed: u64, index: u64) -> f64 {
    let mixed = |z: u64, factor: u64| (z ^ (z >> 31)).wrapping_mul(factor);
    let start = ((seed << 32) + index + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed(mixed(start, 0xbf58_476d_1ce4_e5b9), 0x94d0_49bb_1331_11eb) >> 11) as f64 / (1_u64 << 52) as f64 - 1.0
}

/// The own time and the storage time of the reading that is taken at a time.
type SimulatedClock = fn(u64) -> (Option<u64>, u64);

/// A freezer at -20 °C with a noise of 0.3 °C. A level of 1 is -8 °C.
#[derive(Clone)]
struct SimulatedSensor {
    detector: AnomalyDetector,
    interval_secs: u64,
    now_secs: u64,
    clock: SimulatedClock,
}

impl SimulatedSensor {
    fn new(interval_secs: u64) -> Self {
        Self {
            detector: AnomalyDetector::new(DetectorKind::Routine),
            interval_secs,
            now_secs: 0,
            clock: |now| (None, now),
        }
    }

    /// Returns the times at which alarms are raised.
    fn run(&mut self, secs: u64, level: impl Fn(u64) -> f64) -> Vec<u64> {
        let (end, mut alarms) = (self.now_secs + secs, Vec::new());
        while self.now_secs < end {
            let noise: f64 = (0..3)
                .map(|draw| uniform(self.interval_secs + draw, self.now_secs))
                .sum();
            let was_anomaly = self.detector.is_anomaly();
            let (taken_secs, stored_secs) = (self.clock)(START_SECS + self.now_secs);
            let value = -20.0 + 12.0 * level(self.now_secs) + 0.3 * noise;
            self.detector.add(
                value,
                ReadingTimes {
                    taken_secs,
                    stored_secs,
                },
                150_000,
            );
            alarms.extend((self.detector.is_anomaly() && !was_anomaly).then_some(self.now_secs));
            self.now_secs += self.interval_secs;
        }
        alarms
    }

    fn finds(&self, secs: u64, level: f64) -> bool {
        !self.clone().run(secs, |_| level).is_empty()
    }
}

#[derive(Clone, Copy, Debug)]
struct RoutineScenario {
    period_secs: u64,
    start_secs: u64,
    length_secs: u64,
    ramp_secs: u64,
    has_weekends: bool,
}

const DEFROST: RoutineScenario = RoutineScenario {
    period_secs: DAY,
    start_secs: 6 * HOUR,
    length_secs: 30 * MINUTE,
    ramp_secs: 0,
    has_weekends: false,
};

impl RoutineScenario {
    /// The start and the length of an occurrence vary by 10 % of the length, and its height by 5 %.
    fn level(self, now_secs: u64) -> f64 {
        let varied = |seed| uniform(seed, now_secs / self.period_secs);
        let length = self.length_secs as f64 * (1.0 + 0.1 * varied(1));
        let since = (now_secs % self.period_secs) as f64 - self.start_secs as f64 - 0.1 * length * varied(2);
        let is_off = self.has_weekends && now_secs / DAY % 7 >= 5;
        let ramp = (since.min(length - since) / self.ramp_secs.max(1) as f64).clamp(0.0, 1.0);
        f64::from(!is_off) * ramp * (1.0 + 0.05 * varied(3))
    }

    /// Asserts that the routine stops alarming, and that a higher excursion is found afterwards.
    fn learn(self, interval_secs: u64, periods: u64) -> SimulatedSensor {
        let mut sensor = SimulatedSensor::new(interval_secs);
        let alarms = sensor.run(periods * self.period_secs, |now| self.level(now));
        let case = format!("{self:?} every {interval_secs} s: {alarms:?}");
        assert!(alarms.iter().all(|at| *at < 3 * self.period_secs), "{case}");
        assert!(sensor.finds(interval_secs, 1.7), "{case}");
        assert!(codec::encode(&sensor.detector).len() < 480, "{case}");
        sensor
    }
}

#[test]
fn a_defrost_becomes_normal_unless_it_is_higher_or_does_not_end() {
    for interval_secs in INTERVALS_SECS {
        for (start_secs, ramp_secs) in [(6 * HOUR, 0), (6 * HOUR, 10 * MINUTE), (10 * MINUTE, 5 * MINUTE)] {
            let defrost = RoutineScenario {
                start_secs,
                ramp_secs,
                ..DEFROST
            };
            let sensor = defrost.learn(interval_secs, 7);
            assert!(sensor.finds(3 * HOUR, 1.0), "{defrost:?} every {interval_secs} s");
            assert!(sensor.finds(8 * HOUR, 0.6), "{defrost:?} every {interval_secs} s");
        }
    }
}

#[test]
fn shifts_with_weekends_become_normal() {
    let shift = RoutineScenario {
        length_secs: 8 * HOUR,
        ramp_secs: 20 * MINUTE,
        has_weekends: true,
        ..DEFROST
    };
    for interval_secs in INTERVALS_SECS {
        shift.learn(interval_secs, 22);
    }
}

#[test]
fn a_duty_cycle_becomes_normal_unless_it_stops() {
    let cycle = RoutineScenario {
        period_secs: 2 * HOUR,
        start_secs: HOUR,
        length_secs: 40 * MINUTE,
        ..DEFROST
    };
    for interval_secs in INTERVALS_SECS {
        let sensor = cycle.learn(interval_secs, 60);
        assert!(sensor.finds(12 * HOUR, 1.0), "every {interval_secs} s");
    }
}

#[test]
fn several_different_events_of_a_day_become_normal() {
    let events = [(6, 1.0), (9, -0.17), (12, 0.33), (15, -0.5), (19, 0.14)];
    let level = |now| {
        let of_event = |(hour, height): (u64, f64)| {
            let start_secs = hour * HOUR;
            height * RoutineScenario { start_secs, ..DEFROST }.level(now)
        };
        events.into_iter().map(of_event).sum::<f64>()
    };
    for interval_secs in INTERVALS_SECS {
        let mut sensor = SimulatedSensor::new(interval_secs);
        sensor.run(3 * DAY, level);
        assert_eq!(sensor.run(7 * DAY, level), [0; 0], "every {interval_secs} s");
        assert!(sensor.finds(interval_secs, 1.7), "every {interval_secs} s");
        assert!(codec::encode(&sensor.detector).len() < 480, "every {interval_secs} s");
    }
}

#[test]
fn a_failure_alarms_until_it_is_repaired_and_is_found_again() {
    for level in [1.0, 3.0] {
        let mut sensor = DEFROST.learn(MINUTE, 7);
        for _ in 0..2 {
            assert_eq!(sensor.run(12 * HOUR, |_| level).len(), 1);
            assert!(sensor.detector.is_anomaly());
            assert_eq!(sensor.run(5 * DAY, |now| DEFROST.level(now)), [0; 0]);
            assert!(!sensor.detector.is_anomaly());
        }
    }
}

#[test]
fn a_glitch_hides_no_later_fault() {
    for position in [0, 1, 7, 8, 63, 64, 200, 299, 300, 1_000] {
        for glitch in [8.75, -8.9, 1e30] {
            let mut sensor = SimulatedSensor::new(MINUTE);
            sensor.run(DAY, |now| if now == position * MINUTE { glitch } else { 0.0 });
            for fault in [0.5, 0.5, -0.5, -0.5] {
                assert_eq!(sensor.run(MINUTE, |_| fault).len(), 1, "{glitch} at {position}");
                sensor.run(2 * HOUR, |_| 0.0);
            }
        }
    }
}

#[test]
fn a_start_up_transient_is_forgotten() {
    let mut sensor = SimulatedSensor::new(MINUTE);
    sensor.run(2 * DAY, |now| (3.0 - now as f64 / HOUR as f64).max(0.0));
    assert!(sensor.finds(MINUTE, 0.5));
}

#[test]
fn a_routine_that_has_ended_is_forgotten() {
    let mut sensor = DEFROST.learn(MINUTE, 4);
    assert!(!sensor.finds(MINUTE, 1.0));
    sensor.run(30 * DAY, |_| 0.0);
    assert!(sensor.finds(MINUTE, 1.0));
}

const CLOCKS: [(&str, SimulatedClock); 10] = [
    ("absent", |now| (None, now)),
    ("backlog", |now| (Some(now), START_SECS + 400 * DAY)),
    ("monthly upload", |now| (Some(now), now.next_multiple_of(30 * DAY))),
    ("stopped", |now| (Some(START_SECS), now)),
    ("slow", |now| (Some(now / 1_000), now)),
    ("fast", |now| (Some(now * 1_000), now)),
    ("uptime", |now| (Some(now % DAY), now)),
    ("set late", |now| {
        (Some(if now < START_SECS + 4 * DAY { 0 } else { now }), now)
    }),
    ("unset at times", |now| (Some(now * (now / HOUR % 2)), now)),
    ("random", |now| (Some(((uniform(9, now) + 1.0) * 2e9) as u64), now)),
];

#[test]
fn rare_failures_always_alarm_and_a_routine_does_not_with_any_clock() {
    for (name, clock) in CLOCKS {
        for (interval_secs, pause_days) in [(2 * MINUTE, 10), (5 * MINUTE, 30)] {
            let mut sensor = SimulatedSensor {
                clock,
                ..SimulatedSensor::new(interval_secs)
            };
            sensor.run(3 * DAY, |now| DEFROST.level(now));
            for failure in 0..4 {
                let case = format!("{name} clock, every {interval_secs} s, failure {failure}");
                assert_eq!(
                    sensor.run(pause_days * DAY + 18 * HOUR, |now| DEFROST.level(now)),
                    [0; 0],
                    "{case}"
                );
                assert_eq!(sensor.run(6 * HOUR, |_| 2.0).len(), 1, "{case}");
            }
        }
    }
}

#[test]
fn rare_failures_in_backlogs_without_times_always_alarm() {
    let clocks: [SimulatedClock; 2] = [
        |now| (None, START_SECS + (now - START_SECS + 1).next_multiple_of(36 * DAY)),
        |now| match now - START_SECS {
            ..DAY => (None, now),
            _ => (None, now.max(START_SECS + 100 * DAY)),
        },
    ];
    for (index, clock) in clocks.into_iter().enumerate() {
        let mut sensor = SimulatedSensor {
            clock,
            ..SimulatedSensor::new(5 * MINUTE)
        };
        // Nothing tells the interval of a device's first backlog.
        sensor.run(36 * DAY, |now| DEFROST.level(now));
        for failure in 0..8 {
            let case = format!("clock {index}, failure {failure}");
            assert_eq!(
                sensor.run(10 * DAY + 18 * HOUR, |now| DEFROST.level(now)),
                [0; 0],
                "{case}"
            );
            assert_eq!(sensor.run(6 * HOUR, |_| 2.0).len(), 1, "{case}");
        }
    }
}

#[test]
fn a_weekly_routine_is_learned_from_weekly_backlogs_without_times() {
    let mut sensor = SimulatedSensor::new(5 * MINUTE);
    sensor.clock = |now| (None, now.next_multiple_of(7 * DAY));
    let level = |now| f64::from((2 * DAY..2 * DAY + HOUR).contains(&(now % (7 * DAY))));
    sensor.run(21 * DAY, level);
    assert_eq!(sensor.run(70 * DAY, level), [0; 0]);
}

#[test]
fn a_weekly_routine_is_normal_until_it_stops() {
    let weekly = RoutineScenario {
        period_secs: 7 * DAY,
        start_secs: 2 * DAY,
        ..DEFROST
    };
    for interval_secs in [MINUTE, 5 * MINUTE] {
        let mut sensor = weekly.learn(interval_secs, 20);
        sensor.run(14 * DAY, |_| 0.0);
        for _ in 0..3 {
            assert_eq!(sensor.run(HOUR, |_| 1.0).len(), 1, "every {interval_secs} s");
            sensor.run(10 * DAY, |_| 0.0);
        }
    }
}

#[test]
fn a_routine_is_learned_from_a_backlog_without_times_and_outlasts_a_shutdown() {
    let mut sensor = SimulatedSensor::new(5 * MINUTE);
    sensor.clock = |_| (None, START_SECS);
    assert_eq!(sensor.run(20 * DAY, |now| DEFROST.level(now)).len(), 1);
    sensor.clock = |now| (None, now + 60 * DAY);
    assert_eq!(sensor.run(20 * DAY, |now| DEFROST.level(now)), [0; 0]);
}

#[test]
fn a_start_up_transient_is_no_first_occurrence() {
    for interval_secs in [20, MINUTE] {
        let mut sensor = SimulatedSensor::new(interval_secs);
        sensor.run(2 * DAY, |now| (2.0 - 2.0 * now as f64 / HOUR as f64).max(0.0));
        for _ in 0..2 {
            assert_eq!(sensor.run(MINUTE, |_| 1.5).len(), 1, "every {interval_secs} s");
            sensor.run(DAY, |_| 0.0);
        }
    }
}

#[test]
fn only_the_event_of_routine_has_a_time() {
    for (kind, taken_at) in [(DetectorKind::Range, None), (DetectorKind::Routine, Some(Timestamp(7)))] {
        let (rule, values) = ("odd".to_owned(), [Some(1.5), None, None, None]);
        let settings = DetectorSettings {
            kind,
            ..DetectorSettings::default()
        };
        let mut bytes = codec::encode(&(&rule, settings, values));
        bytes.extend(taken_at.iter().flat_map(|at| codec::encode(&Some(at))));
        let input = DetectorInput {
            rule,
            settings,
            values,
            taken_at,
        };
        assert_eq!(codec::encode(&input), bytes);
        assert_eq!(codec::decode::<DetectorInput>(&bytes).unwrap(), input);
    }
}

#[test]
fn a_definition_has_the_kind_that_it_names_or_range() {
    let raise = "anomaly(body.t)";
    for (definition, kind, is_unspecified) in [
        (json!({ "raise": raise }), Some(DetectorKind::Range), true),
        (
            json!({ "raise": raise, "mode": "off" }),
            Some(DetectorKind::Range),
            true,
        ),
        (json!({ "raise": raise, "history": 200_000 }), None, true),
        (
            json!({ "raise": raise, "detector": "range" }),
            Some(DetectorKind::Range),
            false,
        ),
        (
            json!({ "raise": raise, "detector": "routine" }),
            Some(DetectorKind::Routine),
            false,
        ),
        (json!({ "raise": raise, "detector": "other" }), None, false),
        (json!({ "raise": "body.t > 1" }), None, false),
        (json!({ "raise": "body.t > 1", "detector": "range" }), None, false),
    ] {
        let fields: Map<String, Value> = serde_json::from_value(definition).unwrap();
        let found = (DetectorKind::of(&fields), DetectorKind::is_unspecified(&fields));
        assert_eq!(found, (kind, is_unspecified), "{fields:?}");
    }
}

#[test]
fn an_earlier_edge_gets_a_definition_that_it_can_read() {
    let rule = json!({ "raise": "anomaly(body.t)", "detector": "routine", "history": 200_000, "$generation": 7 });
    let mut text = rule.to_string();
    DetectorKind::fall_back_to_range(&mut text);
    assert_eq!(text, r#"{"raise":"anomaly(body.t)"}"#);
}
