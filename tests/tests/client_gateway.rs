#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests paho-mqtt gateway devices that act for children in every shard. The assertions are in
//! `tests/python/paho_gateway.py`.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::inbox::{InboxConnectOptions, InboxDevice};
use holdfast_tests::clients::python;
use serde_json::json;

fn scenario(name: &str) {
    let cluster = DevCluster::shared(3);
    python::run(&cluster, "paho_gateway.py", name);
}

/// Telemetry, twins and connection state are attributed to the children.
#[test]
fn a_gateway_acts_for_its_children() {
    scenario("acting:3");
    scenario("acting:5");
}

/// Each child has its own window of message ids.
#[test]
fn message_ids_of_children_are_stored_once() {
    scenario("ids:3");
    scenario("ids:5");
}

/// A gateway that is not, or no longer, authorized for a device gets a rejection and stays connected.
#[test]
fn gateway_is_denied_for_unrelated_devices() {
    scenario("refusals:5");
}

/// A device has one live session, whether direct or through a gateway.
#[test]
fn the_newer_of_child_and_gateway_holds_the_session() {
    scenario("takeover:3");
    scenario("takeover:5");
}

/// Subscriptions of children are as durable as the gateway's own.
#[test]
fn child_subscriptions_survive_gateway_reconnect() {
    scenario("reconnect:3");
    scenario("reconnect:5");
}

#[test]
fn methods_of_children_go_through_their_gateway() {
    scenario("methods:3");
    scenario("methods:5");
}

/// Messages go through the gateway, and never to both the gateway and the child.
#[test]
fn messages_of_children_go_through_their_gateway() {
    scenario("messages:3");
    scenario("messages:5");
}

/// When a gateway resumes its session, unacknowledged messages are redelivered with the same packet id and DUP set, as
/// MQTT requires. This also applies to children whose queues use the same sequence numbers.
#[test]
fn child_messages_are_redelivered_with_same_packet_id() {
    let cluster = DevCluster::shared(3);
    let http = cluster.http(1);
    let children = ["again-0", "again-1", "again-2"];
    http.register("again-hub");
    for child in children {
        let registration = json!({"gateway": "again-hub"}).to_string();
        http.put(&format!("/api/v1/devices/{child}"), registration).expect(201);
    }
    let mut hub = InboxDevice::open(cluster.node(1).mqtt, "again-hub", InboxConnectOptions::RESUMED);
    for child in children {
        hub.subscribe(&format!("devices/{child}/messages/+"), 1);
    }
    for child in children {
        let message = json!({"payload": 1, "message_id": child}).to_string();
        http.post(&format!("/api/v1/devices/{child}/messages"), message)
            .expect(201);
    }
    let take = |hub: &mut InboxDevice| {
        let deliveries = children.map(|_| hub.take().expect("the connection closed before the message arrived"));
        deliveries.map(|delivery| (delivery.message_id, (delivery.packet_id, delivery.dup)))
    };
    let first = BTreeMap::from(take(&mut hub));
    assert!(first.values().all(|(_, dup)| !dup), "{first:?}");
    let ids: BTreeSet<u16> = first.values().map(|(id, _)| *id).collect();
    assert_eq!(ids.len(), children.len(), "packet ids should be distinct: {first:?}");
    hub.disconnect();
    for node in [2, 3] {
        let mut hub = InboxDevice::open(cluster.node(node).mqtt, "again-hub", InboxConnectOptions::RESUMED);
        assert!(hub.session_present);
        for (message, (packet_id, dup)) in take(&mut hub) {
            assert_eq!((packet_id, dup), (first[&message].0, true), "{message}");
        }
    }
    cluster.assert_no_panic();
}

/// Acknowledged messages are settled; the others are redelivered through another node.
#[test]
fn child_messages_survive_gateway_node_failure() {
    let cluster = DevCluster::up(3);
    python::run(&cluster, "paho_gateway.py", "orphaned:3");
    python::run(&cluster, "paho_gateway.py", "orphaned:5");
}

/// No acknowledged message is lost or duplicated, and each child's order is preserved.
#[test]
fn children_survive_leader_failure() {
    let cluster = DevCluster::up(3);
    python::run(&cluster, "paho_gateway.py", "killed:3");
    python::run(&cluster, "paho_gateway.py", "killed:5");
}
