//! End-to-end tests of tenant quotas: no tenant exceeds its quota, and other tenants are unaffected.
#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests run in real time

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::raw::{connect_as, publish, subscribe, RawMqttClient};
use holdfast_tests::clients::{eventually, wait_until};
use serde_json::{json, Value};

/// Retryable CONNACK codes.
const BUSY_V3: u8 = 3;
const QUOTA_EXCEEDED: u8 = 0x97;

/// Creates a tenant and waits until every node enforces its quota.
fn tenant(cluster: &DevCluster, name: &str, quota: &[&str]) {
    cluster.run_json(&[&["tenant", "create", name], quota].concat());
    for node in 1..=3 {
        cluster
            .http(node)
            .wait_for_status(&format!("/api/v1/tenants/{name}"), 200);
    }
}

fn get_tenant(cluster: &DevCluster, tenant: &str) -> Value {
    cluster.http(1).get_json(&format!("/api/v1/tenants/{tenant}"))
}

/// Waits until every node reports the given usage. A node that responds late to a usage query is counted with its
/// previous value, so from here on a busy machine cannot change the count.
fn wait_for_usage(cluster: &DevCluster, tenant: &str, resource: &str, count: u64) {
    for node in 1..=3 {
        wait_until("every node reports the usage", || {
            let response = cluster.http(node).get(&format!("/api/v1/tenants/{tenant}"));
            response.expect(200).json()["use"][resource] == count
        });
    }
}

/// Connects and returns the CONNACK code and the connection.
fn try_connect(at: SocketAddr, version: u8, tenant: &str, id: &str) -> (u8, RawMqttClient) {
    RawMqttClient::login(at, &connect_as(version, id, Some(&format!("{id}@{tenant}")), None))
}

