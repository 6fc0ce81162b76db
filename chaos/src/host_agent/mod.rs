//! `holdfast agent`: a service that generates load and injects faults on its host for a remote controller.
//!
//! The controller is a `holdfast sim` or `holdfast chaos` command. It opens one mutually authenticated TLS connection
//! for each load share and each fault, and polls it. The agent stops the load or heals the fault when that connection
//! closes or stays silent. See docs/testing/agents.md and ADR 0090.

pub mod config;
pub mod controller;
mod frame;
pub mod init;
pub mod node;
pub mod protocol;
pub mod server;
#[cfg(test)]
mod tests;
mod tls;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Cleanup must continue after a panic in another session.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
