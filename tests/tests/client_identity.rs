#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests device authentication over real sockets against three nodes.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::clients::raw::{connect_as, publish, RawMqttClient};
use serde_json::{json, Value};

/// CONNACK codes.
const ACCEPTED: u8 = 0;
const NOT_AUTHORISED: u8 = 5;
const BAD_ID: u8 = 2;

/// Credentials that a device sends in its CONNECT.
#[derive(Clone, Copy)]
struct DeviceLogin<'a> {
    id: &'a str,
    username: Option<&'a str>,
    password: Option<&'a str>,
}

/// Connects and returns the CONNACK code and the connection.
fn try_login(address: SocketAddr, login: DeviceLogin<'_>) -> (u8, RawMqttClient) {
    let password = login.password.map(str::as_bytes);
    RawMqttClient::login(address, &connect_as(4, login.id, login.username, password))
}

fn with_key<'a>(id: &'a str, key: &'a str) -> DeviceLogin<'a> {
    DeviceLogin {
        id,
        username: Some(id),
        password: Some(key),
    }
}

fn put(http: &TestHttpClient, path: &str, body: &Value) -> Value {
    let headers = [("content-type", "application/json")];
    let response = http.send("PUT", path, &headers, body.to_string());
    assert!(matches!(response.status, 200 | 201), "{path}: {}", response.json());
    response.json()
}

fn post(http: &TestHttpClient, path: &str, body: &Value) -> Value {
    let headers = [("content-type", "application/json")];
    http.send("POST", path, &headers, body.to_string()).expect(200).json()
}

/// Registers a device with two keys.
fn register(http: &TestHttpClient, id: &str) -> (String, String) {
    put(http, &format!("/api/v1/devices/{id}"), &json!({}));
    let keys = put(
        http,
        &format!("/api/v1/devices/{id}/credentials"),
        &json!({"type": "keys"}),
    );
    let key = |name: &str| keys[name].as_str().unwrap().to_owned();
    (key("primary_key"), key("secondary_key"))
}

fn cli(cluster: &DevCluster, args: &[&str]) -> String {
    cluster.cli_ok(&[&["device"], args].concat()).trim().to_owned()
}

/// Every node accepts both keys. Other credentials are rejected without affecting the live session.
#[test]
fn device_authenticates_with_either_key_only() {
    let cluster = DevCluster::shared(3);
    let (primary, secondary) = register(&cluster.http(1), "keyed");
    let other = register(&cluster.http(2), "keyed-other").0;
    let mut live = Vec::new();
    for (node, key) in [(1, &primary), (2, &secondary), (3, &primary)] {
        let (code, raw) = try_login(cluster.node(node).mqtt, with_key("keyed", key));
        assert_eq!(code, ACCEPTED);
        live = vec![raw];
    }
    let token = cli(&cluster, &["token", "keyed-other"]);
    for password in [
        None,
        Some(""),
        Some("guess"),
        Some(other.as_str()),
        Some(token.as_str()),
    ] {
        let login = DeviceLogin {
            id: "keyed",
            username: Some("keyed"),
            password,
        };
        for node in 1..=3 {
            assert_eq!(
                try_login(cluster.node(node).mqtt, login).0,
                NOT_AUTHORISED,
                "{password:?}"
            );
        }
    }
    // The failed attempts did not disconnect the authenticated client.
    let raw = &mut live[0];
    raw.send(&publish(4, "devices/keyed/telemetry", 1, false, b"{}"));
    assert_eq!(raw.puback(1), 0);
    cluster.assert_no_panic();
}

