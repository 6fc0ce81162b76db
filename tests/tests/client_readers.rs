#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests applications that consume all devices' messages over MQTT. The assertions are in
//! `tests/python/mqtt_reader.py`.

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::python;

fn scenario(name: &str) {
    python::run(&DevCluster::shared(3), "mqtt_reader.py", name);
}

/// Uses a dedicated cluster, because the scenario kills nodes.
fn scenario_with_faults(name: &str) {
    python::run(&DevCluster::up(3), "mqtt_reader.py", name);
}

#[test]
fn messages_are_received_unchanged() {
    scenario("read");
}

#[test]
fn session_resumes_at_its_offset() {
    scenario("session");
}

/// One of three members leaves and two nodes are killed; no acknowledged message is missed.
#[test]
fn shared_subscription_misses_nothing_on_failures() {
    scenario_with_faults("shared");
}

#[test]
fn consumers_receive_only_authorized_messages() {
    scenario("unauthorized");
}
