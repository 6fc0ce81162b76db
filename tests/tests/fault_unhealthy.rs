#![allow(clippy::unwrap_used)]
//! An unhealthy node transfers its leaderships and reports why it is not ready. The cluster status and metrics agree,
//! and no node reports a stale leader.

use std::time::Duration;

use holdfast_tests::harness::{eventually, TestCluster, TestClusterOptions};
use reqwest::Method;
use serde_json::{json, Value};

const TIMEOUT: Duration = Duration::from_secs(60);

fn send_request(
    cluster: &TestCluster,
    id: u64,
    method: Method,
    path: &str,
    body: &Value,
) -> Result<(u16, Value), String> {
    let reply = cluster.call(id, method, path, Some(body))?;
    Ok((reply.status, reply.json()))
}

/// Returns the reasons from `/readyz`, or an empty string if the node is ready.
fn reasons(cluster: &TestCluster, id: u64) -> Result<String, String> {
    let (status, body) = send_request(cluster, id, Method::GET, "/readyz", &Value::Null)?;
    Ok(match status {
        200 => String::new(),
        _ => body["reasons"].to_string(),
    })
}

fn wait_ready(cluster: &TestCluster, id: u64) {
    eventually("the node is ready again", TIMEOUT, || match reasons(cluster, id)? {
        none if none.is_empty() => Ok(()),
        reasons => Err(reasons),
    });
}

fn install(cluster: &TestCluster, id: u64, fault: Value) {
    let body = json!({ "fault": fault, "ttl_ms": 600_000 });
    let (status, response) = send_request(cluster, id, Method::PUT, "/api/v1/chaos/leases/trouble", &body).unwrap();
    assert_eq!(status, 200, "{response}");
}

fn heal(cluster: &TestCluster, id: u64) {
    let healed = send_request(
        cluster,
        id,
        Method::DELETE,
        "/api/v1/chaos/leases/trouble",
        &Value::Null,
    );
    assert_eq!(healed.unwrap().0, 204);
    wait_ready(cluster, id);
}

/// Returns the status of node `id` as reported by node `by`.
fn node_status(cluster: &TestCluster, by: u64, id: u64) -> Result<Value, String> {
    let (_, body) = send_request(cluster, by, Method::GET, "/api/v1/cluster", &Value::Null)?;
    let nodes = body["nodes"].as_array().cloned().unwrap_or_default();
    nodes.into_iter().find(|node| node["id"] == id).ok_or(body.to_string())
}

#[test]
fn unhealthy_node_steps_down_and_reports_why() {
    let env = vec![("HOLDFAST_CHAOS_ALLOW_DRILLS".to_owned(), "true".to_owned())];
    let cluster = TestCluster::start_with(TestClusterOptions { nodes: 3, env });
    cluster.ids().into_iter().for_each(|id| wait_ready(&cluster, id));

    install(&cluster, 2, json!({ "kind": "disk.full" }));
    eventually("node 2 leads no shard and the reason is reported", TIMEOUT, || {
        let (own, reported) = (reasons(&cluster, 2)?, node_status(&cluster, 1, 2)?);
        let stepped_down =
            reported["leads"] == 0 && reported["ready"] == false && reported["unfit"][0]["reason"] == "disk_full";
        let others_ready = reasons(&cluster, 1)?.is_empty() && reasons(&cluster, 3)?.is_empty();
        (own.contains("disk") && stepped_down && others_ready)
            .then_some(())
            .ok_or(format!("{own} {reported}"))
    });
    let unhealthy_metric = "holdfast_node_unfit{reason=\"disk_full\"}";
    assert_eq!(cluster.counter(2, unhealthy_metric), 1.0);
    heal(&cluster, 2);
    eventually("node 2 leads shards again", TIMEOUT, || {
        let reported = node_status(&cluster, 1, 2)?;
        (reported["leads"] != 0).then_some(()).ok_or(reported.to_string())
    });

    install(&cluster, 3, json!({ "kind": "link.drop", "peer": "*" }));
    eventually("node 3 reports that it is isolated", TIMEOUT, || {
        let own = reasons(&cluster, 3)?;
        own.contains("cannot reach a majority").then_some(()).ok_or(own)
    });
    heal(&cluster, 3);

    // Without a quorum there is no leader, and none is reported.
    cluster.kill(2);
    cluster.kill(3);
    eventually("the last node reports no leader", TIMEOUT, || {
        let (_, body) = send_request(&cluster, 1, Method::GET, "/api/v1/cluster", &Value::Null)?;
        let led = body["shards"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|shard| !shard["leader"].is_null());
        let own = reasons(&cluster, 1)?;
        (led.count() == 0 && own.contains("leader"))
            .then_some(())
            .ok_or(format!("{own} {}", body["shards"]))
    });
    // Until then, the node forwards the request, and its outcome is unknown.
    eventually("the last node has noticed both exits", TIMEOUT, || {
        let links = ["holdfast_peer_connected", "holdfast_peer_relayed"].map(|name| cluster.counter(1, name));
        (links == [0.0, 0.0]).then_some(()).ok_or(format!("{links:?}"))
    });
    let dead = json!({ "dead": true });
    let (status, problem) = send_request(&cluster, 1, Method::POST, "/api/v1/cluster/nodes/2/remove", &dead).unwrap();
    assert_eq!(status, 409, "{problem}");
    assert!(problem["detail"].as_str().unwrap().contains("no majority"), "{problem}");
}
