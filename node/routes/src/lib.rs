//! Routes: records of the feeds are sent to a webhook, a Kafka cluster or an MQTT broker (`docs/adr/0063`); beside them
//! [`notifications`] of alarms, by mail, too.
//!
//! [`service`] follows what is defined and starts a [`worker`] for each route, which looks after the shards that this
//! node leads; a [`forwarder`] reads one of them and hands batches to an [`sink`]. Knows nothing of how feeds are stored.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // destinations live in real time

mod backoff;
mod batch;
mod dead_letters;
mod forwarder;
mod limiter;
mod notifications;
mod rejection;
mod route;
mod service;
mod sink;
mod worker;

pub use notifications::test_destination;
pub use service::{Routes, RoutesConfig};
