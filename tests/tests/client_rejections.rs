#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! Rejected MQTT 3.1.1 messages are listed by API and CLI, survive restarts, and are deleted with their device.

use holdfast_tests::clients::dev::{exit_and_output, holdfast, holdfast_ok, DevCluster};
use holdfast_tests::clients::eventually;
use holdfast_tests::clients::raw::{self, RawMqttClient};
use serde_json::{json, Value};

const PATH: &str = "/api/v1/devices/lamp/rejected";

fn list(cluster: &DevCluster) -> Value {
    eventually("the list is readable", || {
        let response = cluster.http(1).try_send(reqwest::Method::GET, PATH, &[], Vec::new())?;
        (response.status == 200).then(|| response.json())
    })
}

fn reject(cluster: &DevCluster, payload: &[u8]) {
    let mut lamp = RawMqttClient::connected(cluster.node(1).mqtt, 4, "lamp");
    lamp.send(&raw::publish(4, "home/kitchen", 1, false, payload));
    assert_eq!(lamp.puback(1), 0);
}

#[test]
fn an_acknowledged_rejection_is_listed_until_it_is_cleared() {
    let cluster = DevCluster::up(1);
    reject(&cluster, b"\x1b[2Jfrom the state store");
    let flushed = cluster.http(1).post("/api/v1/cluster/nodes/1/flush", "");
    assert!(flushed.status < 300);
    reject(&cluster, b"\xff from the log");
    cluster.kill(1);
    cluster.start(1);
    let found = list(&cluster);
    assert_eq!(found["total"], 2);
    let last = &found["items"][1];
    assert_eq!(
        (&last["topic"], &last["reason"], &last["payload_start_base64"]),
        (
            &json!("home/kitchen"),
            &json!("unknown_topic"),
            &json!("/yBmcm9tIHRoZSBsb2c=")
        )
    );

    let dir = cluster.path().to_str().unwrap();
    let output = holdfast_ok(&["device", "rejected", "lamp", "--dir", dir]);
    assert!(output.contains("home/kitchen") && !output.contains('\x1b'), "{output}");
    let (code, output) = exit_and_output(&holdfast(&["device", "rejected", "lamp", "--clear", "--dir", dir]));
    assert_eq!((code, output.trim()), (0, "records deleted: 2"));
    assert_eq!(list(&cluster), json!({ "items": [], "total": 0 }));
    let audit = cluster.http(1).get("/api/v1/audit?device=lamp").json().to_string();
    assert!(audit.contains("rejected_messages"), "{audit}");

    reject(&cluster, b"of the former owner");
    let http = cluster.http(1);
    assert!(http.delete("/api/v1/devices/lamp").status < 300);
    http.get(PATH).problem(404);
    http.register("lamp");
    cluster.kill(1);
    cluster.start(1);
    assert_eq!(list(&cluster)["total"], 0);
}
