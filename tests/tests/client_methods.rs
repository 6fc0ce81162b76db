#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! End-to-end tests of method calls: delivered at most once, from any node to a device on any node.

use std::sync::Arc;
use std::thread::JoinHandle;

use holdfast_tests::clients::dev::{exit_and_output, holdfast, DevCluster};
use holdfast_tests::clients::http::TestHttpResponse;
use holdfast_tests::clients::raw::{packet, publish, subscribe, text, RawMqttClient};
use holdfast_tests::clients::{eventually, wait_until};
use serde_json::{json, Value};

/// A connected device that handles method calls.
struct MethodDevice {
    raw: RawMqttClient,
    version: u8,
    id: String,
}

/// A call as received by the device.
#[derive(Debug)]
struct ReceivedCall {
    name: String,
    rid: String,
    payload: Value,
    /// Response topic and correlation data, in MQTT 5.
    reply_to: Option<(String, Vec<u8>)>,
}

impl MethodDevice {
    fn connect(cluster: &DevCluster, node: usize, version: u8, id: &str) -> Self {
        let raw = RawMqttClient::connected(cluster.node(node).mqtt, version, id);
        Self {
            raw,
            version,
            id: id.to_owned(),
        }
    }

    fn subscribed(cluster: &DevCluster, node: usize, version: u8, id: &str) -> Self {
        let mut device = Self::connect(cluster, node, version, id);
        let filter = format!("devices/{id}/methods/#");
        device.raw.send(&subscribe(version, 9, filter, 0));
        let (first, body) = device.raw.next_packet().expect("a SUBACK");
        assert_eq!((first, body.last()), (0x90, Some(&0)), "{body:?}");
        device
    }

    fn call(&mut self) -> ReceivedCall {
        let (first, body) = self.raw.next_packet().expect("a call");
        assert_eq!(first, 0x30, "a PUBLISH with QoS 0: {body:?}");
        let length = usize::from(u16::from_be_bytes([body[0], body[1]]));
        let topic = String::from_utf8(body[2..2 + length].to_vec()).unwrap();
        let mut rest = &body[2 + length..];
        let mut reply_to = None;
        if self.version == 5 {
            let length = usize::from(rest[0]);
            assert!(length < 128, "short properties");
            let properties = &rest[1..=length];
            reply_to = Some((
                String::from_utf8(property(properties, 0x08)).unwrap(),
                property(properties, 0x09),
            ));
            rest = &rest[1 + length..];
        }
        let parts: Vec<&str> = topic.split('/').collect();
        assert_eq!(
            (parts[0], parts[1], parts[2], parts.len()),
            ("devices", &*self.id, "methods", 5),
            "{topic}"
        );
        ReceivedCall {
            name: parts[3].to_owned(),
            rid: parts[4].to_owned(),
            payload: serde_json::from_slice(rest).unwrap(),
            reply_to,
        }
    }

    /// Responds with QoS 1 and waits for the PUBACK, so the node has processed the response.
    fn respond(&mut self, rid: &str, body: &str) {
        let topic = format!("devices/{}/methods/res/{rid}", self.id);
        self.raw.send(&publish(self.version, topic, 3, false, body.as_bytes()));
        assert_eq!(self.raw.puback(3), 0);
    }

    /// Responds with MQTT 5 correlation data at QoS 0.
    fn respond_correlated(&mut self, topic: &str, correlation: &[u8], body: &str) {
        let properties = [&[0x09][..], &text(correlation)].concat();
        let mut bytes = text(topic);
        bytes.push(u8::try_from(properties.len()).unwrap());
        bytes.extend(properties);
        bytes.extend_from_slice(body.as_bytes());
        self.raw.send(&packet(0x30, &bytes));
    }
}

/// Extracts a string or binary property. All properties of the publish must be of those types.
fn property(mut properties: &[u8], property_id: u8) -> Vec<u8> {
    while let [id, high, low, rest @ ..] = properties {
        let length = usize::from(u16::from_be_bytes([*high, *low]));
        if *id == property_id {
            return rest[..length].to_vec();
        }
        properties = &rest[length..];
    }
    panic!("no property {property_id:#x}");
}

fn invoke(cluster: &DevCluster, node: usize, device: &str, name: &str, body: &Value) -> TestHttpResponse {
    let path = format!("/api/v1/devices/{device}/methods/{name}");
    cluster.http(node).post(&path, body.to_string())
}

/// Invokes the method on a separate thread, so that the test can respond as the device.
fn spawn_call(cluster: &Arc<DevCluster>, node: usize, device: &str, body: Value) -> JoinHandle<TestHttpResponse> {
    let (cluster, device) = (cluster.clone(), device.to_owned());
    std::thread::spawn(move || invoke(&cluster, node, &device, "blink", &body))
}

fn ignored_responses(cluster: &DevCluster, node: usize) -> f64 {
    cluster.http(node).metric("holdfast_mqtt_method_answers_ignored_total")
}

