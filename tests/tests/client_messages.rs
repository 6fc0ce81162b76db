#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! End-to-end tests of cloud-to-device messages: queued over HTTP on one node, delivered over MQTT by another, settled
//! by PUBACK, and never dropped without feedback.

use std::sync::Arc;

use holdfast_tests::clients::dev::{expect_exit, holdfast, holdfast_ok, DevCluster};
use holdfast_tests::clients::http::{TestHttpClient, TestHttpResponse};
use holdfast_tests::clients::inbox::{InboxConnectOptions, InboxDevice, ReceivedMessage};
use holdfast_tests::clients::wait_until;
use serde_json::{json, Value};

/// One test's device, with HTTP and MQTT helpers.
struct Inbox {
    cluster: Arc<DevCluster>,
    http: TestHttpClient,
    id: String,
}

impl Inbox {
    fn new(id: &str) -> Self {
        let cluster = DevCluster::shared(3);
        let http = cluster.http(1);
        http.register(id);
        Self {
            cluster,
            http,
            id: id.to_owned(),
        }
    }

    fn path(&self, rest: &str) -> String {
        format!("/api/v1/devices/{}/messages{rest}", self.id)
    }

    fn post(&self, body: Value) -> TestHttpResponse {
        self.http.post(&self.path(""), body.to_string())
    }

    /// Queues one message per id, with the id as payload.
    fn queue(&self, ids: &[&str]) {
        for id in ids {
            self.post(json!({"payload": id, "message_id": id})).expect(201);
        }
    }

    fn items(&self, list: &str) -> Vec<Value> {
        let page = self.http.get_json(&self.path(list));
        page["items"].as_array().unwrap().clone()
    }

    fn connect(&self, node: usize, login: InboxConnectOptions) -> InboxDevice {
        InboxDevice::open(self.cluster.node(node).mqtt, &self.id, login)
    }

    fn subscribed(&self, node: usize, login: InboxConnectOptions) -> InboxDevice {
        InboxDevice::subscribed(self.cluster.node(node).mqtt, &self.id, login)
    }

    /// Waits until the device's feedback equals `expected`, formatted as `id outcome deliveries`.
    fn wait_for_feedback(&self, expected: &[&str]) {
        wait_until(&format!("feedback {expected:?}"), || {
            let actual: Vec<String> = self.items("/feedback").iter().map(feedback).collect();
            actual == expected
        });
    }
}

fn feedback(item: &Value) -> String {
    let text = |name: &str| item[name].as_str().unwrap_or("?").to_owned();
    format!("{} {} {}", text("message_id"), text("outcome"), item["delivery_count"])
}

fn ids(items: &[Value]) -> Vec<&str> {
    items.iter().map(|item| item["id"].as_str().unwrap()).collect()
}

fn take(mailbox: &mut InboxDevice, count: usize) -> Vec<ReceivedMessage> {
    (0..count)
        .map(|_| {
            mailbox
                .take()
                .expect("the connection closed before the message arrived")
        })
        .collect()
}

fn names(deliveries: &[ReceivedMessage]) -> Vec<&str> {
    deliveries.iter().map(|delivery| delivery.message_id.as_str()).collect()
}

