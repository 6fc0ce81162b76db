//! Routes: records of the feeds are sent to a webhook, a Kafka cluster or an MQTT broker (`docs/adr/0063`); beside them
//! [`notices`] of alarms, by mail, too.
//!
//! [`service`] follows what is defined and starts a [`courier`] for each route, which looks after the shards that this
//! node leads; a [`carrier`] reads one of them and hands batches to an [`outlet`]. Knows nothing of how feeds are stored.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // destinations live in real time

mod batch;
mod carrier;
mod courier;
mod dead_letters;
mod notices;
mod outlet;
mod rejection;
mod route;
mod service;
mod trouble;
mod turn;

pub use notices::test_destination;
pub use service::{Routes, RoutesConfig};
