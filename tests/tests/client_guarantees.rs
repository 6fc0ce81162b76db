#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests guarantees G3 (stored once), G4 (linearizable) and G5 (one owner) over real sockets on three nodes.

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::raw::{publish, publish_with, RawMqttClient};
use holdfast_tests::clients::wait_until;
use serde_json::{json, Value};

fn bodies(cluster: &DevCluster, node: usize, device: &str) -> Vec<Value> {
    cluster
        .http(node)
        .telemetry(device)
        .iter()
        .map(|row| row["body"].clone())
        .collect()
}

/// G3: a repeated message id is acknowledged but stored only once, on every node and over HTTP.
#[test]
fn retry_with_the_same_message_id_is_stored_once() {
    let cluster = DevCluster::shared(3);
    let topic = "devices/retry/telemetry";
    for node in [1, 2, 3, 1, 2] {
        let mut raw = RawMqttClient::connected(cluster.node(node).mqtt, 5, "retry");
        raw.send(&publish_with(topic, 1, &[("message-id", "m-1")], b"\"one\""));
        assert_eq!(raw.puback(1), 0);
        raw.send(&publish_with(topic, 2, &[("$.mid", "m-2")], b"\"two\""));
        assert_eq!(raw.puback(2), 0);
    }
    let http = cluster.http(3);
    let again = http
        .send(
            "POST",
            "/api/v1/devices/retry/telemetry",
            &[("Idempotency-Key", "m-1")],
            "\"one\"",
        )
        .expect(200);
    assert_eq!(again.json()["repeated"], true);
    assert_eq!(bodies(&cluster, 2, "retry"), [json!("one"), json!("two")]);
}

#[test]
fn a_message_id_that_is_reused_for_other_content_is_counted() {
    let cluster = DevCluster::up(1);
    let http = cluster.http(1);
    let mut raw = RawMqttClient::connected(cluster.node(1).mqtt, 5, "reuse");
    for (body, expected) in [(b"1", 0.0), (b"1", 0.0), (b"2", 1.0)] {
        raw.send(&publish_with(
            "devices/reuse/telemetry",
            1,
            &[("message-id", "a")],
            body,
        ));
        assert_eq!(raw.puback(1), 0);
        assert_eq!(http.metric("holdfast_message_ids_reused_total"), expected);
    }
    let batch = [("a", 1), ("a", 3), ("b", 4), ("b", 4), ("b", 5)];
    let batch = json!(batch.map(|(id, body)| json!({"message_id": id, "body": body})));
    let headers = [("Content-Type", "application/json")];
    http.send(
        "POST",
        "/api/v1/devices/reuse/telemetry/batch",
        &headers,
        batch.to_string(),
    )
    .expect(200);
    assert_eq!(http.metric("holdfast_message_ids_reused_total"), 3.0);
    raw.send(&publish_with(
        "devices/reuse/telemetry/other",
        1,
        &[("message-id", "a")],
        b"1",
    ));
    assert_eq!(raw.puback(1), 0);
    assert_eq!(http.metric("holdfast_message_ids_reused_total"), 4.0);
    assert_eq!(bodies(&cluster, 1, "reuse"), [1, 4]);
}

/// G3: without a message id, DUP resends are deduplicated, even on another node after a kill.
#[test]
fn dup_resend_after_gateway_kill_is_stored_once() {
    let cluster = DevCluster::up(3);
    let topic = "devices/dup/telemetry";
    for version in [4, 5] {
        let before = bodies_or_none(&cluster, 1).len();
        let mut raw = RawMqttClient::connected(cluster.node(3).mqtt, version, "dup");
        for packet_id in 1..=10 {
            raw.send(&publish(
                version,
                topic,
                packet_id,
                false,
                packet_id.to_string().as_bytes(),
            ));
            assert_eq!(raw.puback(packet_id), 0);
        }
        cluster.kill(3);
        wait_until("the device's shard has a leader", || {
            cluster.http(1).get("/api/v1/devices/dup").status == 200
        });
        // As if none of the PUBACKs had arrived.
        let mut raw = RawMqttClient::connected(cluster.node(1).mqtt, version, "dup");
        for packet_id in 1..=10 {
            raw.send(&publish(
                version,
                topic,
                packet_id,
                true,
                packet_id.to_string().as_bytes(),
            ));
            assert_eq!(raw.puback(packet_id), 0);
        }
        assert_eq!(bodies(&cluster, 2, "dup").len(), before + 10, "resends are stored once");
        // A first send with a used packet id and the same payload is another message.
        raw.send(&publish(version, topic, 5, false, b"5"));
        assert_eq!(raw.puback(5), 0);
        // A DUP with a different payload than the one stored under its packet id is also a new message.
        raw.send(&publish(version, topic, 6, true, b"\"other\""));
        assert_eq!(raw.puback(6), 0);
        let rows = bodies(&cluster, 2, "dup");
        assert_eq!(rows[before..].len(), 12);
        assert_eq!(rows[before + 10..], [json!(5), json!("other")]);
        cluster.start(3);
    }
    let rows = cluster.http(3).telemetry("dup");
    let seqs: Vec<_> = rows.iter().map(|row| row["seq"].as_u64().unwrap()).collect();
    assert_eq!(seqs, (1..=24).collect::<Vec<_>>(), "seq is gap-free");
}

