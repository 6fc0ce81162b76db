#![allow(clippy::unwrap_used)]
//! End-to-end tests of fault leases: they require `chaos.allow_drills`, take effect while active, and expire
//! automatically.

use std::time::Duration;

use holdfast_tests::clients::raw::{connect, subscribe, RawMqttClient};
use holdfast_tests::harness::{eventually, TestCluster, ALLOW_DRILLS};
use holdfast_tests::workload::{Workload, WorkloadPlan as Load};
use reqwest::Method;
use serde_json::{json, Value};

const TIMEOUT: Duration = Duration::from_secs(60);
const LEASES: &str = "/api/v1/chaos/leases";

/// Sends one request to a node and returns the status and body.
fn send_request(cluster: &TestCluster, id: u64, method: Method, path: &str, body: Option<Value>) -> (u16, Value) {
    let reply = cluster.call(id, method, path, body.as_ref()).unwrap();
    (reply.status, reply.json())
}

fn install(cluster: &TestCluster, id: u64, name: &str, body: Value) -> (u16, Value) {
    send_request(cluster, id, Method::PUT, &format!("{LEASES}/{name}"), Some(body))
}

fn drop_all(ttl_ms: u64) -> Value {
    json!({ "fault": { "kind": "link.drop", "peer": "*", "direction": "both", "percent": 100 }, "ttl_ms": ttl_ms })
}

#[test]
fn leases_are_rejected_unless_drills_are_allowed() {
    let cluster = TestCluster::up(1);
    let (status, problem) = install(&cluster, 1, "x", drop_all(1_000));
    assert_eq!(
        (status, problem["type"].as_str()),
        (403, Some("urn:holdfast:problem:drills-not-allowed"))
    );
    assert!(
        problem["detail"].as_str().unwrap().contains("chaos.allow_drills"),
        "{problem}"
    );
    let (status, leases) = send_request(&cluster, 1, Method::GET, LEASES, None);
    assert_eq!(
        (status, &leases["allowed"], &leases["leases"]),
        (200, &json!(false), &json!([]))
    );
    assert_eq!(
        send_request(&cluster, 1, Method::DELETE, LEASES, None).0,
        204,
        "healing is always allowed"
    );
    let anonymous = cluster.request(1, Method::PUT, &format!("{LEASES}/x"), Some(&drop_all(1_000)));
    assert_eq!(cluster.send(anonymous).unwrap().status, 401);
}

#[test]
fn invalid_lease_names_its_key_and_valid_lease_can_be_healed() {
    let cluster = TestCluster::up_with(1, &[ALLOW_DRILLS]);
    let bad = [
        (json!({ "fault": { "kind": "disk.full" }, "ttl_ms": 1 }), "ttl_ms"),
        (
            json!({ "fault": { "kind": "disk.fuller" }, "ttl_ms": 1_000 }),
            "fault.kind",
        ),
        (
            json!({ "fault": { "kind": "disk.sync_lies" }, "ttl_ms": 1_000 }),
            "fault.kind",
        ),
        (
            json!({ "fault": { "kind": "link.cut", "peer": 1 }, "ttl_ms": 1_000 }),
            "fault.peer",
        ),
    ];
    for (body, key) in bad {
        let (status, problem) = install(&cluster, 1, "x", body);
        assert_eq!((status, problem["key"].as_str()), (400, Some(key)), "{problem}");
    }
    assert_eq!(install(&cluster, 1, "no%20name", drop_all(1_000)).1["key"], "id");

    let full = json!({ "fault": { "kind": "disk.full" }, "ttl_ms": 600_000 });
    let (status, lease) = install(&cluster, 1, "full", full);
    assert_eq!(
        (status, &lease["kind"], &lease["node"]),
        (200, &json!("disk.full"), &json!(1))
    );
    eventually("a write is rejected", TIMEOUT, || {
        match send_request(&cluster, 1, Method::PUT, "/api/v1/devices/lamp", Some(json!({}))).0 {
            429 => Ok(()),
            other => Err(format!("status {other}")),
        }
    });
    cluster.delete_lease(1, "full");
    eventually("a write is accepted", TIMEOUT, || {
        match send_request(&cluster, 1, Method::PUT, "/api/v1/devices/lamp", Some(json!({}))).0 {
            200 | 201 => Ok(()),
            other => Err(format!("status {other}")),
        }
    });
    let (_, leases) = send_request(&cluster, 1, Method::GET, LEASES, None);
    let past = &leases["past"][0];
    assert_eq!((&leases["leases"], &past["reason"]), (&json!([]), &json!("healed")));
    assert!(past["hits"].as_u64() > Some(0), "{leases}");
    assert!(cluster.log_contains(1, "fault lease installed") && cluster.log_contains(1, "fault lease ended"));
    assert!(cluster.counter(1, "holdfast_chaos_hits_total") > 0.0);
}

