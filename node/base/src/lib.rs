//! Code shared by all parts of a node: configuration, identities, keys, TLS, audit and metrics.
//!
//! This crate starts no listeners. MQTT, HTTP and the command line are separate packages that do not depend on each
//! other.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // network I/O uses the real clock

pub mod access;
pub mod audit;
pub mod backend;
pub mod backup_location;
pub mod clock;
pub mod config;
pub mod consumer_auth;
pub mod control;
pub mod destinations;
pub mod diagnostics;
pub mod health;
pub mod https;
pub mod identity;
pub mod keys;
pub mod limiter;
pub mod lock;
pub mod observe;
pub mod pipe;
pub mod program;
pub mod provisioning;
pub mod random;
mod redaction;
pub mod rfc3339;
pub mod signals;
pub mod tls;
pub mod version;
pub mod view;
pub mod websockets;