#[test]
fn token_authenticates_only_its_device() {
    let cluster = DevCluster::shared(3);
    register(&cluster.http(1), "token-a");
    register(&cluster.http(1), "token-b");
    let token = cli(&cluster, &["token", "token-a", "--key", "secondary"]);
    let of = |id| DeviceLogin {
        id,
        username: Some(id),
        password: Some(&token),
    };
    assert_eq!(try_login(cluster.node(2).mqtt, of("token-a")).0, ACCEPTED);
    assert_eq!(try_login(cluster.node(2).mqtt, of("token-b")).0, NOT_AUTHORISED);
    // A token signed for one hub is valid only for that hub.
    let token = cli(&cluster, &["token", "token-a", "--host", "hub.test"]);
    let at = |host: &str| {
        let username = format!("{host}/token-a/?api-version=2021-04-12");
        let login = DeviceLogin {
            id: "token-a",
            username: Some(&username),
            password: Some(&token),
        };
        try_login(cluster.node(3).mqtt, login).0
    };
    assert_eq!(at("hub.test"), ACCEPTED);
    assert_eq!(at("HUB.TEST"), ACCEPTED);
    assert_eq!(at("other.test"), NOT_AUTHORISED);
    // Changing the expiry invalidates the signature.
    let later = token.replace("se=", "se=9");
    let login = DeviceLogin {
        id: "token-a",
        username: Some("hub.test/token-a/?api-version=1"),
        password: Some(&later),
    };
    assert_eq!(try_login(cluster.node(1).mqtt, login).0, NOT_AUTHORISED);
    let contradicting = DeviceLogin {
        username: Some("hub.test/token-b/?api-version=1"),
        ..login
    };
    assert_eq!(try_login(cluster.node(1).mqtt, contradicting).0, BAD_ID);
}

/// Revocation works regardless of which node holds the connection and which receives the request.
#[test]
fn revocation_closes_connections_on_every_node() {
    let cluster = DevCluster::shared(3);
    let http = cluster.http(1);
    let mut connections = Vec::new();
    for node in 1..=3 {
        for kind in ["rotated", "disabled", "deleted"] {
            let id = format!("revoked-{kind}-{node}");
            let (primary, secondary) = register(&http, &id);
            let (code, raw) = try_login(cluster.node(node).mqtt, with_key(&id, &primary));
            assert_eq!(code, ACCEPTED, "{id}");
            connections.push((node, kind, id, primary, secondary, raw));
        }
    }
    let mut slowest = Duration::ZERO;
    for (node, kind, id, primary, secondary, mut raw) in connections {
        let path = format!("/api/v1/devices/{id}");
        let started = Instant::now();
        match kind {
            "rotated" => drop(post(
                &http,
                &format!("{path}/credentials/rotate"),
                &json!({"key": "primary"}),
            )),
            "disabled" => drop(put(&http, &path, &json!({"status": "disabled"}))),
            _ => drop(http.delete(&path).expect(204)),
        }
        assert_eq!(raw.until_closed(), b"", "{id}");
        slowest = slowest.max(started.elapsed());
        let address = cluster.node(node).mqtt;
        assert_eq!(
            try_login(address, with_key(&id, &primary)).0 == ACCEPTED,
            kind == "deleted",
            "{id}"
        );
        assert_eq!(
            try_login(address, with_key(&id, &secondary)).0 == ACCEPTED,
            kind != "disabled",
            "{id}"
        );
    }
    println!("slowest of nine: closed {slowest:?} after the request was sent");
}

#[test]
fn credentials_survive_leader_failure() {
    let cluster = DevCluster::up(3);
    let (primary, _) = register(&cluster.http(1), "survivor");
    let shard = cluster.http(1).get("/api/v1/devices/survivor").json()["shard"].clone();
    let view = cluster.http(1).get("/api/v1/cluster").json();
    let shards = view["shards"].as_array().unwrap();
    let leader = shards.iter().find(|s| s["id"] == shard).unwrap()["leader"]
        .as_u64()
        .unwrap();
    cluster.kill(usize::try_from(leader).unwrap());
    let other = if leader == 1 { 2 } else { 1 };
    let address = cluster.node(other).mqtt;
    // Without a leader the device must get a retryable code, because real clients treat 5 as permanent.
    holdfast_tests::clients::eventually("the device reconnects", || {
        let (code, raw) = try_login(address, with_key("survivor", &primary));
        assert!(
            matches!(code, ACCEPTED | 3),
            "unexpected CONNACK code {code} during a leader election"
        );
        (code == ACCEPTED).then_some(raw)
    });
    let wrong = with_key("survivor", "d3Jvbmcga2V5IG9mIDMyIGJ5dGVzLi4uLi4uLi4uLi4=");
    assert_eq!(try_login(address, wrong).0, NOT_AUTHORISED);
}