/// All of a leader's traffic is dropped: the other nodes take over, no acknowledged write is lost, and the lease
/// expires automatically.
#[test]
fn partitioned_leader_is_replaced_and_rejoins() {
    let cluster = TestCluster::up_with(3, &[ALLOW_DRILLS]);
    let work = Workload::start(&cluster, Load::paced("leases"));
    work.wait_for_acks(500);
    let victim = cluster.busiest_leader();
    let other = cluster.ids().into_iter().find(|id| *id != victim).unwrap();
    let (status, lease) = install(&cluster, victim, "hole", drop_all(15_000));
    assert_eq!(status, 200, "{lease}");
    eventually("the other nodes lead every shard", TIMEOUT, || {
        let status = cluster.status_of(other)?;
        let led: Vec<_> = status.shards.iter().map(|shard| shard.leader).collect();
        if led.iter().all(|leader| leader.is_some_and(|leader| leader != victim)) {
            Ok(())
        } else {
            Err(format!("{led:?}"))
        }
    });
    work.wait_for_acks(500);
    let past = eventually("the lease expires", TIMEOUT, || {
        let (_, leases) = send_request(&cluster, victim, Method::GET, LEASES, None);
        if leases["leases"].as_array().is_some_and(Vec::is_empty) {
            Ok(leases["past"][0].clone())
        } else {
            Err(leases.to_string())
        }
    });
    assert_eq!(past["reason"], "expired");
    assert!(past["hits"].as_u64() > Some(0), "{past}");
    work.wait_for_acks_on_all_shards();
    cluster.assert_digests_agree(TIMEOUT);
    work.finish_and_verify(&cluster);
}

/// Registers a device whose shard is led by a node other than `here`; returns its id and that leader.
fn device_led_elsewhere(cluster: &TestCluster, here: u64) -> (String, u64) {
    let status = cluster.status().expect("a node should respond");
    let found = (0..200).find_map(|n| {
        let id = format!("far-{n}");
        let device = cluster.api(here).register(&id);
        let shard = device["shard"].as_u64()?;
        let led = status.shards.iter().find(|s| u64::from(s.id) == shard)?.leader?;
        (led != here).then_some((id, led))
    });
    found.expect("some shard should be led by another node")
}

/// Regression test from the flapping-link drill: a desired change that was acknowledged while the leader could not
/// reach the device's gateway never reached the device.
#[test]
fn lost_desired_notification_is_detected() {
    let cluster = TestCluster::up_with(3, &[ALLOW_DRILLS]);
    let here = 1;
    let (id, leader) = device_led_elsewhere(&cluster, here);
    let mut device = RawMqttClient::connected(cluster.node(here).mqtt, 5, &id);
    device.send(&subscribe(5, 1, format!("devices/{id}/twin/desired"), 1));
    assert_eq!(device.next_packet().expect("a SUBACK").0, 0x90);

    let cut = json!({ "fault": { "kind": "link.cut", "peer": here }, "ttl_ms": 60_000 });
    assert_eq!(install(&cluster, leader, "cut", cut).0, 200);
    let patch = json!({ "desired": { "lit": true } });
    eventually("the change is acknowledged", TIMEOUT, || {
        let path = format!("/api/v1/devices/{id}/twin");
        match send_request(&cluster, leader, Method::PATCH, &path, Some(patch.clone())).0 {
            200 => Ok(()),
            other => Err(format!("status {other}")),
        }
    });
    cluster.delete_lease(leader, "cut");

    // The device receives the change, or is disconnected so that it reconnects and reads the twin.
    eventually("the device learns of the change", TIMEOUT, || {
        match device.poll_packet() {
            None | Some(Some((0xe0, _))) => Ok(()),
            Some(Some((first, _))) if first & 0xf0 == 0x30 => Ok(()),
            Some(other) => Err(format!("{other:?}")),
        }
    });
}

/// A device's gateway is partitioned until the shard leader marks the device disconnected.
/// The leader does not change, and a receive-only client sends nothing that would reveal the stale session.
#[test]
fn device_marked_disconnected_recovers_after_partition() {
    let cluster = TestCluster::up_with(3, &[ALLOW_DRILLS, ("HOLDFAST_LIMITS_GATEWAY_GRACE", "1s")]);
    cluster.wait_for_preferred_leaders();
    let here = 1;
    let (id, leader) = device_led_elsewhere(&cluster, here);
    let path = format!("/api/v1/devices/{id}");
    let mut device = RawMqttClient::open(cluster.node(here).mqtt);
    let mut hello = connect(4, &id, 60);
    // Clear the clean-session flag, so that the session persists.
    hello[9] = 0;
    device.send(&hello);
    assert_eq!(device.next_packet().expect("a CONNACK"), (0x20, vec![0, 0]));
    device.send(&subscribe(4, 1, format!("devices/{id}/messages/+"), 1));
    assert_eq!(device.next_packet().expect("a SUBACK").0, 0x90);

    let silence = json!({ "fault": { "kind": "link.drop", "peer": "*" }, "ttl_ms": 120_000 });
    assert_eq!(install(&cluster, here, "silence", silence).0, 200);
    eventually("the device is marked disconnected", TIMEOUT, || {
        let (_, found) = send_request(&cluster, leader, Method::GET, &path, None);
        if found["connection"]["state"] == "disconnected" {
            Ok(())
        } else {
            Err(found.to_string())
        }
    });
    cluster.delete_lease(here, "silence");

    let message = Some(json!({ "payload": "x" }));
    let (status, queued) = send_request(&cluster, leader, Method::POST, &format!("{path}/messages"), message);
    assert_eq!(status, 201, "{queued}");
    // The device receives the message, or is disconnected so that it reconnects for it.
    eventually("the device receives the message or is disconnected", TIMEOUT, || {
        device.send(&[0xc0, 0]);
        match device.poll_packet() {
            None => Ok(()),
            Some(Some((first, _))) if first & 0xf0 == 0x30 => Ok(()),
            Some(other) => Err(format!("{other:?}")),
        }
    });
    let (_, found) = send_request(&cluster, leader, Method::GET, &path, None);
    let shard = usize::try_from(found["shard"].as_u64().unwrap()).unwrap();
    assert_eq!(
        cluster.leaders()[shard],
        leader,
        "the leader changed, so the stale session was not tested"
    );
}
