#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // tests run in real time
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a test that cannot continue panics
//! Shared test infrastructure: real processes, real clients and fixtures.

// Third-party clients.
pub mod clients;
pub mod scenarios;

// Fault testing: process clusters, fault injection and checkers.
pub mod harness;
pub mod injector;
pub mod message_workload;
pub mod powercut;
pub mod register;
pub mod sim;
pub mod small_disk;
pub mod witness;
pub mod workload;
