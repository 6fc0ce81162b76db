#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests routes that deliver feed records to real destinations. The assertions are in `tests/python/routes.py`.

use std::fs::{self, OpenOptions};
use std::io::Write as _;

use holdfast_tests::clients::dev::{exit_and_output, free_ports, holdfast, DevCluster};
use holdfast_tests::clients::python;
use serde_json::json;

/// Uses a dedicated cluster, because the scenarios kill and reconfigure nodes.
#[track_caller]
fn run_scenario(name: &str) {
    let cluster = DevCluster::up(3);
    python::run(&cluster, "routes.py", name);
}

#[test]
fn webhook_route_survives_node_failures() {
    run_scenario("webhook");
}

#[test]
fn mqtt_route_survives_node_failures() {
    run_scenario("mqtt");
}

#[test]
fn kafka_route_survives_node_failures() {
    run_scenario("kafka");
}

/// Also checks that a permanently rejected record does not block later ones.
#[test]
fn a_route_sends_what_its_condition_selects() {
    run_scenario("selected");
}

#[test]
fn route_reports_authentication_failures() {
    run_scenario("sign_in");
}

#[track_caller]
fn run_failure_scenario(nodes: u16, name: &str) {
    let cluster = DevCluster::up(nodes);
    python::run(&cluster, "route_failures.py", name);
}

#[test]
fn a_destination_that_rejects_everything_is_down() {
    run_failure_scenario(1, "rejects_all");
}

#[test]
fn skipped_records_are_kept_and_can_be_replayed() {
    run_failure_scenario(3, "dead_letters");
}

#[test]
fn a_route_authenticates_with_scram() {
    run_failure_scenario(1, "scram");
}

#[test]
fn a_route_stays_within_the_limits_of_a_kafka_cluster() {
    run_failure_scenario(1, "kafka_limits");
}

#[test]
fn added_partitions_move_a_device_once() {
    run_failure_scenario(1, "more_partitions");
}

/// Errors name the invalid field without revealing other tenants' destinations, and a reload can remove a destination.
#[test]
fn invalid_routes_are_rejected_with_a_reason() {
    let cluster = DevCluster::up(1);
    let http = cluster.http(1);
    // Nothing listens on this port, and nothing is sent.
    let url = format!("https://127.0.0.1:{}", free_ports(1));
    let destinations = format!(
        "\n[destinations.pager]\nurl = \"{url}/T0/hidden\"\n\
         [destinations.theirs]\nurl = \"{url}\"\ntenants = [\"acme\"]\n"
    );
    let config = cluster.node(1).config;
    let before = fs::read_to_string(&config).unwrap();
    let mut file = OpenOptions::new().append(true).open(&config).unwrap();
    file.write_all(destinations.as_bytes()).unwrap();
    http.post("/api/v1/node/reload", "").expect(200);
    for (route, expected) in [
        (
            json!({"feed": "telemetry", "to": "theirs"}),
            "available destinations are pager",
        ),
        (
            json!({"feed": "telemetry", "to": "nobody"}),
            "available destinations are pager",
        ),
        (
            json!({"feed": "events", "to": "pager"}),
            "the feeds are telemetry and changes",
        ),
        (
            json!({"feed": "telemetry", "to": "pager", "where": "body.t >"}),
            "where: at position",
        ),
        (
            json!({"feed": "telemetry", "to": "pager", "from": "start"}),
            "`end` or `oldest`",
        ),
        (json!({"feed": "telemetry"}), "`to`"),
    ] {
        let problem = http.put("/api/v1/routes/a", route.to_string()).problem(400);
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains(expected) && !detail.contains("theirs,"), "{detail}");
    }
    let good = json!({"feed": "telemetry", "to": "pager"}).to_string();
    http.put("/api/v1/routes/a%2Fb", good.clone()).problem(400);
    http.get("/api/v1/routes/a").problem(404);

    // The same checks through the CLI.
    let dir = cluster.path().to_str().unwrap();
    let file = cluster.path().join("route.toml");
    let run = |args: &[&str]| exit_and_output(&holdfast(&[&["route"], args, &["--dir", dir]].concat()));
    fs::write(
        &file,
        "name = \"a\"\nfeed = \"telemetry\"\nwhre = \"true\"\nto = \"pager\"\n",
    )
    .unwrap();
    let (code, output) = run(&["put", file.to_str().unwrap()]);
    assert!(
        code == 65 && output.contains(":3: whre: ") && output.contains("`where`"),
        "{output}"
    );
    fs::write(&file, "name = \"a\"\nfeed = \"telemetry\"\nto = \"pager\"\n").unwrap();
    assert_eq!(run(&["put", file.to_str().unwrap()]).0, 0);
    for (args, expected_code, expected) in [
        (&["list", "a"][..], 0, "REASON"),
        (&["replay", "a"], 0, "queued for replay: 0"),
        (&["purge", "a", "telemetry-0-7"], 65, "no dead letter"),
        (&["purge", "a", ".."], 65, "not the id"),
        (&["show", "b", "telemetry-0-7"], 65, "no route"),
    ] {
        let (code, output) = run(&[&["dead-letters"], args].concat());
        assert!(code == expected_code && output.contains(expected), "{args:?}: {output}");
    }
    let (code, output) = run(&["list"]);
    assert!(code == 0 && output.contains("pager"), "{output}");

    // The URL path is a secret at many services, so it is never shown.
    for path in ["/api/v1/node/config", "/api/v1/routes", "/api/v1/audit"] {
        let response = http.get(path).expect(200);
        assert!(!String::from_utf8_lossy(&response.body).contains("hidden"), "{path}");
    }
    assert!(!cluster.log(1).contains("hidden"));
    fs::write(&config, before).unwrap();
    let reloaded = http.post("/api/v1/node/reload", "").expect(200).json();
    assert_eq!(reloaded["changed"][0]["to"], "not set", "{reloaded}");
    http.put("/api/v1/routes/a", good).problem(400);
    assert_eq!(run(&["delete", "a"]).0, 0);
    http.get("/api/v1/routes/a").problem(404);
}
