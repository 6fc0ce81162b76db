#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests the `holdfast sim` command: its files, exit codes and error messages.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use holdfast_tests::clients::dev::{binary, exit_and_output, expect_exit, free_ports, holdfast};
use holdfast_tests::clients::mosquitto::TestMosquitto;
use serde_json::Value;

const PASS: i32 = 0;
const VIOLATION: i32 = 1;
const BAD_INPUT: i32 = 65;
const UNAVAILABLE: i32 = 69;
const DISK: i32 = 74;
const HARNESS: i32 = 75;

const SMALL: &str = "name = \"small\"\nseed = 5\n[target]\nmqtt = [\"127.0.0.1:1\"]\n[run]\nconnect_rate = 1000\n\
     [[fleet]]\nname = \"a\"\nprofile = \"constant\"\ncount = 20\nrate = 200\nprotocols = { mqtt5 = 1, mqtt311 = 1 }\n\
     [[phase]]\nkind = \"steady\"\nduration = \"3s\"\n";

fn write(dir: &Path, text: &str) -> PathBuf {
    let file = dir.join("s.toml");
    fs::write(&file, text).unwrap();
    file
}

fn sim(args: &[&str]) -> (i32, String) {
    exit_and_output(&holdfast(&[&["sim"], args].concat()))
}

fn run(file: &Path, out: &Path, more: &[&str]) -> (i32, String) {
    let base = ["run", file.to_str().unwrap(), "--out", out.to_str().unwrap()];
    sim(&[&base[..], more].concat())
}

fn report(out: &Path) -> Value {
    serde_json::from_slice(&fs::read(out.join("report.json")).unwrap()).unwrap()
}

#[test]
fn init_writes_a_valid_scenario_and_never_overwrites() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("fleet.toml");
    let path = file.to_str().unwrap();
    assert_eq!(sim(&["init", path]).0, PASS);
    assert_eq!(sim(&["init", path]).0, BAD_INPUT);
    let (code, text) = sim(&["check", path, "--digest"]);
    assert_eq!(code, PASS, "{text}");
    assert!(text.contains("is valid") && text.contains("digest "), "{text}");
    // The seed determines the plan.
    assert_eq!(sim(&["check", path, "--digest"]).1, text);
    assert_ne!(sim(&["check", path, "--digest", "--seed", "7"]).1, text);
}

#[test]
fn simulated_devices_use_the_topics_of_their_profile() {
    holdfast_tests::scenarios::run_script("HOLDFAST_PYTHON", "simulated_profiles.py", "production");
}

#[test]
fn profiles_are_listed_and_shown() {
    let (code, text) = sim(&["profiles"]);
    assert_eq!(code, PASS);
    for name in [
        "smart-meter",
        "thermostat",
        "vehicle",
        "vibration-sensor",
        "elevator",
        "gateway",
        "firmware-updater",
        "bad-citizen",
        "sleeping-sensor",
        "data-logger",
    ] {
        assert!(text.contains(name), "{name} is missing in {text}");
        assert!(sim(&["profiles", name]).1.contains("title ="), "{name}");
    }
    assert_eq!(sim(&["profiles", "nobody"]).0, BAD_INPUT);
    let schema: Value = serde_json::from_slice(&holdfast(&["sim", "schema"]).stdout).unwrap();
    assert!(schema["properties"]["fleet"].is_object());
}

/// Errors name the file, line and key; out-of-range numbers also name the limit.
#[test]
fn errors_name_line_and_key() {
    let dir = tempfile::tempdir().unwrap();
    for (from, to, parts) in [
        (
            "count = 20",
            "count = 90000000",
            &[":10: fleet[0].count", "1000000"][..],
        ),
        ("rate = 200", "rate = 1e300", &[":11: fleet[0].rate", "10000000"]),
        (
            "kind = \"steady\"",
            "kind = \"stedy\"",
            &[":14: phase[0].kind", "stedy"],
        ),
        (
            "profile = \"constant\"",
            "profil = \"constant\"",
            &[":9: fleet[0].profil", "unknown field"],
        ),
        (
            "duration = \"3s\"",
            "duration = \"soon\"",
            &[":15: phase[0].duration", "not a valid duration"],
        ),
    ] {
        let file = write(dir.path(), &SMALL.replace(from, to));
        for command in ["check", "run"] {
            let (code, text) = sim(&[command, file.to_str().unwrap()]);
            assert_eq!(code, BAD_INPUT, "{text}");
            parts
                .iter()
                .for_each(|part| assert!(text.contains(part), "{part} is missing in {text}"));
        }
    }
    assert_eq!(sim(&["check", "/nowhere/s.toml"]).0, DISK);
}

