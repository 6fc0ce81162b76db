//! Serves SQL queries over HTTP and the PostgreSQL protocol (`docs/internals/adr/0094`).
//!
//! `holdfast-worker` processes plan and execute the queries. This crate admits them, enforces their limits, supplies
//! one tenant's data, and keeps the state of PostgreSQL sessions.
#![allow(clippy::disallowed_methods)] // timeouts use the real clock

mod comments;
mod json;
mod limits;
mod pool;
mod postgres;
mod query;
mod records;
mod service;
mod source;
mod spool;
mod standby;
mod usage;
mod worker;

pub use limits::SqlConcurrency;
pub use postgres::PostgresSettings;
pub use service::{SqlService, SqlSettings};
pub use worker_protocol::sql::{SqlError, SqlErrorKind};
