#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Runs the cases of `docs/reference/attacks.md` that no other test covers, over real sockets against the built binary.
//! Each test checks the expected outcome, and that other clients are still served.

mod access;
mod content;
mod mqtt;
mod websockets;

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use holdfast_tests::clients::dev::{exit_and_output, holdfast, DevCluster};
use holdfast_tests::clients::raw::{connect, connect_as, packet, publish, subscribe, text, RawMqttClient};
use holdfast_tests::clients::{eventually, tools};
use serde_json::json;

/// Allowed growth of a node's resident memory per test; far less than retaining the input would take.
const GROWTH_BYTES_MAX: u64 = 192 << 20;

struct AttackFixture {
    cluster: Arc<DevCluster>,
    resident_before: u64,
    name: &'static str,
}

impl AttackFixture {
    fn new(name: &'static str) -> Self {
        let cluster = DevCluster::shared(1);
        Self {
            resident_before: cluster.resident_bytes(1),
            cluster,
            name,
        }
    }

    fn open(&self) -> RawMqttClient {
        RawMqttClient::open(self.cluster.node(1).mqtt)
    }

    fn connected(&self, version: u8, id: &str) -> RawMqttClient {
        RawMqttClient::connected(self.cluster.node(1).mqtt, version, id)
    }

    /// Sends `bytes` and returns the type and body of the first response packet, or `None` if the server just closes
    /// the connection.
    fn reply(&self, bytes: &[u8]) -> Option<(u8, Vec<u8>)> {
        let mut raw = self.open();
        raw.send(bytes);
        raw.next_packet()
    }

    fn assert_still_serving(self) {
        let id = format!("{}-good", self.name);
        let mut good = self.connected(5, &id);
        good.send(&publish(5, format!("devices/{id}/telemetry"), 1, false, b"{}"));
        assert_eq!(good.puback(1), 0);
        let grown = self.cluster.resident_bytes(1).saturating_sub(self.resident_before);
        assert!(
            grown < GROWTH_BYTES_MAX,
            "{}: resident memory grew by {grown} bytes",
            self.name
        );
        self.cluster.assert_no_panic();
        assert!(self.cluster.is_running(1));
    }
}

/// Builds an MQTT 5 CONNECT with the given flags and properties; `rest` follows the client id.
fn connect5(id: &[u8], flags: u8, properties: &[u8], rest: &[u8]) -> Vec<u8> {
    let mut body = text("MQTT");
    body.extend([5, flags, 0, 60]);
    body.push(u8::try_from(properties.len()).unwrap());
    body.extend_from_slice(properties);
    body.extend(text(id));
    body.extend_from_slice(rest);
    packet(0x10, &body)
}

/// Returns whether a CONNECT was accepted. Panics on any response other than a CONNACK or a close.
#[track_caller]
fn is_accepted(reply: &Option<(u8, Vec<u8>)>) -> bool {
    match reply {
        None => false,
        Some((0x20, body)) => body[1] == 0,
        Some(other) => panic!("unexpected response to CONNECT: {other:?}"),
    }
}
