//! Tests of the probe file format and of how samples are evaluated. `chaos_probes.rs` tests against a real Prometheus.

use std::path::Path;

use simulator::payloads::SeededRng;

use super::alert::{AlertTimeline, PrometheusAlertState};
use super::client::ProbeClient;
use super::endpoint::ProbeResponse;
use super::model::{ExpectedAlert, ProbeSpec};
use super::*;
use crate::check::FaultInterval;
use crate::check::InvariantStatus::{No, NotJudged, Yes};
use crate::drill::{self, Drill};

/// Parses a drill in which `keys` start on line 8.
fn parse(keys: &str) -> Result<Drill, String> {
    let text = format!(
        "name = 't'\ntitle = 't'\nworkload.fleet = [{{ name = 'a', profile = 'constant', count = 1 }}]\n\
         fault = [{{ kind = 'process.kill', at = '1s' }}]\n\n[[probe]]\nname = 'p'\n{keys}\n"
    );
    drill::parse(Path::new("d.toml"), text)
        .map(|loaded| loaded.drill)
        .map_err(|error| error.to_string())
}

fn probe(keys: &str) -> ProbeSpec {
    parse(keys).unwrap().probe.remove(0)
}

fn alert(keys: &str) -> ExpectedAlert {
    toml::from_str(&format!(
        "name = 'Down'\nprometheus = 'http://127.0.0.1'\nresolve_within = '2s'\n{keys}"
    ))
    .unwrap()
}

#[test]
fn short_and_long_forms_are_equivalent() {
    for (short, long) in [
        ("http = 'http://a/'", "http = { url = 'http://a/' }"),
        (
            "http = { url = 'http://a/', status = 204 }",
            "[probe.http]\nurl = 'http://a/'\nstatus = [204]",
        ),
        ("command = 'true'", "command = { run = 'true' }"),
        (
            "command = ['ls', '/']",
            "command = { run = ['ls', '/'], exit_code = 0 }",
        ),
    ] {
        assert_eq!(probe(short), probe(long));
        let drill = parse(short).unwrap();
        let copy = drill::parse(Path::new("d.toml"), toml::to_string(&drill).unwrap());
        assert_eq!(copy.unwrap().drill.probe, drill.probe);
    }
}

#[test]
fn errors_name_line_key_and_cause() {
    for (keys, expected) in [
        ("", ":6: probe[0]: needs exactly one"),
        ("http = 'localhost:80'", ":8: probe[0].http.url: must be a URL"),
        (
            "http = 'http://u:p@a/'",
            ":8: probe[0].http.url: must not contain credentials",
        ),
        (
            "http = { url = 'http://a/', staus = 200 }",
            ":8: probe[0].http: unknown field `staus`",
        ),
        ("command = []", ":8: probe[0].command: the command is empty"),
        ("command = 3", ":8: probe[0].command: must be a shell command"),
        ("on_failure = 'abrot'", ":8: probe[0].on_failure: unknown variant"),
        ("prometheus = { url = 'http://a/', query = 'up' }", "needs min or max"),
        (
            "prometheus = { url = 'http://a/', query = 'up', max = nan }",
            "needs min or max",
        ),
        (
            "command = 'true'\n[abort]\nthroughput_share_min = nan\nwithin = '1s'",
            "NaN is outside",
        ),
        (
            "command = 'true'\n[[expect_alert]]\nname = 'A'\nurl = 'http://a/'\nfault = 'x'",
            ":12: expect_alert[0].fault",
        ),
    ] {
        let error = parse(keys).unwrap_err();
        assert!(error.contains(expected), "{keys}: {error}");
    }
}

#[test]
fn missing_files_and_secrets_are_found_before_the_drill() {
    for (keys, key) in [
        (
            "http = { url = 'https://a/', ca_file = 'missing.pem' }",
            "probe[0].http.ca_file",
        ),
        (
            "http = { url = 'http://a/', token_env = 'UNSET_PROBE_TOKEN' }",
            "probe[0].http.token_env",
        ),
        ("http = { url = 'http://a/', username = 'u' }", "probe[0].http.username"),
        ("command = ['./missing.sh']", "probe[0].command"),
    ] {
        assert_eq!(machine_problems(&parse(keys).unwrap())[0].0, key);
    }
}

#[test]
fn commands_need_a_drill_file() {
    let with = toml::from_str("inject = 'true'\nheal = 'true'").unwrap();
    assert!(drill::single("command", "random", std::time::Duration::from_secs(1), &with).is_err());
    // The HTTP API and the console can start every built-in drill.
    for (name, text) in drill::builtin::ALL {
        assert!(!text.contains("\"command\"") && !text.contains("[probe"), "{name}");
    }
}

#[test]
fn a_server_that_never_answers_fails_the_sample() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let spec = probe(&format!(
        "http = 'http://{}'\ntimeout = '100ms'",
        listener.local_addr().unwrap()
    ));
    let client = ProbeClient::new(&spec, Path::new("/")).unwrap();
    assert_eq!(client.sample(&|| false), Err("no response within 100ms".into()));
}

