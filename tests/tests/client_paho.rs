#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests paho-mqtt devices over MQTT 3.1.1 and 5 against three nodes. The assertions are in
//! `tests/python/paho_device.py`.

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::python;

fn scenario(name: &str) {
    let cluster = DevCluster::shared(3);
    python::run(&cluster, "paho_device.py", name);
}

/// PUBACKs of MQTT 5 carry receipts that every node confirms.
#[test]
fn pubacks_carry_receipts() {
    scenario("receipts");
}

/// A full in-flight window is acknowledged and stored in order.
#[test]
fn in_flight_window_is_acknowledged_in_order() {
    scenario("window:3");
    scenario("window:5");
}

/// Covers twin get, reported updates and desired updates.
#[test]
fn twin_is_one_document_for_device_and_operator() {
    scenario("twin:3");
    scenario("twin:5");
}

/// Rejections use the standard MQTT reason codes.
#[test]
fn rejections_use_mqtt_reason_codes() {
    scenario("reasons");
}

/// MQTT over WebSocket, on every supported path.
#[test]
fn devices_connect_over_websocket() {
    scenario("websocket:3");
    scenario("websocket:5");
}

/// Topic aliases, subscription identifiers, response topics and the client's packet size.
#[test]
fn mqtt5_properties_are_honoured() {
    scenario("mqtt5");
}

/// Wills are recorded only when the connection is lost.
#[test]
fn wills_are_recorded() {
    scenario("wills:3");
    scenario("wills:5");
}

/// Both native and Azure message ids are deduplicated.
#[test]
fn message_ids_are_stored_once() {
    scenario("ids:3");
    scenario("ids:5");
}

/// A device fails over to another node without losing, duplicating or reordering acknowledged messages. Uses a
/// dedicated cluster so that other tests are unaffected.
#[test]
fn device_survives_node_failure() {
    let cluster = DevCluster::up(3);
    for version in ["failover:3", "failover:5"] {
        python::run(&cluster, "paho_device.py", version);
    }
    cluster.assert_no_panic();
}
