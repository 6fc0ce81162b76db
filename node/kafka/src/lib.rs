//! Serves the feeds of all shards to Kafka clients (`docs/internals/adr/0059`).
//!
//! Each feed topic is a Kafka topic, and each shard is a partition. [`server`] accepts connections, [`connection`]
//! serves one client, [`wire`] is the codec, and [`groups`] coordinates consumer groups. This crate does not depend on
//! how feeds are stored.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // clients run in real time

mod access;
mod brokers;
mod configs;
mod connection;
mod error;
mod fetch;
mod groups;
mod offsets;
mod parse;
mod produce;
pub mod records;
mod rejections;
pub mod server;
mod topics;
pub mod wire;

pub use server::{KafkaConfig, KafkaServer};
