//! Tests of anomaly detectors and `predict_linear`.

use actors::rules::DeviceRuleState;
use actors::wire::codec;

use super::*;

/// Roughly normal, with a standard deviation of 1.
fn noise(index: u64) -> f64 {
    let uniform = |draw| xxhash_rust::xxh3::xxh3_64_with_seed(&index.to_le_bytes(), draw) as f64 / u64::MAX as f64;
    (0..12).map(uniform).sum::<f64>() - 6.0
}

const DETECTORS: [&str; 2] = ["range", "routine"];

fn anomaly_rule(detector: &str) -> RuleFixture {
    RuleFixture::with_rule("odd", json!({ "raise": "anomaly(body.t)", "detector": detector }))
}

/// The positions of the values that raise an alarm. The state is stored and loaded after each value.
fn raised(fixture: &mut RuleFixture, values: impl IntoIterator<Item = f64>) -> Vec<u64> {
    let positions = (0..).zip(values).filter(|(_, value)| {
        fixture.send_temperature(*value);
        fixture.state.rules = codec::decode(&codec::encode(&fixture.state.rules)).unwrap();
        fixture.cache = RuleEvalCache::default();
        fixture.changes().contains(&"raised")
    });
    positions.map(|(position, _)| position).collect()
}

#[test]
fn each_incident_is_one_alarm_at_any_scale_and_offset() {
    let signal = |index| {
        noise(index)
            + match index {
                500 => 1e30,
                900..=905 | 1_200 => 12.0,
                1_500 => -12.0,
                2_000.. => 2.5,
                _ => 0.0,
            }
    };
    for detector in DETECTORS {
        let run = |scale: f64, offset: f64| {
            raised(
                &mut anomaly_rule(detector),
                (0..2_200).map(|index| signal(index) * scale + offset),
            )
        };
        let expected = run(1.0, 0.0);
        assert!(
            matches!(expected[..], [500, 900, 1_200, 1_500, 2_000..=2_030]),
            "{expected:?}"
        );
        for (scale, offset) in [(1e-12, 0.0), (1e12, -1e15), (-1.0, 1e9)] {
            assert_eq!(run(scale, offset), expected);
        }
    }
}

#[test]
fn steady_signals_raise_nothing_and_state_stays_small() {
    for signal in [
        noise,
        |index| index as f64,
        |_| 0.1,
        |index| (index / 100) as f64,
        |index| if index < 400 { 0.3 } else { 0.1 + 0.2 },
        |index| (index as f64 / 20.0).sin(),
    ] {
        for (detector, bytes_max) in [("range", 256), ("routine", 512)] {
            let mut fixture = anomaly_rule(detector);
            assert_eq!(raised(&mut fixture, (0..10_000).map(signal)), [0; 0]);
            assert!(codec::encode(&fixture.state.rules).len() < bytes_max);
            assert_eq!(raised(&mut fixture, [1e6]), [0]);
            assert_eq!(fixture.alarm().unwrap().severity.name(), "info");
        }
    }
}

#[test]
fn a_repeated_spike_of_a_constant_signal_is_found_again() {
    let values = (0..700).map(|index| f64::from([400, 600].contains(&index)));
    for detector in DETECTORS {
        assert_eq!(raised(&mut anomaly_rule(detector), values.clone()), [400, 600]);
    }
}

#[test]
fn spikes_of_a_backlog_are_routine_only_if_their_own_times_are_close() {
    for (time, step_ms, alarms) in [("stored", MIN, 2), ("stored", 120 * MIN, 4), ("body.at", 120 * MIN, 4)] {
        let rule = json!({ "raise": "anomaly(body.t)", "detector": "routine", "time": time });
        let mut fixture = RuleFixture::with_rule("odd", rule);
        let (mut anomalies, mut replica) = (0, DeviceRuleState::default());
        for index in 0..1_200 {
            let (at, is_spike) = (START - (1_200 - index) * step_ms, index >= 400 && index % 200 == 0);
            let body = json!({ "t": noise(index) + 20.0 * f64::from(is_spike), "at": at });
            fixture.send("", body, (time == "stored").then_some(Timestamp(at)));
            for event in std::mem::take(&mut fixture.events) {
                if let Event::DetectorsUpdated(input) = codec::decode(&codec::encode(&event)).unwrap() {
                    replica.update_detectors(&input, fixture.now);
                }
            }
            anomalies += u32::from(is_spike && replica.all[0].detectors.as_ref().unwrap().all[0].is_anomaly());
        }
        assert_eq!(anomalies, alarms, "{time}, every {step_ms} ms");
        assert_eq!(replica.all[0].detectors, fixture.state.rules.unwrap().all[0].detectors);
    }
}

