//! AMQP 1.0 as Azure's SDKs speak it (`docs/adr/0062`): programs read the feeds as event hubs, send messages to devices
//! and hear what became of them; devices connect that know no MQTT.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // clients live in real time

mod access;
mod address;
mod client;
mod connection;
mod device;
mod events;
mod feedback;
mod request_nodes;
mod sasl;
mod server;
mod session;
mod to_devices;
mod wire;

pub use server::{AmqpConfig, AmqpServer};
