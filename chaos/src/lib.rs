#![cfg_attr(test, allow(clippy::unwrap_used))]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // Faults are injected in real time.
//! Chaos testing: fault injection, drills, invariant checkers and verdicts.
//!
//! Like `simulator`, this crate treats the product as a black box and uses only processes, sockets and the HTTP API.
//! Each checker verifies one invariant against the recorded history and the data read back from the cluster.

pub mod agent;
pub mod catalogue;
pub mod check;
pub mod clocks;
pub mod command;
mod command_output;
pub mod corruption;
pub mod drill;
pub mod edge_site;
pub mod fault_step;
pub mod guard;
pub mod harness;
pub mod heal;
pub mod host_agent;
pub mod inject;
pub mod kubernetes;
pub mod launcher;
pub mod local_cluster;
pub mod network;
pub mod permissions;
pub mod ports;
pub mod powercut;
pub mod preload;
pub mod probe;
pub mod process;
pub mod proxy;
pub mod replicated_tenants;
pub mod report;
pub mod run;
pub mod schedule;
pub mod scripted;
pub mod setup;
pub mod signals;
pub mod soak;
pub mod stamps;
pub mod target_cluster;
pub mod test_runs;
pub mod timestamps;
