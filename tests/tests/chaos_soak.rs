#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests `chaos run --duration`: rounds, cleanup, the live report, and the queries of its Grafana dashboard.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use chaos::process::ChildGuard;
use chaos::soak::SoakResult;
use holdfast_tests::clients::dev::{binary, exit_and_output, free_ports, holdfast};
use holdfast_tests::harness::{eventually, eventually_true, TestCluster};
use serde_json::{json, Value};

const DEADLINE: Duration = Duration::from_secs(240);
const DASHBOARD: &str = include_str!("../../deploy/grafana/long-haul.json");
const DRILL: &str = "name = 'soak'\ntitle = 'Soak'\nphases = { ramp = '1s', steady = '2s', faults = '2s' }\n\
    fault = [{ kind = 'process.pause', at = '0s', for = '1s' }]\n[workload]\nconsumer = [{ protocol = 'kafka' }]\n\
    fleet = [{ name = 'a', profile = 'constant', count = 10, rate = 50 }]\n";

fn soak(cluster: &TestCluster, dir: &std::path::Path, drill: &str) -> Command {
    fs::write(dir.join("drill.toml"), drill).unwrap();
    let mut command = Command::new(binary());
    command.current_dir(dir).env("HOLDFAST_WARDEN_STATE", dir.join("state"));
    command
        .args([
            "chaos",
            "run",
            "drill.toml",
            "--duration",
            "5m",
            "--out",
            "out",
            "--dir",
        ])
        .arg(cluster.dir());
    command
}

fn get(address: &str, path: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes())
        .unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Every metric of a query must be exported, with the query's label values and the labels of its legend.
fn assert_dashboard_matches(metrics: &str) {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    for target in dashboard["panels"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|it| it["targets"].as_array().unwrap())
    {
        let [query, legend] = ["expr", "legendFormat"].map(|key| target[key].as_str().unwrap());
        assert!(query.contains("holdfast_"), "{query}");
        for (at, _) in query.match_indices("holdfast_") {
            let (name, matchers) = query[at..].split_once('}').unwrap().0.split_once('{').unwrap();
            let mut labels: Vec<String> = matchers
                .split(", ")
                .filter(|it| !it.contains('$'))
                .map(String::from)
                .collect();
            labels.extend(
                legend
                    .split("{{")
                    .skip(1)
                    .map(|it| format!("{}=", it.split_once('}').unwrap().0)),
            );
            let mut series = metrics
                .lines()
                .filter(|line| line.split(['{', ' ']).next() == Some(name));
            assert!(
                series.any(|line| labels.iter().all(|label| line.contains(label))),
                "{query}\n{metrics}"
            );
        }
    }
}

#[test]
fn audited_rounds_are_deleted_and_the_report_and_metrics_are_live() {
    let (cluster, dir) = (TestCluster::up(3), tempfile::tempdir().unwrap());
    let (out, address) = (dir.path().join("out"), format!("127.0.0.1:{}", free_ports(1)));
    let mut child = ChildGuard(
        soak(&cluster, dir.path(), DRILL)
            .args(["--metrics", &address])
            .spawn()
            .unwrap(),
    );
    let result = eventually("two rounds end", DEADLINE, || {
        let result = SoakResult::read(&out).filter(|it| it.rounds.len() >= 2 || it.is_finished);
        result.ok_or_else(String::new)
    });
    assert!(
        result.rounds_passed >= 2 && result.counts.consumer_received > 0,
        "{:?}",
        result.reasons
    );
    assert_eq!(
        result.resources.values().filter(|it| it.peak.disk_bytes > 0.0).count(),
        4
    );
    eventually_true("the first round is deleted", DEADLINE, || {
        !out.join("rounds/000001").exists()
    });
    let devices = cluster.get::<Value>(1, "/api/v1/devices").unwrap();
    assert!(devices["items"].as_array().unwrap().len() <= 10, "{devices}");
    assert!(get(&address, "/").contains("<strong>Running"));
    assert_dashboard_matches(&get(&address, "/metrics"));

    assert!(Command::new("kill")
        .args(["-INT", &child.0.id().to_string()])
        .status()
        .unwrap()
        .success());
    assert_eq!(child.0.wait().unwrap().code(), Some(75));
    assert_eq!(cluster.get::<Value>(1, "/api/v1/groups").unwrap()["items"], json!([]));
}

#[test]
fn violation_ends_the_test_and_its_round_is_retained() {
    let (cluster, dir) = (TestCluster::up(3), tempfile::tempdir().unwrap());
    let (out, drill) = (
        dir.path().join("out"),
        format!("{DRILL}thresholds.end_to_end_p99 = '1ms'"),
    );
    let run = soak(&cluster, dir.path(), &drill).output().unwrap();
    for (code, output) in [run, holdfast(&["chaos", "report", out.to_str().unwrap()])]
        .iter()
        .map(exit_and_output)
    {
        assert!(
            code == 1 && output.contains("end-to-end p99 of the consumer kafka"),
            "{code}: {output}"
        );
    }
    assert!(out.join("rounds/000001/run/history").exists() && !out.join("rounds/000002").exists());
    assert!(fs::read_to_string(out.join("junit.xml")).unwrap().contains("<failure"));
}
