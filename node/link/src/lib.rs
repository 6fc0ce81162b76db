//! The link between stamps (`docs/internals/adr/0096`), and from an [`edge`] to its upstream cluster.
//!
//! A connection is a WebSocket to the other stamp's HTTP API, so it passes load balancers and needs no further port.
//! Inside it runs TLS 1.3 with a raw public key on each side. Requests and responses are frames with an id.

mod client;
mod connection;
pub mod edge;
mod frame;
pub mod invitation;
mod proxy;
mod server;
#[cfg(test)]
mod tests;
mod tls;
mod tunnel;

use std::time::Duration;

pub use client::LinkClient;
pub use proxy::HttpProxy;
pub use server::{LinkEndpoint, LinkServer};
pub use tunnel::TunnelError;

pub const PATH: &str = "/api/v1/link";
/// The largest WebSocket message that either side sends.
pub const CHUNK_BYTES: usize = 60 * 1024;
/// Both sides ping, so that each detects a dead connection by itself.
pub const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The server closes a connection from which it has received nothing for this long.
pub const SERVER_SILENCE_MAX: Duration = Duration::from_secs(15);