/// The samples of the four stages are separated by `|`; `x` is a failed sample.
#[test]
fn a_probe_fails_according_to_its_settings() {
    for (keys, samples, expected) in [
        ("", "..|.|...|.", Some(Yes)),
        ("", "..|.|.x.|.", Some(No)),
        ("", "..|.|..|", Some(NotJudged)),
        ("failure_threshold = 2", "x.|.|x.x.|.", Some(Yes)),
        ("failure_threshold = 2", "..|.|xx.|.", Some(No)),
        ("failure_threshold = 2", "..|x|.|.", Some(No)),
        ("mode = 'edge'", "..|.|xxx|x.", Some(Yes)),
        ("mode = 'edge'", "..|.|xxx|.x", Some(No)),
        ("on_failure = 'warn'", "..|.|xxx|.", None),
    ] {
        let spec = probe(&format!("command = 'true'\n{keys}"));
        let mut record = ProbeRecord::new(&spec);
        let stages = [
            ProbeStage::Steady,
            ProbeStage::Gate,
            ProbeStage::During,
            ProbeStage::After,
        ];
        for (stage, part) in stages.into_iter().zip(samples.split('|')) {
            for sample in part.chars() {
                record.add(&spec, stage, 0, if sample == 'x' { Err("down".into()) } else { Ok(()) });
            }
        }
        record.fail_if_failing();
        assert_eq!(record.result().map(|result| result.holds), expected, "{keys} {samples}");
    }
}

/// One sample per second: inactive (`.`), pending (`p`), firing (`F`) or failed (`?`). The fault lasts from 2 s to 4 s.
#[test]
fn an_alert_must_be_caused_by_the_fault_and_resolve() {
    let faults = [FaultInterval {
        from_us: 2_000_000,
        to_us: 4_000_000,
        ..Default::default()
    }];
    for (keys, samples, holds, is_pending) in [
        ("", "..pFF.", Yes, false),
        ("", "..pFFF", NotJudged, true),
        ("", "..pFFFFF", No, false),
        ("", "..pFFFFF.", No, false),
        ("", "..pF.FFF", No, false),
        ("", "..pF????", NotJudged, false),
        ("", "..ppp...", No, false),
        ("", "..???...", NotJudged, false),
        ("", ".FFFF...", NotJudged, false),
        ("", ".pFFF...", NotJudged, false),
        ("", "......F.", No, false),
        ("fire_within = '9s'", "......F.", Yes, false),
        ("fire_within = '9s'", "........", NotJudged, true),
        ("fault = 'other'", "..pFF.", NotJudged, false),
    ] {
        let mut timeline = AlertTimeline::default();
        for (second, sample) in (0..).zip(samples.chars()) {
            let state = match sample {
                '.' => Ok(PrometheusAlertState::Inactive),
                'p' => Ok(PrometheusAlertState::Pending),
                'F' => Ok(PrometheusAlertState::Firing),
                _ => Err("down".into()),
            };
            timeline.add(ProbeStage::During, second * 1_000_000, state);
        }
        let mut record = timeline.evaluate(&alert(keys), &faults);
        assert_eq!(
            (record.holds, record.is_pending),
            (holds, is_pending),
            "{samples}: {record:?}"
        );
        // An abort excuses an alert that did not fire, but not one that did not resolve.
        let is_excused = holds == No && ["..ppp...", "......F."].contains(&samples);
        record.account_for_abort();
        assert_eq!(record.holds, if is_excused { NotJudged } else { holds }, "{samples}");
    }
}

#[test]
fn an_alert_may_stay_pending_between_two_faults() {
    use PrometheusAlertState::{Firing, Inactive, Pending};
    let faults = [1_000_000, 5_000_000].map(|from_us| FaultInterval {
        from_us,
        to_us: from_us + 2_000_000,
        ..Default::default()
    });
    let mut timeline = AlertTimeline::default();
    for (second, state) in [(0, Inactive), (2, Pending), (6, Firing), (8, Inactive)] {
        timeline.add(ProbeStage::During, second * 1_000_000, Ok(state));
    }
    assert_eq!(timeline.evaluate(&alert(""), &faults).holds, Yes);
}

/// No change of one byte, and no truncation, brings this value within the limits.
#[test]
fn a_corrupt_response_never_passes() {
    const BODY: &str = r#"{"status":"success","data":{"resultType":"vector","result":[{"value":[1,"NaN"]}]}}"#;
    let spec = probe("prometheus = { url = 'http://a/', query = 'up', max = 1 }")
        .prometheus
        .unwrap();
    let (valid, expected) = (BODY.replace("NaN", "1").into_bytes(), alert(""));
    assert_eq!(
        prometheus::check_query(
            &ProbeResponse {
                status: 200,
                body: valid
            },
            &spec
        ),
        Ok(())
    );
    for seed in 0..5_000 {
        let (mut rng, mut body) = (SeededRng::new(seed), BODY.as_bytes().to_vec());
        body[rng.below(BODY.len() as u64) as usize] = rng.below(256) as u8;
        body.truncate(rng.below(4 * BODY.len() as u64) as usize);
        let response = ProbeResponse { status: 200, body };
        assert!(prometheus::check_query(&response, &spec).is_err(), "seed {seed}");
        assert!(prometheus::alert_state(&response, &expected).is_err(), "seed {seed}");
    }
}
