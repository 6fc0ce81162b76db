#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests that runs, capacity searches and drills do what their options and files say, and store no secret.

use std::fs;
use std::path::Path;
use std::process::Command;

use holdfast_tests::clients::dev::{binary, exit_and_output};
use holdfast_tests::harness::TestCluster;
use serde_json::Value;

/// Runs `holdfast` in `dir`, checks its exit code, and returns its output.
#[track_caller]
fn expect(code: i32, dir: &Path, words: &str) -> String {
    let mut command = Command::new(binary());
    command.args(words.split(' ')).current_dir(dir);
    command.env("HOLDFAST_WARDEN_STATE", dir.join("state"));
    let (actual, text) = exit_and_output(&command.output().unwrap());
    assert_eq!(actual, code, "{words}: {text}");
    text
}

fn json(file: &Path) -> Value {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

fn assert_absent(secret: &str, dir: &Path) {
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            assert_absent(secret, &path);
        } else {
            let text = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
            assert!(!text.contains(secret), "{}", path.display());
        }
    }
}

#[test]
fn options_replace_the_file() {
    let (scratch, cluster) = (tempfile::tempdir().unwrap(), TestCluster::up(1));
    let (dir, target) = (scratch.path(), format!("--dir {}", cluster.dir().display()));
    expect(
        0,
        dir,
        &format!("sim run --devices 5 --rate 20 --duration 2s --out run {target}"),
    );
    let report = json(&dir.join("run/report.json"));
    assert_eq!(report["run"]["devices"], 5);
    assert!(
        (38..=40).contains(&report["counts"]["acked"].as_u64().unwrap()),
        "{report}"
    );

    for (words, advice) in [
        ("sim run", "--devices 100"),
        ("sim capacity", "--devices 100"),
        ("sim run --devices 1.000", "whole number"),
    ] {
        assert!(expect(64, dir, words).contains(advice), "{words}");
    }
    assert!(expect(0, dir, &format!("sim check run/scenario.toml --devices 1.5k {target}")).contains("1,500 devices"));

    let search = "--grow devices --devices 4 --rate 8 --max-steps 2 --step-duration 2s --latency-p99 1m";
    let mut command = Command::new(binary());
    command.args(format!("sim capacity {search} --out search {target}").split(' '));
    let (_, text) = exit_and_output(&command.current_dir(dir).output().unwrap());
    // On a busy machine the first step can fail, so that the second is smaller.
    let steps = json(&dir.join("search/capacity.json"))["steps"].clone();
    assert_eq!(steps[0]["devices"], 4, "{text}");
    for step in steps.as_array().unwrap() {
        let devices = 4.0 * step["factor"].as_f64().unwrap();
        assert_eq!(step["devices"].as_f64(), Some(devices), "{text}");
        let offered = step["offered_per_second"].as_f64().unwrap();
        assert!((offered - 2.0 * devices).abs() <= 1.0, "{text}");
    }
}

#[test]
fn a_run_needs_its_token_but_does_not_store_it() {
    let (scratch, cluster) = (tempfile::tempdir().unwrap(), TestCluster::up(1));
    let (dir, file) = (scratch.path(), json(&cluster.dir().join("cluster.json")));
    let (node, token) = (&file["nodes"][0], file["token"].as_str().unwrap());
    let scenario = format!(
        "name = 't'\nphase = [{{ kind = 'steady', for = '1s' }}]\n\
         fleet = [{{ name = 'a', profile = 'constant', count = 2, rate = 20, joins = '0s', leaves = '1h' }}]\n\
         [target]\nmqtt = [{}]\nhttp = [{}]\n",
        node["mqtt"], node["http"]
    );
    fs::write(dir.join("s.toml"), &scenario).unwrap();
    let text = expect(65, dir, "sim run s.toml --out run");
    assert!(
        text.contains("has no token") && !dir.join("run/run.json").exists(),
        "{text}"
    );

    fs::write(dir.join("s.toml"), format!("{scenario}token = '{token}'")).unwrap();
    let warning = "fleet[0].leaves has no effect";
    assert!(expect(0, dir, "sim check s.toml").contains(warning));
    assert!(expect(0, dir, "sim run s.toml --out run --keep-devices").contains(warning));
    assert!(json(&dir.join("run/report.json"))["warnings"]
        .to_string()
        .contains(warning));
    assert_absent(token, &dir.join("run"));
    expect(0, dir, "sim audit run");
    fs::remove_file(dir.join("s.toml")).unwrap();
    expect(0, dir, &format!("sim audit run --token {token}"));
}

#[test]
fn a_drill_accepts_fleets_that_are_not_constant() {
    let (scratch, cluster) = (tempfile::tempdir().unwrap(), TestCluster::up(1));
    let dir = scratch.path();
    let drill = r#"
        name = "mixed"
        title = "Mixed"
        phases = { ramp = "1s", steady = "4s", faults = "1s" }
        thresholds.after.connected_share_min = 0.9
        abort = { connected_share_min = 0.5, within = "3s" }
        fault = [{ kind = "command", for = "4s", with = { inject = "TOKEN=hidden-1 true", heal = "true" } }]
        [workload]
        fleet = [
            { name = "asleep", profile = "sleeping-sensor", count = 30 },
            { name = "meter", profile = "smart-meter", count = 2, protocols = { mqtt5-ws = 1 } },
            { name = "web", profile = "constant", count = 2, protocols = { http = 1 } },
            { name = "trace", profile = "idle", count = 1, replay = { file = "t.csv" } },
        ]
    "#;
    fs::create_dir(dir.join("in")).unwrap();
    fs::write(dir.join("in/d.toml"), drill).unwrap();
    fs::write(dir.join("in/t.csv"), "device,time,payload\na,1,1\na,2,2\n").unwrap();
    let text = expect(
        0,
        dir,
        &format!("chaos run in/d.toml --out out --dir {}", cluster.dir().display()),
    );
    let result = json(&dir.join("out/result.json"));
    let [from_us, to_us] = ["from_us", "to_us"].map(|key| result["faults"][0][key].as_u64().unwrap());
    assert!(to_us - from_us >= 4_000_000, "{text}");
    assert!(
        result["notes"].to_string().contains("phases.faults is extended"),
        "{text}"
    );
    assert_absent("hidden-1", &dir.join("out"));
}
