//! An AMQP 1.0 server for Azure's SDKs (`docs/internals/adr/0062`). Applications read the feeds as event hubs, send
//! cloud-to-device messages and receive delivery feedback. Devices can connect over AMQP instead of MQTT.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // clients run in real time

mod access;
mod address;
mod client;
mod connection;
mod device;
mod events;
mod feedback;
mod probe;
mod rejections;
mod request_nodes;
mod sasl;
mod server;
mod session;
mod to_devices;
mod wire;

pub use probe::probe;
pub use server::{AmqpConfig, AmqpServer};
