//! Transport configuration and fixed limits.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actor_types::id::NodeId;
use actor_types::level::CurrentLevel;
use actor_types::time::Clock;
use cluster_base::address::NodeAddress;
use cluster_base::faults::Faults;

/// Handshake timeout. Also limits how long an unauthenticated caller can hold a connection.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent handshakes. Beyond that, the oldest is closed.
pub const HANDSHAKES_MAX: usize = 256;
/// Maximum number of pending requests per connection. At most 2^16, because the correlation ID contains the slot index.
pub const PENDING_MAX: usize = 65_536;
/// Maximum number of unanswered requests per incoming connection. Reading pauses at this limit.
pub const UNANSWERED_MAX: usize = 65_536;
/// Maximum total body size of those requests.
pub const UNANSWERED_BYTES_MAX: usize = 64 << 20;
/// Bytes that each send queue can always hold, so that stalled peers cannot block the heartbeats to the others.
pub const QUEUE_BYTES_RESERVED: usize = 1 << 20;
/// Bytes that all send queues of a node together can hold beyond their reserves.
pub const SHARED_QUEUE_BYTES_MAX: usize = 512 << 20;
/// A frame is closed at this size, so that the receiver can start processing before all data has arrived.
pub const FRAME_BYTES_SOFT: usize = 256 << 10;
/// Minimum interval between deadline sweeps.
pub const SWEEP_EVERY: Duration = Duration::from_millis(10);
/// On the Control class, a ping is sent after this long without sending anything.
pub const PING_AFTER_MS: u64 = 500;
/// On a busy Control connection, the time between two pings that measure the round trip.
pub const MEASURE_EVERY_MS: u64 = 1_000;
/// Cap on the measured round-trip time, which limits all adaptive timeouts.
pub const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// On the Control class, a relay is sought after this long without receiving anything.
pub const SUSPECT_AFTER_MS: u64 = 1_500;
/// On the Control class, a peer counts as lost after this long without receiving anything.
pub const SILENCE_MS_MAX: u64 = 3_000;
/// Interval at which the timeouts above are checked.
pub const KEEP_ALIVE_TICK: Duration = Duration::from_millis(200);
/// Grace period for reading data that has already arrived before a timeout takes effect.
pub const SILENCE_RECHECK_DELAY: Duration = Duration::from_millis(100);
/// Initial and maximum delay between connection attempts.
pub const BACKOFF_FIRST: Duration = Duration::from_millis(20);
pub const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The connection is closed if sent data remains unacknowledged for this long.
pub const TCP_USER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns 16 fresh bytes from a source that the node seeds. Must never repeat a value.
pub type NonceSource = Arc<dyn Fn() -> [u8; 16] + Send + Sync>;

#[derive(Clone)]
pub struct TransportConfig {
    pub cluster_id: String,
    pub node_id: NodeId,
    /// Boot ID of this process.
    pub boot: u64,
    /// UUID of this node's data directory. A peer known under another UUID is rejected.
    pub node_uuid: u128,
    /// Number of starts from that directory, including this one.
    pub starts: u64,
    /// This node's data cannot be trusted. It participates in no Raft group and announces that to peers.
    pub quarantined: bool,
    pub secret: ClusterSecret,
    pub listen: SocketAddr,
    /// The address at which peers reach this node.
    pub advertised: NodeAddress,
    /// The other nodes. This node itself, if named, is skipped.
    pub peers: Vec<(NodeId, NodeAddress)>,
    /// Bytes queued per peer and class. Default 64 MiB.
    pub queue_bytes_max: usize,
    /// Bytes of one frame. Default 16 MiB, 1 KiB..=256 MiB.
    pub frame_bytes_max: usize,
    pub connect_timeout: Duration,
    pub clock: Arc<dyn Clock>,
    /// Link faults injected by drills.
    pub faults: Arc<Faults>,
    /// The cluster's feature level. Nodes that do not support it are rejected.
    pub level: Arc<CurrentLevel>,
    /// Source of handshake nonces and reconnect jitter.
    pub nonces: NonceSource,
}

impl TransportConfig {
    pub const QUEUE_BYTES_MAX: usize = 64 << 20;
    pub const FRAME_BYTES_MAX: usize = 16 << 20;
    pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

    /// Validates the configuration.
    pub(super) fn check(&self) -> std::io::Result<()> {
        let invalid = |text: &str| Err(std::io::Error::new(std::io::ErrorKind::InvalidInput, text.to_owned()));
        if self.cluster_id.is_empty() || self.cluster_id.len() > 255 {
            return invalid("cluster_id must have 1 to 255 bytes");
        }
        if self.secret.0.is_empty() {
            return invalid("secret is empty");
        }
        if !(1 << 10..=256 << 20).contains(&self.frame_bytes_max) {
            return invalid("frame_bytes_max must be 1 KiB to 256 MiB");
        }
        if self.queue_bytes_max < self.frame_bytes_max {
            return invalid("queue_bytes_max is smaller than one frame");
        }
        Ok(())
    }
}

/// The shared cluster secret, redacted in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret(pub Vec<u8>);

impl std::fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(…)")
    }
}
