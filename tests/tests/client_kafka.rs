#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests that unmodified Kafka clients can read the feeds. The assertions are in `tests/python/kafka_reader.py`.

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::{eventually, python};
use serde_json::Value;

fn scenario(name: &str) {
    python::run(&DevCluster::shared(3), "kafka_reader.py", name);
}

/// Uses a dedicated cluster, because the scenario kills nodes.
fn scenario_with_faults(name: &str) {
    python::run(&DevCluster::up(3), "kafka_reader.py", name);
}

#[test]
fn records_are_read_unchanged() {
    scenario("read:confluent");
    scenario("read:kafka-python");
    scenario("kcat");
}

#[test]
fn consumers_read_only_authorized_records() {
    scenario("unauthorized");
}

/// One of three consumers is killed, then a node; no acknowledged record is missed.
#[test]
fn group_misses_nothing_on_consumer_and_node_failure() {
    scenario_with_faults("group:confluent");
    scenario_with_faults("group:kafka-python");
}

/// Reads one device's records over HTTP and the CLI, once and in order, and resets a group's offsets.
#[test]
fn feeds_are_readable_over_http_and_cli() {
    // Use a dedicated cluster, so that no other test writes to the feed.
    let cluster = DevCluster::up(3);
    let http = cluster.http(1);
    let device = format!("tail-{}", std::process::id());
    http.put(&format!("/api/v1/devices/{device}"), "").expect(201);
    for number in 0..5 {
        let path = format!("/api/v1/devices/{device}/telemetry");
        http.post(&path, number.to_string()).expect(201);
    }
    let run = |args: &[&str]| cluster.cli_ok(args);
    // A replica reports only the records it has applied.
    let records = eventually("all records are in the feed", || {
        let all = http.get_json("/api/v1/feeds/telemetry");
        let part = |part: &Value| part["end"].as_u64().unwrap() - part["oldest"].as_u64().unwrap();
        let records: u64 = all["parts"].as_array().unwrap().iter().map(part).sum();
        (records == 5).then_some(records)
    });
    let tail = ["feed", "tail", "--from", "oldest", "--output", "json", "--count"];
    let lines = run(&[&tail[..], &[&records.to_string()]].concat());
    let events = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let mine: Vec<Value> = events.filter(|item| item["event"]["device"] == *device).collect();
    let bodies: Vec<&Value> = mine.iter().map(|item| &item["event"]["body"]).collect();
    assert_eq!(bodies, [0, 1, 2, 3, 4]);

    // Reading after the second-to-last record returns the last one; an offset beyond the end is rejected.
    let last = &mine[4];
    let (shard, number) = (&last["event"]["shard"], last["number"].as_u64().unwrap());
    let after = |after: u64| http.get_json(&format!("/api/v1/feeds/telemetry/{shard}?after={after}"));
    let numbers = |page: Value| {
        page["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["number"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(numbers(after(number - 1))[0], number);
    http.get(&format!("/api/v1/feeds/telemetry/{shard}?after=99999999"))
        .problem(400);
    http.get("/api/v1/feeds/nothing").problem(404);
    http.get("/api/v1/feeds/changes/99").problem(404);

    run(&["group", "reset", "nightly", "--to", "oldest"]);
    let group = http.get_json("/api/v1/groups/nightly");
    let lag = group["cursors"]
        .as_array()
        .unwrap()
        .iter()
        .map(|cursor| cursor["behind"].as_u64().unwrap());
    assert!(lag.sum::<u64>() >= records);
    assert!(run(&["group", "list"]).contains("nightly"));
    run(&["group", "delete", "nightly"]);
    http.get("/api/v1/groups/nightly").problem(404);
}