#[test]
fn queued_messages_are_delivered_in_order() {
    let inbox = Inbox::new("waits");
    let stored = inbox.post(json!({
        "payload": {"open": true}, "message_id": "first", "ttl_secs": 600,
        "properties": {"urgent": "yes"}, "content_type": "application/vnd.door+json",
    }));
    let stored = stored.expect(201);
    assert_eq!(stored.header("location"), inbox.path("/first"));
    let receipt = stored.header("x-holdfast-receipt");
    assert!(!receipt.is_empty());
    let state = inbox.http.get_json(&format!("/api/v1/receipts/{receipt}"));
    assert_eq!(state["state"], "committed");
    let body = stored.json();
    assert!(body["expires_at"].as_str() > body["enqueued_at"].as_str());
    inbox.queue(&["second", "third"]);
    let waiting = inbox.items("");
    assert_eq!(ids(&waiting), ["first", "second", "third"]);
    assert_eq!(waiting[0]["state"], "queued");
    assert_eq!(waiting[0]["delivery_count"], 0);
    assert_eq!(waiting[0]["payload"], json!({"open": true}));
    assert_eq!(waiting[0]["properties"], json!({"urgent": "yes"}));

    // The queue belongs to the device, so a clean session also receives it after subscribing.
    let mut mailbox = inbox.connect(
        2,
        InboxConnectOptions {
            clean: true,
            ..InboxConnectOptions::RESUMED
        },
    );
    assert!(mailbox.is_quiet());
    mailbox.subscribe("devices/waits/#", 1);
    let received = take(&mut mailbox, 3);
    assert_eq!(names(&received), ["first", "second", "third"]);
    assert!(received.iter().all(|delivery| !delivery.dup));
    assert_eq!(received[0].payload, br#"{"open":true}"#);
    for property in ["application/vnd.door+json", "urgent", "yes"] {
        let text = String::from_utf8_lossy(&received[0].properties).into_owned();
        assert!(text.contains(property), "{property} is missing in {text:?}");
    }
    // Message Expiry Interval: at most the requested TTL.
    let at = received[0]
        .properties
        .iter()
        .position(|byte| *byte == 0x02)
        .expect("an expiry");
    let secs = u32::from_be_bytes(received[0].properties[at + 1..at + 5].try_into().unwrap());
    assert!((1..=600).contains(&secs), "{secs}");
    assert_eq!(inbox.items("")[1]["state"], "delivering");

    for delivery in &received {
        mailbox.acknowledge(delivery);
    }
    inbox.wait_for_feedback(&["first completed 1", "second completed 1", "third completed 1"]);
    assert!(inbox.items("").is_empty());
    // A connected device receives new messages immediately.
    inbox.queue(&["live"]);
    let live = take(&mut mailbox, 1);
    assert_eq!(names(&live), ["live"]);
    mailbox.acknowledge(&live[0]);
    wait_until("the message is settled", || inbox.items("").is_empty());
    inbox.http.get(&inbox.path("/live")).problem(404);
}

/// Within an MQTT session, an unacknowledged message is redelivered with DUP and the same packet id. A new session
/// receives it as a first delivery.
#[test]
fn unacknowledged_messages_are_redelivered_on_another_node() {
    let inbox = Inbox::new("again");
    let mut mailbox = inbox.subscribed(1, InboxConnectOptions::RESUMED);
    inbox.queue(&["a", "b"]);
    let first = take(&mut mailbox, 2);
    mailbox.acknowledge(&first[0]);
    inbox.wait_for_feedback(&["a completed 1"]);

    let mut resumed = inbox.connect(2, InboxConnectOptions::RESUMED);
    assert!(resumed.session_present);
    let again = take(&mut resumed, 1);
    assert_eq!((again[0].dup, again[0].packet_id), (true, first[1].packet_id));
    assert_eq!(names(&again), ["b"]);
    // Disconnect again without acknowledging, then start a clean session.
    resumed.disconnect();
    let mut clean_session = inbox.subscribed(3, InboxConnectOptions::CLEAN);
    let fresh = take(&mut clean_session, 1);
    assert_eq!((names(&fresh), fresh[0].dup), (vec!["b"], false));
    clean_session.acknowledge(&fresh[0]);
    // The acknowledgement counts even if the device disconnects right after it.
    clean_session.disconnect();
    inbox.wait_for_feedback(&["a completed 1", "b completed 3"]);
}

#[test]
fn an_expired_message_is_a_dead_letter_and_can_be_replayed() {
    let inbox = Inbox::new("expires");
    inbox
        .post(json!({"payload": 1, "message_id": "short", "ttl_secs": 1}))
        .expect(201);
    inbox.queue(&["long"]);
    inbox.wait_for_feedback(&["short expired 0"]);
    let dead = inbox.items("/dead");
    assert_eq!(ids(&dead), ["short"]);
    assert_eq!(
        (&dead[0]["reason"], &dead[0]["state"]),
        (&json!("expired"), &json!("dead"))
    );
    assert_eq!(dead[0]["payload"], 1);
    inbox.http.post(&inbox.path("/dead/nonsense/replay"), "").problem(404);
    let replay = inbox.path("/dead/short/replay");
    let replayed = inbox.http.post(&replay, r#"{"ttl_secs":500}"#).expect(201);
    assert!(!replayed.header("x-holdfast-receipt").is_empty());
    // Replay is idempotent.
    inbox.http.post(&replay, "").expect(200);
    assert_eq!(ids(&inbox.items("")), ["long", "short"]);
    assert!(inbox.items("/dead").is_empty());
    let mut mailbox = inbox.subscribed(3, InboxConnectOptions::CLEAN);
    let received = take(&mut mailbox, 2);
    assert_eq!(names(&received), ["long", "short"]);
    received.iter().for_each(|delivery| mailbox.acknowledge(delivery));
    inbox.wait_for_feedback(&["short expired 0", "long completed 1", "short completed 1"]);
}

#[test]
fn full_queue_rejects_until_purged() {
    let inbox = Inbox::new("full");
    for number in 0..50 {
        inbox
            .post(json!({"payload": number, "message_id": format!("m{number}")}))
            .expect(201);
    }
    let refused = inbox.post(json!({"payload": 50}));
    let problem = refused.problem(429);
    assert_eq!(problem["type"], "urn:holdfast:problem:message-queue-full");
    assert!(!refused.header("retry-after").is_empty());
    // Pagination.
    let page = inbox.http.get_json(&inbox.path("?limit=20"));
    assert_eq!(page["items"].as_array().unwrap().len(), 20);
    let rest = inbox.items(&format!("?limit=100&cursor={}", page["next"]));
    assert_eq!((rest.len(), ids(&rest)[0]), (30, "m20"));

    let one = inbox.http.delete(&inbox.path("/m7")).expect(200).json();
    assert_eq!(one, json!({"purged": 1}));
    inbox.http.delete(&inbox.path("/m7")).problem(404);
    inbox.post(json!({"payload": "fits"})).expect(201);
    let all = inbox.http.delete(&inbox.path("")).expect(200).json();
    assert_eq!(all, json!({"purged": 50}));
    assert!(inbox.items("").is_empty());
    // Of 51 dead letters only 50 are retained; the oldest was evicted.
    let dead = inbox.items("/dead");
    assert_eq!(dead.len(), 50);
    assert!(dead
        .iter()
        .all(|dead_letter| dead_letter["reason"] == "purged" && dead_letter["id"] != "m7"));
    let dropped = inbox.http.delete(&inbox.path("/dead")).expect(200).json();
    assert_eq!(dropped, json!({"dropped": 50}));
    assert!(inbox.items("/dead").is_empty());
    assert_eq!(inbox.items("/feedback?after_seq=50").len(), 1);
}

/// A device that never acknowledges gets at most its window, and each message is dead-lettered after ten deliveries.
#[test]
fn unacknowledged_deliveries_are_limited() {
    let inbox = Inbox::new("mute");
    inbox.queue(&["a", "b", "c"]);
    let login = InboxConnectOptions {
        receive_maximum: 2,
        ..InboxConnectOptions::RESUMED
    };
    for round in 1..=10 {
        let mut mailbox = if round == 1 {
            inbox.subscribed(1, login)
        } else {
            inbox.connect(1 + round % 3, login)
        };
        assert_eq!(names(&take(&mut mailbox, 2)), ["a", "b"]);
        assert!(mailbox.is_quiet(), "the window of two is full");
        mailbox.disconnect();
    }
    let mut mailbox = inbox.connect(2, login);
    let received = take(&mut mailbox, 1);
    assert_eq!(names(&received), ["c"]);
    mailbox.acknowledge(&received[0]);
    inbox.wait_for_feedback(&["a max-deliveries 10", "b max-deliveries 10", "c completed 1"]);
    assert_eq!(ids(&inbox.items("/dead")), ["a", "b"]);
}

#[test]
fn a_rejected_message_is_a_dead_letter() {
    let inbox = Inbox::new("rejects");
    let mut mailbox = inbox.subscribed(1, InboxConnectOptions::RESUMED);
    inbox.queue(&["bad", "good"]);
    let received = take(&mut mailbox, 2);
    mailbox.reject(&received[0], 0x99);
    inbox.wait_for_feedback(&["bad rejected 1"]);
    mailbox.acknowledge(&received[1]);
    inbox.wait_for_feedback(&["bad rejected 1", "good completed 1"]);
    assert_eq!(inbox.items("/dead")[0]["reason"], "rejected");
}

#[test]
fn a_message_sent_twice_is_queued_once() {
    let inbox = Inbox::new("twice");
    let body = json!({"payload": 1, "message_id": "x"});
    inbox.post(body.clone()).expect(201);
    let again = inbox.post(body).expect(200).json();
    assert_eq!(again["repeated"], true);
    let other = inbox.post(json!({"payload": 2, "message_id": "x"}));
    assert_eq!(other.problem(409)["type"], "urn:holdfast:problem:message-id-taken");
    for status in [201, 200] {
        let sent = inbox.http.send(
            "POST",
            &inbox.path(""),
            &[("Idempotency-Key", "retry/1")],
            r#"{"payload":3}"#,
        );
        sent.expect(status);
    }
    assert_eq!(inbox.items("").len(), 2);
    // The id is still deduplicated after the message is settled.
    let mut mailbox = inbox.subscribed(2, InboxConnectOptions::CLEAN);
    for delivery in take(&mut mailbox, 2) {
        mailbox.acknowledge(&delivery);
    }
    wait_until("both are settled", || inbox.items("").is_empty());
    let late = inbox.post(json!({"payload": 1, "message_id": "x"})).expect(200).json();
    assert_eq!((&late["state"], &late["repeated"]), (&json!("ended"), &json!(true)));
}

/// QoS 0 has no acknowledgement, so sending settles the message.
#[test]
fn a_subscription_at_qos_0_settles_by_sending() {
    let inbox = Inbox::new("qos0");
    inbox.queue(&["a"]);
    let mut mailbox = inbox.connect(2, InboxConnectOptions::CLEAN);
    mailbox.subscribe("devices/qos0/messages/a", 0);
    let received = take(&mut mailbox, 1);
    assert_eq!((names(&received), received[0].packet_id), (vec!["a"], 0));
    inbox.wait_for_feedback(&["a completed 1"]);
    // A message that matches no subscription stays queued.
    inbox.queue(&["b"]);
    assert!(mailbox.is_quiet());
    assert_eq!(inbox.items("")[0]["delivery_count"], 0);
    mailbox.subscribe("devices/qos0/messages/+", 1);
    assert_eq!(names(&take(&mut mailbox, 1)), ["b"]);
}

#[test]
fn bad_messages_are_refused_with_a_reason() {
    let inbox = Inbox::new("badly");
    let long = "x".repeat(129);
    let rows = [
        (json!({}), 400, "invalid-body"),
        (json!({"payload": 1, "payload_base64": ""}), 400, "invalid-body"),
        (json!({"payload_base64": "?"}), 400, "invalid-body"),
        (json!({"payload": 1, "when": "now"}), 400, "unknown-field"),
        (json!({"payload": 1, "ttl_secs": 0}), 400, "message-invalid"),
        (json!({"payload": 1, "ttl_secs": 172_801}), 400, "message-invalid"),
        (json!({"payload": 1, "message_id": "a/b"}), 400, "message-invalid"),
        (json!({"payload": 1, "message_id": long}), 400, "message-invalid"),
        (json!({"payload": 1, "message_id": "dead"}), 400, "message-invalid"),
        (json!({"payload": "x".repeat(65_536)}), 413, "too-large"),
        (json!({"payload": 1, "properties": {"a": 1}}), 400, "invalid-body"),
        (json!([1]), 400, "invalid-body"),
    ];
    for (body, status, name) in rows {
        let problem = inbox.post(body.clone()).problem(status);
        assert_eq!(problem["type"], format!("urn:holdfast:problem:{name}"), "{body}");
    }
    assert!(inbox.items("").is_empty());
    let unknown_path = "/api/v1/devices/nobody/messages";
    for (method, path) in [
        ("GET", unknown_path.to_owned()),
        ("DELETE", unknown_path.to_owned()),
        ("GET", format!("{unknown_path}/feedback")),
    ] {
        inbox.http.send(method, &path, &[], "").problem(404);
    }
    inbox.http.post(unknown_path, r#"{"payload":1}"#).problem(404);
    inbox
        .http
        .patch("/api/v1/devices/badly", r#"{"status":"disabled"}"#)
        .expect(200);
    inbox.post(json!({"payload": 1})).problem(409);
}

#[test]
fn cli_sends_and_manages_messages() {
    let inbox = Inbox::new("cli");
    let dir = inbox.cluster.path().to_str().unwrap().to_owned();
    let run = |args: &[&str]| {
        let all: Vec<&str> = [&["device"], args, &["--dir", &dir]].concat();
        holdfast_ok(&all)
    };
    run(&[
        "send",
        "cli",
        "--payload",
        r#"{"blink": 3}"#,
        "--message-id",
        "one",
        "--ttl",
        "10m",
        "--property",
        "a=b",
    ]);
    run(&["send", "cli", "--payload", "plain words", "--message-id", "two"]);
    assert_eq!(inbox.items("")[0]["payload"], json!({"blink": 3}));
    let listed = run(&["messages", "cli"]);
    assert!(listed.contains("one") && listed.contains("queued"), "{listed}");
    assert!(run(&["messages", "cli", "purge", "one"]).contains("1 purged"));
    assert!(run(&["messages", "cli", "dead"]).contains("purged"));
    run(&["messages", "cli", "replay", "--all"]);
    assert_eq!(ids(&inbox.items("")), ["two", "one"]);
    assert!(run(&["messages", "cli", "feedback", "--output", "json"]).contains("purged"));
    expect_exit(&holdfast(&["device", "messages", "cli", "purge", "--dir", &dir]), 64);
}
