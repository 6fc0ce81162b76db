#![cfg_attr(test, allow(clippy::unwrap_used))]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // the simulator runs in real time
//! Device fleet simulator: generates load against a cluster and records a history of every operation.
//!
//! The simulator treats the cluster as a black box. It speaks MQTT and HTTP over sockets and records what was
//! acknowledged. From the server's crates it uses only identifiers (`actor_types::id`) and the public wire formats
//! (`actor_types::wire`), so its verdicts are independent of the server implementation.

pub mod audit;
pub mod capacity;
pub mod clients;
pub mod consumer;
pub mod credentials;
pub mod drive;
pub mod history;
pub mod leak_detection;
pub mod payloads;
pub mod plan;
pub mod profiles;
pub mod protocol;
pub mod report;
pub mod run;
pub mod scenario;
pub mod target;
pub mod trace;
