#![allow(clippy::unwrap_used)]
//! A connected majority keeps serving despite a broken link, a hung disk or high latency, and the cluster status names
//! the fault.

use std::time::Duration;

use holdfast_tests::harness::{eventually, TestCluster, ALLOW_DRILLS};
use reqwest::Method;
use serde_json::{json, Value};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Sends a request and returns the body of a successful response.
fn call(cluster: &TestCluster, node: u64, method: Method, path: &str, body: &Value) -> Result<Value, String> {
    Ok(cluster.call_ok(node, method, path, Some(body))?.json())
}

fn get(cluster: &TestCluster, node: u64, path: &str) -> Result<Value, String> {
    call(cluster, node, Method::GET, path, &Value::Null)
}

fn heal(cluster: &TestCluster, node: u64) {
    cluster.delete_lease(node, "fault");
    eventually("the node is ready", TIMEOUT, || get(cluster, node, "/readyz"));
}

fn write(cluster: &TestCluster, node: u64, number: u32) -> Result<Value, String> {
    let path = format!("/api/v1/devices/pump-{number}");
    call(cluster, node, Method::PUT, &path, &json!({}))?;
    let patch = json!({ "desired": { "node": node } });
    call(cluster, node, Method::PATCH, &format!("{path}/twin"), &patch)
}

/// Waits until the node can write `devices` devices in a row and serve a read across all shards.
fn wait_serving(cluster: &TestCluster, node: u64, devices: u32) {
    eventually("the node serves", TIMEOUT, || {
        (0..devices).try_for_each(|number| write(cluster, node, number).map(drop))?;
        get(cluster, node, "/api/v1/devices")?;
        get(cluster, node, "/readyz")
    });
}

fn wait_for_health_issue(cluster: &TestCluster, node: u64, text: &str) {
    eventually("the status names the fault", TIMEOUT, || {
        let warnings = get(cluster, node, "/api/v1/cluster")?["worries"].to_string();
        warnings.contains(text).then_some(()).ok_or(warnings)
    });
}

#[test]
fn every_node_serves_every_shard_with_a_broken_link() {
    let cluster = TestCluster::up_with(3, &[ALLOW_DRILLS]);
    cluster.install_lease(
        1,
        "fault",
        &json!({ "kind": "link.drop", "peer": 2, "direction": "out" }),
    );
    wait_for_health_issue(&cluster, 3, "no direct connection to node 2, relayed through node 3");
    for node in cluster.ids() {
        wait_serving(&cluster, node, 16);
    }
    eventually("the metrics name the link", TIMEOUT, || {
        let gauges = ["connected", "relayed"].map(|name| cluster.counter(1, &format!("holdfast_peer_{name}")));
        (gauges == [1.0, 1.0]).then_some(()).ok_or(format!("{gauges:?}"))
    });
}

/// Only the links 1-2, 2-3 and 3-4 work, so that nodes 1 and 4 are three hops apart.
#[test]
fn a_node_that_is_three_hops_from_a_leader_is_not_ready() {
    let cluster = TestCluster::up_with(4, &[ALLOW_DRILLS]);
    for (node, peer) in [(1, 3), (1, 4), (2, 4)] {
        let fault = json!({ "kind": "link.drop", "peer": peer });
        cluster.install_lease(node, &format!("fault-{peer}"), &fault);
    }
    let is_cut_off = |node| cluster.counter(node, "holdfast_node_unfit{reason=\"shard_unreachable\"}") == 1.0;
    // One end may lose the catalog's leader and hand its shards over; the other end then reaches all leaders.
    let end = eventually("one end reports unreachable shards", TIMEOUT, || {
        let end = [1, 4].into_iter().find(|node| is_cut_off(*node));
        let end = end.ok_or(String::new())?;
        match get(&cluster, end, "/readyz") {
            Err(problem) if problem.contains("leader of some shards") => Ok(end),
            other => Err(format!("{other:?}")),
        }
    });
    wait_for_health_issue(&cluster, 2, "no direct or relayed connection to node");
    assert!(!is_cut_off(2) && !is_cut_off(3));
    for node in [1, 2] {
        call(&cluster, node, Method::DELETE, "/api/v1/chaos/leases", &Value::Null).unwrap();
    }
    wait_serving(&cluster, end, 8);
}

#[test]
fn a_node_with_a_hung_disk_is_not_ready_and_leads_nothing() {
    let cluster = TestCluster::up_with(3, &[ALLOW_DRILLS]);
    for operation in ["sync", "write"] {
        wait_serving(&cluster, 1, 8);
        cluster.install_lease(1, "fault", &json!({ "kind": "disk.stall", "on": operation }));
        eventually("node 1 is not ready", TIMEOUT, || {
            (0..8).for_each(|number| drop(write(&cluster, 2, number)));
            match get(&cluster, 1, "/readyz") {
                Err(problem) if problem.contains("disk") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        eventually("the other nodes lead every group", TIMEOUT, || {
            let status = get(&cluster, 2, "/api/v1/cluster")?;
            let mut groups = status["shards"].as_array().unwrap().iter().chain([&status["catalog"]]);
            let moved = groups.all(|group| group["leader"] == 2 || group["leader"] == 3);
            let age = cluster.counter(1, "holdfast_log_unsynced_age_seconds");
            let reported = status["healthy"] == false && age > 1.0;
            (moved && reported).then_some(()).ok_or(format!("{age} {status}"))
        });
        assert!(cluster.try_command(&["cluster", "status"]).is_err());
        wait_serving(&cluster, 2, 8);
        heal(&cluster, 1);
    }
}

#[test]
fn round_trips_of_300_ms_serve_and_fail_over_with_default_settings() {
    let cluster = TestCluster::up_with(3, &[ALLOW_DRILLS]);
    for node in cluster.ids() {
        cluster.install_lease(
            node,
            "fault",
            &json!({ "kind": "link.latency", "peer": "*", "ms": 150 }),
        );
    }
    eventually("the round trips are measured", TIMEOUT, || {
        let sum = cluster.counter(1, "holdfast_peer_round_trip_seconds");
        (sum >= 0.59).then_some(()).ok_or(sum.to_string())
    });
    wait_serving(&cluster, 1, 3);
    cluster.kill(3);
    wait_serving(&cluster, 2, 3);
}
