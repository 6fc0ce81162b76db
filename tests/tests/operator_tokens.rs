//! API tokens are evaluated consistently on three real nodes, including after `kill -9` of all of them.
#![allow(clippy::unwrap_used, clippy::expect_used)] // tests panic on failure

use std::process::Command;
use std::time::Duration;

use holdfast_tests::clients::http::{TestHttpClient, TestHttpResponse};
use holdfast_tests::harness::{eventually, program, TestCluster};
use serde_json::{json, Value};

const TIMEOUT: Duration = Duration::from_secs(60);

fn http_with_token(cluster: &TestCluster, node: u64, token: &str) -> TestHttpClient {
    TestHttpClient::new(cluster.node(node).http, token)
}

/// Runs a `holdfast token` command with the token of the cluster's directory.
fn holdfast(cluster: &TestCluster, arguments: &[&str]) -> (i32, Value) {
    let dir = cluster.dir().to_str().expect("text");
    let output = Command::new(program())
        .args(arguments)
        .args(["--output", "json", "--dir", dir])
        .env_remove("HOLDFAST_TOKEN")
        .env_remove("HOLDFAST_URL")
        .output()
        .expect("failed to run the binary");
    let code = output.status.code().expect("the command was killed by a signal");
    (code, serde_json::from_slice(&output.stdout).unwrap_or(Value::Null))
}

fn create(cluster: &TestCluster, arguments: &[&str]) -> (String, String) {
    let (code, created) = holdfast(cluster, &[&["token", "create", "--name", "a test"], arguments].concat());
    assert_eq!(code, 0, "{created}");
    let text = |name: &str| created[name].as_str().expect("a string").to_owned();
    (text("id"), text("token"))
}

/// Waits until every node's response to the same request satisfies `is_expected`.
#[track_caller]
fn wait_on_every_node(cluster: &TestCluster, token: &str, path: &str, is_expected: impl Fn(&TestHttpResponse) -> bool) {
    for node in cluster.ids() {
        eventually("every node returns the expected response", TIMEOUT, || {
            let response = http_with_token(cluster, node, token).get(path);
            let text = || {
                format!(
                    "node {node}: {} {}",
                    response.status,
                    String::from_utf8_lossy(&response.body)
                )
            };
            is_expected(&response).then_some(()).ok_or_else(text)
        });
    }
}

/// A token created on one node is valid on all, limited by its role and scopes. Both tokens and revocations survive
/// killing all nodes.
#[test]
fn tokens_are_consistent_across_nodes_and_restarts() {
    let mut cluster = TestCluster::up(3);
    let (developer_id, developer) = create(&cluster, &["--role", "developer"]);
    let (_, reader) = create(
        &cluster,
        &["--role", "auditor", "--scope", "devices:read", "--ttl", "1h"],
    );
    for token in [&developer, &reader] {
        wait_on_every_node(&cluster, token, "/api/v1/devices", |response| response.status == 200);
    }

    let on = |node: u64, token: &str, method: &str, path: &str| {
        let body = if method == "PUT" { "{}" } else { "" };
        http_with_token(&cluster, node, token).send(method, path, &[], body)
    };
    on(2, &developer, "PUT", "/api/v1/devices/lamp").expect(201);
    let refused = on(3, &developer, "POST", "/api/v1/cluster/nodes/1/drain").problem(403);
    assert_eq!(refused["permission"], "cluster:write");
    assert_eq!(refused["token"], developer_id.as_str());
    assert!(cluster.status().unwrap().nodes.iter().all(|node| node.state == "up"));
    on(1, &reader, "GET", "/api/v1/devices/lamp").expect(200);
    on(1, &reader, "GET", "/api/v1/cluster").problem(403);
    on(1, &reader, "DELETE", "/api/v1/devices/lamp").problem(403);
    let body = json!({"name": "mine", "role": "owner"}).to_string();
    http_with_token(&cluster, 1, &developer)
        .post("/api/v1/tokens", body)
        .problem(403);

    cluster.kill_all();
    cluster.start_all();
    for token in [&developer, &reader] {
        wait_on_every_node(&cluster, token, "/api/v1/devices/lamp", |response| {
            response.status == 200
        });
    }

    let revoked = |response: &TestHttpResponse| response.status == 401;
    assert_eq!(holdfast(&cluster, &["token", "revoke", &developer_id]).0, 0);
    wait_on_every_node(&cluster, &developer, "/api/v1/devices/lamp", revoked);
    assert_eq!(holdfast(&cluster, &["token", "revoke", &developer_id]).0, 65);
    let (_, listed) = holdfast(&cluster, &["token", "list"]);
    let names: Vec<&Value> = listed["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| &item["role"])
        .collect();
    assert_eq!(names, ["auditor"]);
    assert!(!listed.to_string().contains(reader.rsplit('-').next().unwrap()));

    cluster.kill_all();
    cluster.start_all();
    // Once the other token is valid again, the earlier log entries have been reapplied.
    wait_on_every_node(&cluster, &reader, "/api/v1/devices/lamp", |response| {
        response.status == 200
    });
    wait_on_every_node(&cluster, &developer, "/api/v1/devices/lamp", revoked);
}
