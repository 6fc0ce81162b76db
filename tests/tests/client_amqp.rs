#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests applications and devices that use the unmodified Azure AMQP SDKs. The assertions are in
//! `tests/python/amqp_reader.py` and `tests/node`.

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::{lab, node, python};

#[track_caller]
fn run_reader_scenario(cluster: &DevCluster, scenario: &str) {
    if !lab::has(lab::AZURE_SERVICE) {
        return;
    }
    python::run_azure(cluster, "amqp_reader.py", scenario);
}

#[track_caller]
fn run_node_scenario(scenario: &str) {
    let cluster = DevCluster::shared(3);
    node::run(&cluster, "azure_amqp.js", scenario);
}

#[test]
fn devices_send_telemetry_and_have_twins_and_methods() {
    run_node_scenario("telemetry");
    run_node_scenario("twin");
    run_node_scenario("methods");
}

#[test]
fn messages_are_delivered_with_feedback() {
    run_node_scenario("messages");
}

#[test]
fn device_renews_its_token() {
    run_node_scenario("renewal");
    run_node_scenario("unauthorized");
}

#[test]
fn event_hub_serves_device_telemetry() {
    let cluster = DevCluster::shared(3);
    run_reader_scenario(&cluster, "read");
    run_reader_scenario(&cluster, "unauthorized");
    run_node_scenario("hub");
    run_node_scenario("redirect");
}

#[test]
fn highest_epoch_reader_owns_the_partition() {
    run_reader_scenario(&DevCluster::shared(3), "epochs");
}

#[test]
fn event_hub_reader_misses_nothing_on_node_failure() {
    run_reader_scenario(&DevCluster::up(3), "faults");
}
