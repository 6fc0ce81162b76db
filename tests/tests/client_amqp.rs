#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Programs and devices with those of Azure's SDKs that speak AMQP, unchanged. What they assert is in
//! `tests/python/amqp_reader.py` and `tests/node`.

use holdfast_tests::clients::dev::Cluster;
use holdfast_tests::clients::{lab, node, python};

#[track_caller]
fn read(cluster: &Cluster, scenario: &str) {
    if !lab::has(lab::AZURE_SERVICE) {
        return;
    }
    python::run_azure(cluster, "amqp_reader.py", scenario);
    cluster.assert_no_panic();
}

#[track_caller]
fn speak(scenario: &str) {
    let cluster = Cluster::shared(3);
    node::run(&cluster, "azure_amqp.js", scenario);
    cluster.assert_no_panic();
}

#[test]
fn devices_send_telemetry_and_have_twins_and_methods() {
    speak("telemetry");
    speak("twin");
    speak("methods");
}

#[test]
fn messages_go_to_devices_and_feedback_comes_back() {
    speak("messages");
}

#[test]
fn a_device_shows_a_new_token_and_goes_on() {
    speak("renewal");
    speak("strangers");
}

#[test]
fn an_event_hub_has_what_devices_sent() {
    let cluster = Cluster::shared(3);
    read(&cluster, "read");
    read(&cluster, "strangers");
    speak("hub");
    speak("redirect");
}

#[test]
fn a_partition_has_the_reader_with_the_highest_epoch() {
    read(&Cluster::shared(3), "epochs");
}

#[test]
fn a_reader_of_an_event_hub_misses_nothing_when_a_node_dies() {
    read(&Cluster::up(3), "faults");
}