#[test]
fn unreachable_target_exits_as_unavailable() {
    let dir = tempfile::tempdir().unwrap();
    let (code, text) = run(&write(dir.path(), SMALL), &dir.path().join("out"), &[]);
    assert_eq!(code, UNAVAILABLE, "{text}");
    assert!(text.contains("127.0.0.1:1") && text.contains("what to do"), "{text}");
}

/// Two workers run a scenario's telemetry against a third-party broker as one fleet, with one history and one report.
#[test]
fn mosquitto_is_driven_by_two_workers_as_one_fleet() {
    let broker = TestMosquitto::start();
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let address = broker.address.to_string();
    let more = ["--broker", "--mqtt", &address, "--workers", "2", "--threads", "2"];
    // Use a scenario written for Holdfast; the Holdfast-only parts are skipped.
    let full_scenario =
        SMALL.replace("mqtt311 = 1", "mqtt311 = 1, http = 1, mqtt5-ws = 1") + "[operator]\nread_rate = 5\n";
    let (code, text) = run(&write(dir.path(), &full_scenario), &out, &more);
    assert_eq!(code, PASS, "{text}");
    assert!(text.contains("no audit: the target is a plain MQTT broker"), "{text}");
    let report = report(&out);
    let sent = report["counts"]["sent"].as_u64().unwrap();
    assert!((570..=600).contains(&sent), "{sent} messages of 600 were sent");
    assert_eq!(report["counts"]["acked"], report["counts"]["sent"]);
    let parts = fs::read_dir(out.join("history")).unwrap().count();
    assert_eq!(parts, 4, "two workers of two threads each leave four parts");
    // The history can be exported and matches the report.
    let history = holdfast(&["sim", "history", out.to_str().unwrap()]);
    let lines = String::from_utf8(history.stdout).unwrap();
    let entries: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let acked = entries
        .iter()
        .filter(|entry| entry["kind"] == "telemetry" && entry["outcome"] == "ok");
    let latencies: Vec<u64> = acked
        .map(|entry| entry["done_us"].as_u64().unwrap() - entry["intended_us"].as_u64().unwrap())
        .collect();
    assert_eq!(Value::from(latencies.len()), report["counts"]["acked"]);
    let (max_latency, reported) = (
        *latencies.iter().max().unwrap() as f64 / 1e3,
        report["latency_ms"]["max"].as_f64().unwrap(),
    );
    assert!(
        (max_latency - reported).abs() <= reported * 0.002,
        "{max_latency} ms, the report says {reported}"
    );
    // A report regenerated from the directory is identical.
    fs::remove_file(out.join("report.json")).unwrap();
    assert_eq!(sim(&["report", out.to_str().unwrap()]).0, PASS);
    assert_eq!(self::report(&out)["latency_ms"], report["latency_ms"]);
    let path = out.to_str().unwrap();
    assert_eq!(
        sim(&["compare", path, path]).0,
        BAD_INPUT,
        "comparing a run with itself should be rejected"
    );
    assert_eq!(
        sim(&["audit", path]).0,
        HARNESS,
        "the audit should fail because nothing was read back"
    );
    assert_eq!(
        run(&write(dir.path(), SMALL), &out, &more).0,
        BAD_INPUT,
        "an existing run must not be overwritten"
    );
}

#[test]
fn violated_threshold_fails_the_run_and_junit_report() {
    let broker = TestMosquitto::start();
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let file = write(
        dir.path(),
        &format!("{SMALL}[thresholds]\nthroughput_min = 100000\nlatency_p50 = \"1m\"\n"),
    );
    let (code, text) = run(&file, &out, &["--broker", "--mqtt", &broker.address.to_string()]);
    assert_eq!(code, VIOLATION, "{text}");
    assert!(text.contains("verdict: violation: throughput is"), "{text}");
    let junit = fs::read_to_string(out.join("junit.xml")).unwrap();
    assert!(
        junit.contains("failures=\"1\"") && junit.contains("name=\"throughput\""),
        "{junit}"
    );
    let page = fs::read_to_string(out.join("report.html")).unwrap();
    for foreign in ["http://", "https://", "src=", "<script"] {
        let found = page.match_indices(foreign).count();
        assert_eq!(found, 0, "the report references an external resource: {foreign}");
    }
}

