//! Tests of policy selection, event times and validation.

use actors::time::Timestamp;
use serde_json::{json, Value};

use super::*;
use crate::reader::tests::record;

fn policy(name: &str, spec: Value) -> Result<RetentionPolicy, String> {
    RetentionPolicy::parse(name, &serde_json::from_value(spec).unwrap())
}

fn set(specs: Value) -> PolicySet {
    let policies = specs
        .as_object()
        .unwrap()
        .iter()
        .map(|(name, spec)| policy(name, spec.clone()).unwrap());
    PolicySet::new(policies.collect(), Duration::from_millis(DAY_MS)).unwrap()
}

#[test]
fn a_catch_all_policy_does_not_hide_a_specific_one() {
    let policies = set(json!({"all": {}, "v": {"where": "stream = 'v'"}, "z": {"where": "body.x > 1", "priority": 1}}));
    for (stream, body, expected) in [("", "{}", "all"), ("v", "not json", "v"), ("v", r#"{"x":2}"#, "z")] {
        let mut message = record(1, 1);
        (message.telemetry.stream, message.telemetry.body) = (stream.into(), body.into());
        assert_eq!(policies.at(policies.classify(message).policy).name, expected);
    }
}

#[test]
fn an_implausible_time_becomes_the_arrival_time() {
    let (policies, now) = (set(json!({"default": {"time_field": "body.t"}})), record(1, 1).at.0);
    for (device_time, body, expected, is_bad) in [
        (None, json!({}), now, false),
        (Some(now - 5), json!({}), now - 5, false),
        (Some(now - 5), json!({"t": now / 1000 - 60}), now - 60_000, false),
        (Some(now - DAY_MS - 1), json!({}), now, true),
        (Some(u64::MAX), json!({}), now, true),
        (None, json!({"t": "yesterday"}), now, true),
    ] {
        let mut message = record(1, 1);
        (message.telemetry.device_time, message.telemetry.body) = (device_time.map(Timestamp), body.to_string().into());
        let message = policies.classify(message);
        assert_eq!(
            (message.row.time as u64, message.has_bad_time),
            (expected, is_bad),
            "{device_time:?} {body}"
        );
    }
}

#[test]
fn a_file_that_an_upgrade_decoded_again_expires_as_it_would_have_before() {
    let (policy, mut file) = (
        policy("p", json!({"keep": "7d"})).unwrap(),
        worker_protocol::file::DataFile::default(),
    );
    assert!(policy.has_expired(&file, 30 * DAY_MS));
    file.retained_from_ms = Some(29 * DAY_MS as i64);
    assert!(!policy.has_expired(&file, 36 * DAY_MS - 1) && policy.has_expired(&file, 36 * DAY_MS));
}

#[test]
fn invalid_policies_name_their_key() {
    for (name, spec, expected) in [
        ("..", json!({}), "name"),
        ("default", json!({"where": "stream = 'v'"}), "default"),
        ("p", json!({"keep": "90"}), "keep"),
        ("p", json!({"keep": "6M"}), "keep"),
        ("p", json!({"where": ""}), "where"),
        ("p", json!({"where": "severity = 'x'"}), "where"),
        ("p", json!({"rollups": [{"every": "0s"}]}), "rollups.every"),
        ("p", json!({"rollups": [{"every": "7h"}]}), "rollups.every"),
        ("p", json!({"rollups": [{"every": "1h"}, {"every": "60m"}]}), "twice"),
    ] {
        assert!(policy(name, spec.clone()).unwrap_err().contains(expected), "{spec}");
    }
    assert_eq!(policy("p", json!({"keep": "10y"})).unwrap().keep_ms, 3653 * DAY_MS);
}

#[test]
fn rollups_that_outlive_the_raw_rows_have_a_warning() {
    for (spec, expected) in [
        (json!({"keep": "7d", "rollups": [{"every": "1h"}]}), 1),
        (json!({"keep": "7d", "rollups": [{"every": "1h", "keep": "7d"}]}), 0),
        (json!({"keep": "7d"}), 0),
        (json!({"rollups": [{"every": "1h"}]}), 0),
    ] {
        let policy = policy("p", spec.clone()).unwrap();
        assert!(policy.rollup_warnings(Some(&policy)).is_empty(), "{spec}");
        let warnings = policy.rollup_warnings(None);
        assert_eq!(warnings.len(), expected, "{spec}");
    }
}

#[test]
fn replacing_a_width_in_one_edit_has_a_warning() {
    let with_widths = |keep: &str, widths: &[&str]| {
        let rollups = Vec::from_iter(widths.iter().map(|every| json!({"every": every})));
        policy("p", json!({"keep": keep, "rollups": rollups})).unwrap()
    };
    for (keep, old, new, expected) in [
        ("0s", vec!["1h", "1d"], vec!["15m", "1d"], true),
        ("0s", vec!["1h"], vec!["15m", "1h"], false),
        ("0s", vec!["15m", "1h"], vec!["15m"], false),
        ("0s", vec!["1h"], vec!["60m"], false),
        ("forever", vec!["1h"], vec!["15m"], false),
    ] {
        let warnings = with_widths(keep, &new).rollup_warnings(Some(&with_widths(keep, &old)));
        let text = warnings.join("; ");
        assert_eq!(text.contains("replaces the rollup width"), expected, "{old:?} {new:?}");
        assert_eq!(text.contains("1h with 15m,"), expected, "{text}");
    }
}
