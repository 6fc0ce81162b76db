//! Authentication and authorization for all protocols: device identities, provisioning, permissions, keys and TLS.
//!
//! This crate starts no listeners and reads no configuration file.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // handshakes and token expiry use the real clock

pub mod access;
pub mod consumer_auth;
pub mod https;
pub mod identity;
pub mod keys;
pub mod login;
pub mod provisioning;
pub mod proxy;
pub mod store_access;
pub mod tls;
pub mod websockets;
