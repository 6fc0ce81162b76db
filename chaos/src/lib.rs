#![cfg_attr(test, allow(clippy::unwrap_used))]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // faults happen in real time
//! Faults, drills, checkers, verdicts.
//!
//! Sees the product from outside, as `simulator` does: processes, sockets, the HTTP API. A checker
//! states a fact about a history and what can be read back.

pub mod agent;
pub mod catalogue;
pub mod check;
pub mod clocks;
pub mod corruption;
pub mod drill;
pub mod fault_step;
pub mod powercut;
pub mod preload;
pub mod process;
pub mod proxy;
pub mod report;
pub mod run;
pub mod site;
