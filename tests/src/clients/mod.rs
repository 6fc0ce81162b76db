//! Shared helpers for client tests: process launchers, a small HTTP client, raw MQTT sockets and external tools.
//!
//! All of them treat the product as a black box, using only processes, sockets, files and text.

pub mod amqp;
pub mod bad_input;
pub mod deploy;
pub mod dev;
pub mod events;
pub mod http;
pub mod inbox;
pub mod kafka;
pub mod kubernetes;
pub mod lab;
pub mod mosquitto;
pub mod node;
pub mod production_cluster;
pub mod python;
pub mod raw;
pub mod store;
pub mod tls_cluster;
pub mod tools;

use std::time::Duration;

/// Timeout for a condition to become true. No test asserts on speed.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `probe` returns a value.
///
/// # Panics
/// After [`WAIT_TIMEOUT`], with `what` describing the expected condition.
pub fn eventually<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    crate::harness::eventually(what, WAIT_TIMEOUT, || probe().ok_or_else(|| "no result".to_owned()))
}

/// Like [`eventually`], for a boolean condition.
#[track_caller]
pub fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    test_wait::eventually_true(what, WAIT_TIMEOUT, condition);
}