#[test]
fn only_an_edit_of_the_watched_values_restarts_the_warm_up() {
    for (edit, alarms) in [
        (
            json!({ "raise": "spike_and_dip(body.t) > 1", "severity": "critical", "time": "device" }),
            1,
        ),
        (json!({ "raise": "anomaly(body.t * 2)" }), 0),
        (json!({ "raise": "anomaly(body.t)", "history": 500 }), 0),
        (json!({ "raise": "anomaly(body.t)", "detector": "routine" }), 0),
    ] {
        let mut fixture = anomaly_rule("range");
        raised(&mut fixture, (0..400).map(noise));
        fixture.apply_edit(edit);
        assert_eq!(raised(&mut fixture, [50.0]).len(), alarms);
        fixture.apply_edit(json!({ "raise": "body.t > 80" }));
        assert!(fixture.state.rules.iter().all(|state| state.all.is_empty()));
    }
}

#[test]
fn a_recreated_rule_learns_anew() {
    for (generation, alarms) in [(1, 1), (2, 0)] {
        let rule = |generation| json!({ "raise": "anomaly(body.t)", "detector": "routine", "$generation": generation });
        let mut fixture = RuleFixture::with_rule("odd", rule(1));
        raised(&mut fixture, (0..400).map(noise));
        fixture.apply_edit(rule(generation));
        assert_eq!(raised(&mut fixture, [50.0]).len(), alarms);
    }
}

/// Replicas of different versions must compute the same state from the same log.
#[test]
fn the_arithmetic_is_stable() {
    for (detector, checksum) in [("range", 3_496_174_559), ("routine", 4_238_001_528)] {
        let mut fixture = anomaly_rule(detector);
        for index in 0..9_000 {
            fixture.now = Timestamp(START + index * 5 * MIN);
            raised(&mut fixture, [(noise(index).exp2() * 100.0).round()]);
        }
        assert_eq!(
            crc32c::crc32c(&codec::encode(&fixture.state.rules.unwrap().all[0].detectors)),
            checksum
        );
    }
}

#[test]
fn a_trend_is_extrapolated_from_the_end_of_the_window() {
    for (window, end_secs) in [
        (json!({ "last": 6 }), 50.0),
        (json!({ "tumbling": "1m" }), 60.0),
        (json!({ "session": "15s" }), 50.0),
    ] {
        for time in ["stored", "device"] {
            let mut fixture = RuleFixture::with_rule(
                "wear",
                json!({ "raise": "predict_linear(body.t, '1h') > 0", "window": window, "time": time }),
            );
            for step in 0..6 {
                raised(&mut fixture, [1e6 + f64::from(step)]);
                fixture.advance(10 * SEC);
            }
            fixture.advance(2 * MIN);
            let predicted = fixture.values()["predict_linear(body.t, '1h')"].as_f64().unwrap();
            assert!(
                (predicted - 1e6 - (end_secs + 3600.0) / 10.0).abs() < 1e-6,
                "{window} {time}: {predicted}"
            );
        }
    }
}

#[test]
fn a_device_keeps_its_history_while_the_rule_does_not_apply() {
    let mut fixture = RuleFixture::with_rule(
        "odd",
        json!({ "raise": "anomaly(body.t)", "where": "tags.off IS NULL" }),
    );
    raised(&mut fixture, (0..400).map(noise));
    fixture.write(TwinSection::Tags, json!({ "off": true }));
    fixture.write(TwinSection::Tags, json!({ "off": null }));
    assert_eq!(raised(&mut fixture, [50.0]), [0]);
}

#[test]
fn operands_may_be_reordered_or_absent() {
    let mut fixture = RuleFixture::with_rule("odd", json!({ "raise": "anomaly(body.t) OR anomaly(body.absent)" }));
    raised(&mut fixture, (0..400).map(noise));
    fixture.apply_edit(json!({ "raise": "anomaly(body.absent) OR anomaly(body.t)" }));
    assert_eq!(raised(&mut fixture, [50.0].into_iter().chain((0..100).map(noise))), [0]);
    assert!(fixture.alarm().is_none());
}