/// Publishes in a closed loop with a window of eight until `stop` is set, and counts accepted messages.
fn flood(at: SocketAddr, version: u8, id: &str, stop: &AtomicBool, accepted: &AtomicU64) {
    let mut raw = eventually("the device connects", || {
        let (code, raw) = try_connect(at, version, "noisy", id);
        (code == 0).then_some(raw)
    });
    let topic = format!("devices/{id}/telemetry");
    while !stop.load(Ordering::Relaxed) {
        for packet_id in 1..=8 {
            raw.send(&publish(version, &topic, packet_id, false, b"1"));
        }
        for packet_id in 1..=8 {
            assert_eq!(
                raw.puback(packet_id),
                0,
                "{id}: messages should be delayed, not rejected"
            );
            accepted.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Twelve devices on three nodes, with both MQTT versions, could send thousands of messages per second. The tenant is
/// throttled to its quota of 20, and another tenant's device is unaffected.
#[test]
fn a_noisy_tenant_gets_its_quota_and_the_others_are_served() {
    const QUOTA: u64 = 20;
    let cluster = DevCluster::up(3);
    tenant(&cluster, "noisy", &["--max-messages-per-sec", &QUOTA.to_string()]);
    tenant(&cluster, "quiet", &[]);
    let mut quiet = eventually("the device connects", || {
        let (code, raw) = try_connect(cluster.node(2).mqtt, 4, "quiet", "lamp");
        (code == 0).then_some(raw)
    });
    let (accepted, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let started = Instant::now();
    std::thread::scope(|scope| {
        for number in 0..12 {
            let (at, version) = (cluster.node(number % 3 + 1).mqtt, if number < 9 { 5 } else { 4 });
            let (stop, accepted) = (&stop, &accepted);
            scope.spawn(move || flood(at, version, &format!("n{number}"), stop, accepted));
        }
        // Run past the initial burst that each node allows.
        for packet_id in 1..=40 {
            quiet.send(&publish(4, "devices/lamp/telemetry", packet_id, false, b"1"));
            quiet.puback(packet_id);
            std::thread::sleep(Duration::from_millis(200));
        }
        let used = get_tenant(&cluster, "noisy");
        assert_eq!(used["quota"]["messages_per_sec"], QUOTA, "{used}");
        assert!(used["use"]["messages_per_sec"].as_f64().unwrap() > 0.0, "{used}");
        stop.store(true, Ordering::Relaxed);
    });
    let secs = started.elapsed().as_secs_f64();
    let accepted = accepted.load(Ordering::Relaxed);
    // Allow the rate, a burst of half a second or ten messages per node, and one in-flight message per device.
    let limit = QUOTA as f64 * (secs + 2.0) + 45.0;
    assert!((accepted as f64) < limit, "{accepted} in {secs:.1} s");
    assert!(accepted as f64 > QUOTA as f64 * secs / 4.0, "{accepted} in {secs:.1} s");
    assert!(cluster.http(1).metric("holdfast_tenant_refusals_total") > 0.0);
    cluster.assert_no_panic();
}

/// A client does not retry a rejected subscription, so it is accepted over quota, and reading from the socket pauses
/// before the next one.
#[test]
fn subscriptions_over_quota_are_throttled() {
    let cluster = DevCluster::up(1);
    cluster.run_json(&["tenant", "create", "acme", "--max-messages-per-sec", "1"]);
    let mut lamp = eventually("the device connects", || {
        let (code, raw) = try_connect(cluster.node(1).mqtt, 4, "acme", "lamp");
        (code == 0).then_some(raw)
    });
    let all = (1..=20).flat_map(|packet_id| subscribe(4, packet_id, "devices/lamp/twin/desired", 1));
    let all: Vec<u8> = all.collect();
    let started = Instant::now();
    lamp.send(&all);
    for _ in 1..=20 {
        let (first, _) = lamp.next_packet().expect("a SUBACK");
        assert_eq!(first, 0x90);
    }
    // The burst is ten and the rate one per second; each further subscription causes a pause.
    assert!(started.elapsed() > Duration::from_secs(1), "{:?}", started.elapsed());
    cluster.assert_no_panic();
}

/// One large message exhausts a burst that ten small ones would not, over both MQTT and HTTP.
#[test]
fn a_large_message_counts_as_several() {
    let cluster = DevCluster::up(1);
    let large = vec![b'1'; 200_000];
    for name in ["pumps", "pages"] {
        cluster.run_json(&["tenant", "create", name, "--max-messages-per-sec", "1"]);
    }
    let mut pump = eventually("the device connects", || {
        let (code, raw) = try_connect(cluster.node(1).mqtt, 5, "pumps", "pump");
        (code == 0).then_some(raw)
    });
    pump.send(&publish(5, "devices/pump/telemetry", 1, false, &large));
    assert_eq!(pump.puback(1), 0);
    pump.send(&publish(5, "devices/pump/telemetry", 2, false, b"1"));
    pump.send(&[0xc0, 0]);
    assert_eq!(
        pump.next_packet(),
        Some((0xd0, Vec::new())),
        "the second publish should be throttled"
    );

    let (http, headers) = (cluster.http(1), [("Holdfast-Tenant", "pages")]);
    wait_until("its device is registered", || {
        let put = http.send("PUT", "/api/v1/devices/page", &headers, "{}");
        put.status == 201
    });
    let post = |body: &[u8]| http.send("POST", "/api/v1/devices/page/telemetry", &headers, body);
    post(&large).expect(201);
    post(b"1").problem(429);
    cluster.assert_no_panic();
}

#[test]
fn http_telemetry_over_quota_gets_retry_after() {
    let cluster = DevCluster::up(3);
    tenant(&cluster, "acme", &["--max-messages-per-sec", "1"]);
    let headers = [("Holdfast-Tenant", "acme")];
    let http = cluster.http(1);
    http.send("PUT", "/api/v1/devices/lamp", &headers, "{}").expect(201);
    let batch: Vec<Value> = (0..100).map(|number| json!({ "body": number })).collect();
    let batch = json!(batch).to_string();
    let path = "/api/v1/devices/lamp/telemetry/batch";
    // The batch is accepted in full; later requests are throttled until the quota has recovered.
    http.send("POST", path, &headers, batch.clone()).expect(200);
    let refused = http.send("POST", path, &headers, batch);
    let wait: u64 = refused.header("retry-after").parse().unwrap();
    assert!(wait > 10, "{wait}");
    assert_eq!(refused.problem(429)["type"], "urn:holdfast:problem:quota-exceeded");
    // A request with device credentials is throttled before they are verified.
    let claim = "SharedAccessSignature sr=devices%2Flamp&sig=aGk%3D&se=4102444800";
    let claimed = [headers[0], ("Authorization", claim)];
    let refused = cluster.http(1).without_token().send("POST", path, &claimed, "[]");
    assert_eq!(refused.problem(429)["type"], "urn:holdfast:problem:quota-exceeded");
    // Reads and other tenants are unaffected.
    http.send("GET", "/api/v1/devices/lamp/telemetry", &headers, "")
        .expect(200);
    http.put("/api/v1/devices/lamp", "{}").expect(201);
    http.post("/api/v1/devices/lamp/telemetry", "1").expect(201);
    // Removing the quota takes effect immediately on every node.
    cluster.run_json(&["tenant", "set", "acme", "--max-messages-per-sec", "none"]);
    wait_until("the quota is removed", || {
        let sent = http.send("POST", "/api/v1/devices/lamp/telemetry", &headers, "1");
        sent.status == 201
    });
    cluster.assert_no_panic();
}

/// Sequential requests on any node hit the quota exactly.
#[test]
fn device_and_connection_quotas_are_exact() {
    let cluster = DevCluster::up(3);
    tenant(&cluster, "acme", &["--max-devices", "5", "--max-connections", "3"]);
    let headers = [("Holdfast-Tenant", "acme")];
    let put = |number: usize| {
        let path = format!("/api/v1/devices/d{number}");
        cluster.http(number % 3 + 1).send("PUT", &path, &headers, "{}")
    };
    for number in 1..=5 {
        put(number).expect(201);
    }
    wait_for_usage(&cluster, "acme", "devices", 5);
    let refused = put(6);
    assert!(!refused.header("retry-after").is_empty());
    let problem = refused.problem(429);
    assert_eq!((&problem["quota"], &problem["max"]), (&json!("devices"), &json!(5)));
    put(5).expect(200);

    let connect = |version: u8, number: usize, node: usize| {
        try_connect(cluster.node(node).mqtt, version, "acme", &format!("d{number}"))
    };
    let mut connected: Vec<RawMqttClient> = (1..=3)
        .map(|number| {
            let (code, raw) = connect(5, number, number);
            assert_eq!(code, 0);
            raw
        })
        .collect();
    wait_for_usage(&cluster, "acme", "devices", 5);
    wait_for_usage(&cluster, "acme", "connections", 3);
    for node in 1..=3 {
        assert_eq!(connect(4, 4, node).0, BUSY_V3);
        assert_eq!(connect(5, 4, node).0, QUOTA_EXCEEDED);
        // The response does not reveal whether a device exists, and the attempt registers no device.
        assert_eq!(connect(5, 9, node).0, QUOTA_EXCEEDED);
    }
    // A connected device can still reconnect through another node and take over its own session.
    let (code, reconnected) = connect(5, 1, 2);
    assert_eq!(code, 0);
    connected[0].until_closed();
    connected[0] = reconnected;
    drop(connected.pop());
    wait_until("a connection slot is free again", || connect(4, 4, 1).0 == 0);

    cluster
        .http(1)
        .send("DELETE", "/api/v1/devices/d5", &headers, "")
        .expect(204);
    wait_for_usage(&cluster, "acme", "devices", 4);
    put(6).expect(201);
    wait_for_usage(&cluster, "acme", "devices", 5);
    put(7).problem(429);
    cluster.assert_no_panic();
}
