//! Test runs: leased records through which load tests and drills own what they create (`docs/internals/adr/0121`).
//!
//! Any node changes a record for a caller. The catalog's leader expires the leases and removes what ended runs own.

mod access;
mod cleanup;
mod coordinator;
mod devices;
mod error;
mod leases;
mod outages;
mod readings;
mod record;
mod service;
mod store;
mod view;

pub use access::TestRunCaller;
pub use error::TestRunError;
pub use service::{TestResource, TestRunService};
