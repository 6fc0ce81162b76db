//! The uplink of an edge (`docs/internals/adr/0098`): the same tunnel and frames as between stamps, with a pair of keys
//! per edge. The keys do not expire, so neither a long outage nor a wrong clock breaks the uplink.

mod client;
mod identity;
mod server;

use std::time::Duration;

pub use client::{UplinkClient, UplinkRoute};
pub use identity::{EdgeAccess, SecretKind};
pub use server::UplinkServer;

/// Longer than a poll, so that an idle edge needs no pings on its metered link.
pub const PING_INTERVAL: Duration = Duration::from_secs(33);
/// For an edge that does not ask for [`PING_INTERVAL`] with `quiet=true`. It gives up after 15 s of silence.
pub const FREQUENT_PING_INTERVAL: Duration = Duration::from_secs(5);
pub const SILENCE_MAX: Duration = Duration::from_secs(45);
/// The largest WebSocket message that either side sends. The receiver sees only whole messages, so one must cross a
/// slow link within [`SILENCE_MAX`]. The end of the handshake shares one with the first request, and has less time.
pub const SEND_CHUNK_BYTES: usize = 4 * 1024;
