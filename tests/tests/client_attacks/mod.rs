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

use holdfast_tests::clients::bad_input::BadInputFixture;
use holdfast_tests::clients::dev::{exit_and_output, holdfast, DevCluster};
use holdfast_tests::clients::raw::{connect, connect_as, packet, publish, subscribe, text, RawMqttClient};
use holdfast_tests::clients::{tools, wait_until};
use serde_json::json;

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
