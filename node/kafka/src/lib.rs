//! The feeds of all shards, as clients of Kafka read them (`docs/adr/0059`).
//!
//! A topic is what a feed is about, a partition a shard. [`server`] listens, [`connection`] serves one client,
//! [`wire`] knows the bytes, [`groups`] says which member of a consumer group reads what. Knows nothing of how feeds
//! are stored.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // clients live in real time

mod access;
mod brokers;
mod configs;
mod connection;
mod error;
mod fetch;
mod groups;
mod offsets;
mod produce;
pub mod records;
pub mod server;
mod topics;
pub mod wire;

pub use server::{KafkaConfig, KafkaServer};
