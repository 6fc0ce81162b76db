//! The operator edge: devices, twins, telemetry and the cluster over HTTP and JSON.
//!
//! [`serve`] starts it on worker threads of its own. What it asks of the cluster goes through
//! [`node_base::backend::Backend`]; what goes wrong becomes a problem document in [`problem`], and only there.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // sockets live in real time

mod alarms;
mod around;
mod artifacts;
mod audit;
mod auth;
mod azure;
mod backups;
mod body;
mod cluster;
pub mod config;
mod configurations;
mod connection_share;
mod console;
mod context;
mod copies;
mod credentials;
mod cursor;
mod dead_letters;
mod deliveries;
mod destinations;
mod devices;
mod dps;
mod drills;
mod enrollments;
mod etag;
mod events;
mod feeds;
mod filter;
mod forwards;
mod head;
mod history;
mod ingest;
mod jobs;
mod large_body;
mod leases;
mod live;
mod membership;
mod messages;
mod methods;
mod node;
pub mod openapi;
mod own;
mod policies;
mod probes;
pub mod problem;
mod query;
mod rejections;
mod respond;
mod restore;
mod rewound;
mod rewrap;
mod room;
mod routes;
mod rules;
mod seal;
mod selection;
mod series;
mod server;
mod session;
mod signed;
mod since;
mod stale_catalog;
mod telemetry;
mod tenants;
mod tokens;
mod trials;
mod twin;
mod unevaluated;
mod unread;
mod worker;

#[cfg(test)]
mod tests;

pub use config::{BadHttpConfig, HttpConfig, HttpTls, Token};
pub use node_base::access::permission::Role;
pub use seal::Seal;
pub use server::{serve, HttpServer};
