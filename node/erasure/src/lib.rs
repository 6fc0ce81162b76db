//! Erases the data of devices from every storage tier (`docs/internals/adr/0095`).
//!
//! An erasure is a record in the catalog. The coordinator on the catalog's leader repeats its unfinished steps, all of
//! which are idempotent, until every tier has confirmed.

mod attempt;
mod coordinator;
mod creation;
mod edges;
mod error;
mod findings;
mod progress;
mod replicas;
mod replication;
mod report;
mod request;
mod resent;
mod search;
mod service;
mod uploads;

pub use error::ErasureError;
pub use node_edge::remote::EdgeCopies;
pub use request::ErasureRequest;
pub use service::ErasureService;