/// Ctrl-C stops sending, waits for outstanding messages, and reports the run as incomplete. Prometheus metrics are
/// served during the run.
#[test]
fn an_interrupted_run_writes_its_report() {
    let broker = TestMosquitto::start();
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    // These thresholds are evaluated only for complete runs.
    let limits = "[thresholds]\nthroughput_min = 100000\nconnected_share_min = 1.0\n";
    let file = write(dir.path(), &(SMALL.replace("\"3s\"", "\"10m\"") + limits));
    let metrics = format!("127.0.0.1:{}", free_ports(1));
    let child = Command::new(binary())
        .args([
            "sim",
            "run",
            file.to_str().unwrap(),
            "--out",
            out.to_str().unwrap(),
            "--broker",
        ])
        .args(["--mqtt", &broker.address.to_string(), "--metrics", &metrics])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    let mut child = child.unwrap();
    test_wait::eventually_true("messages are acknowledged", Duration::from_secs(60), || {
        scrape_acked(&metrics).is_some_and(|acked| acked > 100)
    });
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(child.id() as i32),
        nix::sys::signal::Signal::SIGINT,
    )
    .unwrap();
    let mut text = String::new();
    child.stdout.take().unwrap().read_to_string(&mut text).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(HARNESS), "{text}");
    assert!(text.contains("incomplete: stopped after"), "{text}");
    assert!(text.contains("evaluated only for complete runs"), "{text}");
    let report = report(&out);
    assert_eq!(report["counts"]["acked"], report["counts"]["sent"]);
    assert!(report["counts"]["acked"].as_u64().unwrap() > 100);
}

/// Scrapes `holdfast_sim_acked_total`, if the endpoint is up.
fn scrape_acked(address: &str) -> Option<u64> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    let line = text
        .lines()
        .find(|line| line.starts_with("holdfast_sim_acked_total "))?;
    line.rsplit(' ').next()?.parse().ok()
}

/// If the history's disk is full, sending stops, the report is written, and the exit code indicates a disk error.
#[test]
fn full_history_disk_stops_the_run_with_a_report() {
    let broker = TestMosquitto::start();
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let file = write(
        dir.path(),
        &SMALL.replace("\"3s\"", "\"10m\"").replace("rate = 200", "rate = 5000"),
    );
    // A file size limit simulates a full disk.
    let script = format!(
        "trap '' XFSZ; ulimit -f 400; exec {} sim run {} --out {} --broker --mqtt {}",
        binary().display(),
        file.display(),
        out.display(),
        broker.address
    );
    let text = expect_exit(&Command::new("bash").args(["-c", &script]).output().unwrap(), DISK);
    assert!(text.contains("failed to write the history"), "{text}");
    assert!(out.join("report.html").exists(), "{text}");
}

/// A killed simulator leaves a history that can be evaluated and resumed. Earlier records are retained, and the result
/// is a single run.
#[test]
fn killed_simulator_can_be_resumed() {
    let broker = TestMosquitto::start();
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let file = write(dir.path(), &SMALL.replace("\"3s\"", "\"12s\""));
    let address = broker.address.to_string();
    let child = Command::new(binary())
        .args(["sim", "run", file.to_str().unwrap(), "--out", out.to_str().unwrap()])
        .args(["--broker", "--mqtt", &address])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let mut child = child.unwrap();
    let recorded = || {
        let parts = fs::read_dir(out.join("history")).into_iter().flatten().flatten();
        parts.map(|part| part.metadata().unwrap().len()).sum::<u64>()
    };
    test_wait::until("the history grows", Duration::from_secs(60), || recorded() >= 8_000);
    child.kill().unwrap();
    child.wait().unwrap();
    let path = out.to_str().unwrap();
    let (code, text) = sim(&["report", path]);
    assert_eq!(code, HARNESS, "{text}");
    assert!(text.contains("the run was interrupted"), "{text}");
    let before = report(&out)["counts"]["acked"].as_u64().unwrap();
    assert!(before > 100, "{before}");
    let (code, text) = sim(&["run", path, "--resume"]);
    assert_eq!(code, PASS, "{text}");
    let after = report(&out);
    assert!(after["counts"]["acked"].as_u64().unwrap() > before);
    assert_eq!(after["run"]["runs"].as_array().unwrap().len(), 2);
    assert_eq!(
        sim(&["run", path, "--resume"]).0,
        BAD_INPUT,
        "a finished run cannot be resumed"
    );
}
