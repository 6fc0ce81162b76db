#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests devices and applications that use the unmodified Azure SDKs, over TLS against three nodes. The assertions are
//! in `tests/python/azure_device.py` and `azure_service.py`.

use std::path::Path;
use std::sync::{Arc, Once};

use holdfast_tests::clients::dev::{init_ca, DevCluster};
use holdfast_tests::clients::{lab, python};

/// Hub host name and ID scope that the devices are configured with.
const NAMES: [(&str, &str); 2] = [
    ("HOLDFAST_AZURE_HUB_HOSTS", "localhost"),
    ("HOLDFAST_AZURE_ID_SCOPE", "0ne00000001"),
];

fn cluster() -> Arc<DevCluster> {
    static INIT: Once = Once::new();
    // Set before the first node starts, so that every node inherits the variables.
    INIT.call_once(|| {
        NAMES.iter().for_each(|(name, value)| std::env::set_var(name, value));
        let ca = Path::new(env!("CARGO_TARGET_TMPDIR")).join("device-ca");
        let _ = std::fs::remove_dir_all(&ca); // left by an earlier run
        init_ca("devices", &ca);
        std::env::set_var("HOLDFAST_TLS_DEVICE_ROOTS_FILE", ca.join("ca.pem"));
        std::env::set_var("AZURE_DEVICE_CA", ca);
    });
    DevCluster::shared(3)
}

fn scenario(name: &str) {
    let cluster = cluster();
    python::run_azure(&cluster, "azure_device.py", name);
}

/// Telemetry keeps its properties, over TCP and WebSocket.
#[test]
fn telemetry_keeps_its_properties() {
    scenario("telemetry");
    scenario("websocket");
}

#[test]
fn twins_are_read_reported_and_patched() {
    scenario("twin");
}

#[test]
fn methods_are_called_and_answered() {
    scenario("methods");
}

#[test]
fn messages_keep_properties_and_are_settled() {
    scenario("messages");
}

/// A wrong key is rejected permanently, and rotating a key closes the sessions that used it.
#[test]
fn wrong_keys_are_rejected_and_rotation_closes_sessions() {
    scenario("refusals");
}

/// Devices authenticate by thumbprint or with a CA-signed certificate for their id.
#[test]
fn certificates_authenticate_devices() {
    scenario("certificates");
}

/// A device with a key derived from its enrollment group's key can register and operate.
#[test]
fn devices_register_themselves() {
    scenario("provisioning");
}

/// A device can also register with a certificate from its group's CA, and with the next certificate.
#[test]
fn devices_register_themselves_by_certificate() {
    scenario("certified");
}

fn service_scenario(name: &str) {
    if !lab::has(lab::AZURE_SERVICE) {
        return;
    }
    let cluster = cluster();
    python::run_azure(&cluster, "azure_service.py", name);
}

/// Registration, twin, method, telemetry, query and deletion of one device, using both SDKs.
#[test]
fn service_sdk_manages_a_fleet() {
    service_scenario("fleet");
}

#[test]
fn service_sdk_sends_messages() {
    service_scenario("messages");
}

#[test]
fn service_sdk_manages_jobs_and_configurations() {
    service_scenario("jobs");
}

#[test]
fn policy_rights_are_enforced() {
    service_scenario("rights");
}

/// A policy's signature is valid only while the policy still has the signing key.
#[test]
fn policy_key_authenticates_devices() {
    service_scenario("policy_tokens");
}

/// When its node is killed, no message that the SDK reported as sent is lost or duplicated, and the device need not
/// resubscribe.
#[test]
fn device_survives_node_failure() {
    cluster();
    let own = DevCluster::up(3);
    python::run_azure(&own, "azure_device.py", "failover");
}
