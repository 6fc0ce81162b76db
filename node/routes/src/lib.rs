//! Routes forward feed records to a webhook, a Kafka cluster or an MQTT broker (`docs/internals/adr/0063`).
//! [`notifications`] delivers alarm notifications, including by email.
//!
//! [`service`] watches the route definitions and starts a [`worker`] for each route, which manages the shards that this
//! node leads. A [`forwarder`] reads one shard and passes batches to an [`sink`]. This crate does not depend on how
//! feeds are stored.
//!
//! The HTTP API creates and deletes routes with [`lifecycle`], and checks rules with [`validation`].
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // destinations run in real time

mod backoff;
mod batch;
pub mod dead_letter_client;
mod dead_letters;
pub mod definition;
mod email_template;
mod forwarder;
pub mod lifecycle;
mod limiter;
mod notifications;
mod rejection;
mod route;
mod service;
mod sink;
pub mod validation;
mod worker;

pub use notifications::test_destination;
pub use service::{Routes, RoutesConfig};
