//! The HTTP/JSON API for operators: devices, twins, telemetry and cluster administration.
//!
//! [`serve`] starts it on its own worker threads. All cluster access goes through [`node_backend::Backend`].
//! Errors are converted to problem documents in [`problem`], and only there.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // sockets need real time

mod alarms;
mod allocations;
mod archive;
mod artifacts;
mod audit;
mod auth;
mod azure;
mod backtest;
mod backup_export;
mod backups;
mod body;
mod cluster;
pub mod config;
mod configurations;
mod connection_share;
mod console;
mod context;
mod credentials;
mod cursor;
mod dead_letters;
mod deliveries;
mod destinations;
mod device_auth;
mod device_exports;
mod device_imports;
mod devices;
mod dps;
mod drills;
mod edges;
mod enrollments;
mod erasures;
mod etag;
mod events;
mod feed_routes;
mod feeds;
mod filter;
mod header_timeout;
mod health_tracker;
mod history;
mod iceberg;
mod ingest;
mod jobs;
mod large_body;
mod leases;
mod link_socket;
mod membership;
mod messages;
mod methods;
mod middleware;
mod node;
mod node_diagnostics;
pub mod openapi;
mod parse_errors;
mod policies;
mod prefixed_stream;
mod probes;
pub mod problem;
mod query;
mod rejections;
mod reloadable;
mod respond;
mod response_budget;
mod restore;
mod retention;
mod rewrap;
mod router;
mod rules;
mod sas_auth;
mod seal;
mod selection;
mod series;
mod server;
mod session;
mod sql;
mod stale_catalog;
mod stamps;
mod telemetry;
mod tenants;
mod tokens;
mod twin;
mod unevaluated;
mod worker;

#[cfg(test)]
mod tests;

pub use config::{BadHttpConfig, DataServices, HttpConfig, HttpTls, OperatorToken};
pub use edges::EdgeServices;
pub use node_auth::access::permission::AccessRole;
pub use seal::SessionCookieCipher;
pub use server::{serve, HttpServer};
