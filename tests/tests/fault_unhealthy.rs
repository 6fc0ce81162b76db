#![allow(clippy::unwrap_used)]
//! An unhealthy node transfers its leaderships and reports why it is not ready. The cluster status and metrics agree,
//! and no node reports a stale leader.

use std::time::Duration;

use holdfast_tests::harness::{eventually, TestCluster, ALLOW_DRILLS};
use reqwest::Method;
use serde_json::{json, Value};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the reasons from `/readyz`, or an empty string if the node is ready.
fn reasons(cluster: &TestCluster, id: u64) -> Result<String, String> {
    let reply = cluster.call(id, Method::GET, "/readyz", None)?;
    Ok(match reply.status {
        200 => String::new(),
        _ => reply.json()["reasons"].to_string(),
    })
}

/// Returns the status of node `id` as reported by node `by`.
fn node_status(cluster: &TestCluster, by: u64, id: u64) -> Result<Value, String> {
    let body: Value = cluster.get(by, "/api/v1/cluster")?;
    let nodes = body["nodes"].as_array().cloned().unwrap_or_default();
    nodes.into_iter().find(|node| node["id"] == id).ok_or(body.to_string())
}

#[test]
fn unhealthy_node_steps_down_and_reports_why() {
    let cluster = TestCluster::up_with(3, &[ALLOW_DRILLS]);
    cluster.ids().into_iter().for_each(|id| cluster.api(id).wait_ready());

    cluster.install_lease(2, "trouble", &json!({ "kind": "disk.full" }));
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
    cluster.delete_lease(2, "trouble");
    cluster.api(2).wait_ready();
    eventually("node 2 leads shards again", TIMEOUT, || {
        let reported = node_status(&cluster, 1, 2)?;
        (reported["leads"] != 0).then_some(()).ok_or(reported.to_string())
    });

    cluster.install_lease(3, "trouble", &json!({ "kind": "link.drop", "peer": "*" }));
    eventually("node 3 reports that it is isolated", TIMEOUT, || {
        let own = reasons(&cluster, 3)?;
        own.contains("cannot reach a majority").then_some(()).ok_or(own)
    });
    cluster.delete_lease(3, "trouble");
    cluster.api(3).wait_ready();

    // Without a quorum there is no leader, and none is reported.
    cluster.kill(2);
    cluster.kill(3);
    eventually("the last node reports no leader", TIMEOUT, || {
        let body: Value = cluster.get(1, "/api/v1/cluster")?;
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
    let response = cluster.api(1).post("/api/v1/cluster/nodes/2/remove", dead.to_string());
    let problem = response.expect(409).json();
    assert!(problem["detail"].as_str().unwrap().contains("no majority"), "{problem}");
}