fn bodies_or_none(cluster: &DevCluster, node: usize) -> Vec<Value> {
    match cluster.http(node).get("/api/v1/devices/dup").status {
        404 => Vec::new(),
        _ => bodies(cluster, node, "dup"),
    }
}

/// G4: of two concurrent conditional writes on different nodes, exactly one succeeds, and subsequent reads on any node
/// return it.
#[test]
fn one_of_two_conditional_writers_wins() {
    let cluster = DevCluster::shared(3);
    cluster.http(1).put("/api/v1/devices/contended", "{}").expect(201);
    let twin = "/api/v1/devices/contended/twin";
    for round in 0..30 {
        let reader = cluster.http(round % 3 + 1);
        let etag = reader.get(twin).expect(200).header("etag");
        let start = std::sync::Barrier::new(2);
        let write = |node: usize| {
            let http = cluster.http(node);
            let body = json!({"desired": {"writer": node, "round": round}}).to_string();
            start.wait();
            http.send("PATCH", twin, &[("If-Match", &etag)], body)
        };
        let (one, two) = std::thread::scope(|scope| {
            let one = scope.spawn(|| write(1));
            let two = scope.spawn(|| write(2));
            (one.join().unwrap(), two.join().unwrap())
        });
        let winner = match (one.status, two.status) {
            (200, 412) => 1,
            (412, 200) => 2,
            both => panic!("round {round}: {both:?}"),
        };
        for node in [1, 2, 3] {
            let desired = cluster.http(node).get_json(twin)["desired"].clone();
            assert_eq!(desired, json!({"writer": winner, "round": round}));
        }
    }
}

/// G5: a newer connection on any node takes over. The older one is notified, and its later publishes are neither
/// acknowledged nor stored.
#[test]
fn older_connection_is_closed_and_its_later_publish_refused() {
    let cluster = DevCluster::shared(3);
    let topic = "devices/moved/telemetry";
    let mut older = RawMqttClient::connected(cluster.node(1).mqtt, 5, "moved");
    older.send(&publish(5, topic, 1, false, b"1"));
    assert_eq!(older.puback(1), 0);
    for node in [2, 3, 1, 1] {
        let mut newer = RawMqttClient::connected(cluster.node(node).mqtt, 5, "moved");
        // The server may not have noticed yet; the session's generation decides.
        older.send(&publish(5, topic, 2, false, b"\"stale\""));
        assert_eq!(older.disconnect_reason(), 0x8e, "session taken over");
        newer.send(&publish(5, topic, 3, false, b"\"fresh\""));
        assert_eq!(newer.puback(3), 0);
        let shown = cluster.http(2).get("/api/v1/devices/moved").json();
        assert_eq!(shown["connection"]["node"], node);
        older = newer;
    }
    let rows = bodies(&cluster, 3, "moved");
    assert_eq!(
        rows,
        [json!(1), json!("fresh"), json!("fresh"), json!("fresh"), json!("fresh")]
    );
    cluster.assert_no_panic();
}

/// Disabling a connected device closes its session with a reason code and rejects reconnects.
#[test]
fn disabled_device_is_disconnected() {
    let cluster = DevCluster::shared(3);
    let mut raw = RawMqttClient::connected(cluster.node(1).mqtt, 5, "sent-away");
    cluster
        .http(2)
        .patch("/api/v1/devices/sent-away", r#"{"status":"disabled"}"#)
        .expect(200);
    raw.send(&publish(5, "devices/sent-away/telemetry", 1, false, b"1"));
    assert_eq!(raw.disconnect_reason(), 0x87);
    for node in [1, 2, 3] {
        let mut raw = RawMqttClient::open(cluster.node(node).mqtt);
        raw.send(&holdfast_tests::clients::raw::connect(5, "sent-away", 60));
        assert_eq!(raw.next_packet().unwrap().1[1], 0x87);
    }
    assert!(bodies(&cluster, 3, "sent-away").is_empty());
}
