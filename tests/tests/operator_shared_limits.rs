//! Tests limits shared by all tenants: one tenant cannot exhaust the capacity reserved for another, and deleted devices
//! release their rows.
#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests run in real time

use std::time::Duration;

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::events::EventStreamClient;
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::clients::raw::{connect_as, publish, RawMqttClient};
use holdfast_tests::harness::eventually_true;
use serde_json::json;

const JSON: (&str, &str) = ("Content-Type", "application/json");

/// Creates a tenant and returns a token of it.
fn tenant(http: &TestHttpClient, name: &str) -> String {
    let body = json!({ "name": name }).to_string();
    http.post("/api/v1/tenants", body).expect(201);
    let body = json!({"name": "test", "role": "owner"}).to_string();
    let created = http.send("POST", "/api/v1/tokens", &[JSON, ("Holdfast-Tenant", name)], body);
    created.expect(201).json()["token"].as_str().unwrap().to_owned()
}

fn share_refusals(http: &TestHttpClient, tenant: &str, resource: &str) -> f64 {
    let labels = format!("tenant=\"{tenant}\",resource=\"{resource}\"");
    http.metric(&format!("holdfast_tenant_share_refusals_total{{{labels}}}"))
}

/// Calls `take` until it is rejected, and returns the results.
fn exhaust<T>(take: impl FnMut(usize) -> Option<T>) -> Vec<T> {
    (0..1_000).map_while(take).collect()
}

#[test]
fn a_tenant_that_exhausts_a_limit_leaves_the_reservation_of_another() {
    let cluster = DevCluster::up_with(
        1,
        &[
            ("HOLDFAST_ARTIFACTS_BYTES_MAX", "1200"),
            ("HOLDFAST_LIMITS_EVENT_SUBSCRIBERS_MAX", "12"),
            ("HOLDFAST_LIMITS_CONNECTIONS_MAX", "24"),
        ],
    );
    let node = cluster.node(1);
    let (busy, quiet) = (tenant(&cluster.http(1), "busy"), tenant(&cluster.http(1), "quiet"));

    let upload = |token: &str, byte: usize| {
        let response = TestHttpClient::new(node.http, token).post("/api/v1/artifacts", vec![byte as u8; 100]);
        assert!(matches!(response.status, 201 | 409), "{}", response.json());
        (response.status == 201).then_some(())
    };
    assert_eq!(exhaust(|number| upload(&busy, number)).len(), 8);
    assert_eq!(exhaust(|number| upload(&quiet, 100 + number)).len(), 2);

    let subscribe = |token: &str| EventStreamClient::try_open(node.http, token, "", None).ok();
    let subscribers = exhaust(|_| subscribe(&busy));
    assert_eq!(subscribers.len(), 8);
    assert_eq!(exhaust(|_| subscribe(&quiet)).len(), 2);

    let connect = |tenant: &str, number: usize| {
        let (id, mut raw) = (format!("d{number}"), RawMqttClient::open(node.mqtt));
        raw.send(&connect_as(5, &id, Some(&format!("{id}@{tenant}")), None));
        let (_, body) = raw.next_packet().expect("a CONNACK");
        (body[1] == 0).then_some(raw)
    };
    let connections = exhaust(|number| connect("busy", number));
    assert_eq!(connections.len(), 20);
    assert!(connect("quiet", 0).is_some());
    for resource in ["image_bytes", "event_subscribers", "device_connections"] {
        assert_eq!(share_refusals(&cluster.http(1), "busy", resource), 1.0, "{resource}");
    }
    cluster.assert_no_panic();
}

#[test]
fn publishes_beyond_a_tenants_share_of_the_shard_queue_are_counted_and_not_lost() {
    let cluster = DevCluster::up_with(1, &[("HOLDFAST_LIMITS_SHARD_QUEUE_MAX", "4")]);
    let http = cluster.http(1);
    let token = tenant(&http, "busy");
    let mut raw = RawMqttClient::open(cluster.node(1).mqtt);
    raw.send(&connect_as(5, "lamp", Some("lamp@busy"), None));
    assert_eq!(raw.next_packet().expect("a CONNACK").1[1], 0);
    let mut sent = 0;
    eventually_true("the share is exceeded", Duration::from_secs(60), || {
        let ids = sent + 1..=sent + 8;
        let message = |id| publish(5, "devices/lamp/telemetry", id, false, b"{}");
        raw.send(&ids.clone().flat_map(message).collect::<Vec<u8>>());
        ids.for_each(|id| assert_eq!(raw.puback(id), 0));
        sent += 8;
        share_refusals(&http, "busy", "shard_queue") > 0.0
    });
    let lamp = TestHttpClient::new(cluster.node(1).http, &token).get("/api/v1/devices/lamp");
    assert_eq!(lamp.json()["telemetry"]["last_seq"], sent);
}

#[test]
fn a_deleted_device_is_purged_and_its_etag_is_not_reused() {
    let cluster = DevCluster::up(1);
    let (http, path) = (cluster.http(1), "/api/v1/devices/lamp");
    let first = http.put(path, "{}").expect(201);
    http.delete(path).expect(204);
    eventually_true("the tombstone is purged", Duration::from_secs(200), || {
        http.metric("holdfast_devices_purged_total") > 0.0
    });
    cluster.kill(1);
    cluster.start(1);
    let http = cluster.http(1);
    eventually_true("the shard serves", Duration::from_secs(60), || {
        http.get(path).status == 404
    });
    let second = http.put(path, "{}").expect(201);
    assert!(second.json()["version"].as_u64() > Some(2), "{}", second.json());
    http.send("DELETE", path, &[("If-Match", &first.header("etag"))], "")
        .expect(412);
    assert_eq!(http.metric("holdfast_apply_mismatch_total"), 0.0);
    cluster.assert_no_panic();
}