/// Returns the last segment of the problem type.
fn problem(response: &TestHttpResponse, status: u16) -> String {
    let problem = response.problem(status);
    problem["type"].as_str().unwrap().rsplit(':').next().unwrap().to_owned()
}

#[test]
fn calls_work_between_any_nodes() {
    let cluster = DevCluster::shared(3);
    for (at, version) in [(1, 4), (2, 5), (3, 4)] {
        let id = format!("any-{at}");
        let mut device = MethodDevice::subscribed(&cluster, at, version, &id);
        for from in 1..=3 {
            let request = json!({ "payload": { "from": from, "f": 1.5 }, "timeout_ms": 20_000 });
            let caller = spawn_call(&cluster, from, &id, request);
            let call = device.call();
            assert_eq!(
                (call.name.as_str(), &call.payload),
                ("blink", &json!({ "from": from, "f": 1.5 }))
            );
            device.respond(&call.rid, &format!(r#"{{"status":201,"payload":["done",{from}]}}"#));
            let response = caller.join().unwrap().expect(200).json();
            assert_eq!(response, json!({ "status": 201, "payload": ["done", from] }));
        }
    }
}

/// MQTT 5: a response is matched by its correlation data, with or without the given response topic.
#[test]
fn correlation_data_matches_response_to_call() {
    let cluster = DevCluster::shared(3);
    let mut device = MethodDevice::subscribed(&cluster, 1, 5, "correlated");
    for own_topic in [true, false] {
        let caller = spawn_call(&cluster, 2, "correlated", json!({}));
        let call = device.call();
        assert_eq!(call.payload, Value::Null);
        let (topic, correlation) = call.reply_to.unwrap();
        assert_eq!(topic, format!("devices/correlated/methods/res/{}", call.rid));
        let before = ignored_responses(&cluster, 1);
        device.respond_correlated(&topic, b"another", r#"{"status":500}"#);
        wait_until("the unmatched response is counted", || {
            ignored_responses(&cluster, 1) > before
        });
        let to = if own_topic {
            topic.as_str()
        } else {
            "devices/correlated/methods/res/mine"
        };
        device.respond_correlated(to, &correlation, r#"{"status":200,"payload":7}"#);
        assert_eq!(
            caller.join().unwrap().expect(200).json(),
            json!({ "status": 200, "payload": 7 })
        );
    }
}

/// Each reason for not sending a call has its own error, and none is "unknown".
#[test]
fn undeliverable_calls_fail_before_sending() {
    let cluster = DevCluster::shared(3);
    let http = cluster.http(1);
    assert_eq!(
        problem(&invoke(&cluster, 1, "nobody", "blink", &json!({})), 404),
        "device-not-found"
    );
    http.put("/api/v1/devices/away", "{}").expect(201);
    assert_eq!(
        problem(&invoke(&cluster, 2, "away", "blink", &json!({})), 404),
        "not-connected"
    );
    let mut unsubscribed = MethodDevice::connect(&cluster, 1, 4, "away");
    for from in [1, 3] {
        let response = invoke(&cluster, from, "away", "blink", &json!({}));
        assert_eq!(problem(&response, 404), "not-subscribed");
    }
    unsubscribed
        .raw
        .send(&subscribe(4, 1, "devices/away/methods/reboot/+", 0));
    unsubscribed.raw.next_packet().expect("a SUBACK");
    assert_eq!(
        problem(&invoke(&cluster, 2, "away", "blink", &json!({})), 404),
        "not-subscribed"
    );
    http.send(
        "PATCH",
        "/api/v1/devices/away",
        &[("content-type", "application/merge-patch+json")],
        r#"{"status":"disabled"}"#,
    )
    .expect(200);
    assert_eq!(
        problem(&invoke(&cluster, 2, "away", "blink", &json!({})), 409),
        "device-disabled"
    );
}

/// A call is sent once. Without a response its outcome is unknown; late and unmatched responses are counted.
#[test]
fn a_call_is_sent_once_and_answered_once() {
    let cluster = DevCluster::shared(3);
    let mut device = MethodDevice::subscribed(&cluster, 2, 4, "slow");
    // The call must reach the device before it times out, even on a busy machine.
    let caller = spawn_call(&cluster, 1, "slow", json!({ "timeout_ms": 5_000 }));
    let first = device.call();
    assert_eq!(problem(&caller.join().unwrap(), 504), "unknown");
    let before = ignored_responses(&cluster, 2);
    device.respond(&first.rid, r#"{"status":200}"#);
    assert_eq!(
        ignored_responses(&cluster, 2),
        before + 1.0,
        "the late response should be counted as ignored"
    );

    // The next packet is the next call: the first was not sent again.
    let caller = spawn_call(&cluster, 3, "slow", json!({ "payload": 2 }));
    let second = device.call();
    assert_eq!(second.payload, json!(2));
    assert_ne!(second.rid, first.rid);
    device.respond("17-1", r#"{"status":200,"payload":"of another session"}"#);
    device.respond(&first.rid, r#"{"status":200,"payload":"of another call"}"#);
    device.respond(&second.rid, r#"{"status":200,"payload":"right"}"#);
    device.respond(&second.rid, r#"{"status":200,"payload":"twice"}"#);
    assert_eq!(caller.join().unwrap().expect(200).json()["payload"], "right");
    assert_eq!(ignored_responses(&cluster, 2), before + 4.0);

    for bad in ["no json", r#"{"payload":1}"#, "[]", ""] {
        let caller = spawn_call(&cluster, 1, "slow", json!({}));
        let call = device.call();
        device.respond(&call.rid, bad);
        assert_eq!(problem(&caller.join().unwrap(), 502), "bad-answer", "{bad:?}");
    }
}

/// Pending calls end with their session, and the next session cannot respond to them.
#[test]
fn a_takeover_ends_calls_as_unknown() {
    let cluster = DevCluster::shared(3);
    let mut old = MethodDevice::subscribed(&cluster, 1, 4, "taken");
    let caller = spawn_call(&cluster, 2, "taken", json!({ "timeout_ms": 60_000 }));
    let call = old.call();
    let mut new = MethodDevice::subscribed(&cluster, 3, 4, "taken");
    assert_eq!(problem(&caller.join().unwrap(), 504), "unknown");
    let before = ignored_responses(&cluster, 3);
    new.respond(&call.rid, r#"{"status":200}"#);
    assert_eq!(ignored_responses(&cluster, 3), before + 1.0);
    let caller = spawn_call(&cluster, 2, "taken", json!({}));
    let call = new.call();
    new.respond(&call.rid, r#"{"status":200}"#);
    caller.join().unwrap().expect(200);
}

#[test]
fn pending_calls_per_device_are_limited() {
    let cluster = DevCluster::shared(3);
    let mut device = MethodDevice::subscribed(&cluster, 1, 4, "busy");
    let callers: Vec<_> = (0..16)
        .map(|at| spawn_call(&cluster, at % 3 + 1, "busy", json!({})))
        .collect();
    let calls: Vec<_> = callers.iter().map(|_| device.call()).collect();
    let refused = invoke(&cluster, 2, "busy", "blink", &json!({}));
    assert_eq!(problem(&refused, 429), "overloaded");
    assert!(!refused.header("retry-after").is_empty());
    for call in calls {
        device.respond(&call.rid, r#"{"status":200}"#);
    }
    for caller in callers {
        caller.join().unwrap().expect(200);
    }
}

#[test]
fn cli_invokes_a_method() {
    let cluster = DevCluster::shared(3);
    let mut device = MethodDevice::subscribed(&cluster, 2, 5, "cli-lamp");
    let dir = cluster.path().to_str().unwrap().to_owned();
    let run = |more: &[&str]| {
        let all = [&["device", "invoke", "cli-lamp", "blink", "--dir", &dir][..], more].concat();
        let all: Vec<String> = all.iter().map(ToString::to_string).collect();
        std::thread::spawn(move || exit_and_output(&holdfast(&all)))
    };
    let caller = run(&["--payload", r#"{"n":3}"#, "--timeout", "20s", "--output", "json"]);
    let call = device.call();
    assert_eq!(call.payload, json!({ "n": 3 }));
    device.respond(&call.rid, r#"{"status":200,"payload":{"ok":true}}"#);
    let (code, output) = caller.join().unwrap();
    assert_eq!(code, 0, "{output}");
    assert_eq!(
        serde_json::from_str::<Value>(&output).unwrap(),
        json!({ "status": 200, "payload": { "ok": true } })
    );
    drop(device);
    wait_until("the device is disconnected", || {
        let shown = cluster.http(1).get("/api/v1/devices/cli-lamp").json();
        shown["connection"]["state"] == "disconnected"
    });
    let (code, output) = run(&["--timeout", "20s"]).join().unwrap();
    assert!(code == 69 && output.contains("not connected"), "{code}: {output}");
    let (code, _) = run(&["--timeout", "301s"]).join().unwrap();
    assert_eq!(code, 64);
}

/// If the device's node is killed during a call, the caller gets "unknown" immediately instead of at the timeout. The
/// device can be called again after it reconnects to another node.
#[test]
fn node_failure_ends_pending_calls() {
    let cluster = Arc::new(DevCluster::up(3));
    let mut device = MethodDevice::subscribed(&cluster, 2, 4, "lost");
    let caller = spawn_call(&cluster, 1, "lost", json!({ "timeout_ms": 300_000 }));
    device.call();
    cluster.kill(2);
    assert_eq!(problem(&caller.join().unwrap(), 504), "unknown");
    let mut device = eventually("the device reconnects to another node", || {
        std::panic::catch_unwind(|| MethodDevice::subscribed(&cluster, 3, 4, "lost")).ok()
    });
    let caller = spawn_call(&cluster, 1, "lost", json!({ "timeout_ms": 30_000 }));
    let call = device.call();
    device.respond(&call.rid, r#"{"status":200}"#);
    caller.join().unwrap().expect(200);
}
