//! Configuration of a node's cluster layer. `node_config` parses and validates the file.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actors::id::NodeId;
pub use actors::retention::FeedLimits;
use actors::shell::LivePolicy;

use crate::address::NodeAddress;
use crate::raft::group::RaftSettings;
use crate::raft::leader_liveness::HeartbeatTiming;
use crate::transport::tls::PeerTls;
pub use crate::transport::ClusterSecret;

/// The value of [`ClusterConfig::log_entries_retained`] in production.
pub const LOG_ENTRIES_RETAINED: u64 = 500;

#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// Random seed for this process, from which ids, nonces and timers are derived.
    pub seed: [u8; 32],
    /// Peers and data directories with a different cluster id are rejected.
    pub cluster_id: String,
    /// Shared by all nodes; authenticates peers in the transport handshake.
    pub secret: ClusterSecret,
    pub node_id: NodeId,
    /// Listen address for peer connections.
    pub listen: SocketAddr,
    /// This node's advertised addresses and zone.
    pub me: ClusterMember,
    /// The initial members, including this node. Empty for a node that joined later. After bootstrap, the catalog
    /// defines membership.
    pub members: Vec<ClusterMember>,
    pub bootstrap: BootstrapRules,
    /// The uuid for an empty data directory. `None` generates a random one.
    pub fresh_uuid: Option<u128>,
    pub data_dir: PathBuf,
    /// Fixed when the cluster is created. 1..=1024.
    pub shards: u16,
    /// Replicas per shard of a new cluster. 1..=7, at most the number of initial members.
    pub replication: u8,
    /// Arbiter threads that run shards and gateways. 1..=256.
    pub workers: usize,
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
    pub batching_delay: BatchingDelay,
    /// How long a gateway may be unreachable before its devices are marked offline.
    pub gateway_grace: Duration,
    /// The policy applied to devices. Can be reloaded at runtime.
    pub policy: LivePolicy,
    /// Maximum pending commands per shard. Further commands fail with `Overloaded`.
    pub shard_queue_max: usize,
    /// Idle time after which a device is evicted from memory.
    pub passivate_after: Duration,
    /// Maximum active devices per shard. Above it, the longest idle are passivated immediately.
    pub active_devices_max: usize,
    /// Size of the RocksDB block cache.
    pub block_cache_bytes: usize,
    pub compaction_threads: u16,
    /// Table files that RocksDB keeps open.
    pub open_files_max: u32,
    /// Memory for the applied state of recently changed devices, over all replicas.
    pub device_cache_bytes: usize,
    pub encryption: crate::data_keys::EncryptionMode,
    /// Maximum time before applied state is flushed to disk; the log is retained until then. 1 s..=10 min.
    pub flush_interval: Duration,
    /// Log entries that each group retains below its flushed state, for slightly lagging followers.
    pub log_entries_retained: u64,
    pub catch_up: CatchUpSettings,
    /// Interval between scrubs of all stored data. 1 min..=30 days.
    pub scrub_interval: Duration,
    /// Skips fsync of the log. Exists only to show that the power-cut test detects this.
    pub unsafe_skip_log_fsync: bool,
    /// Skips fsync of votes, for the same purpose.
    pub unsafe_skip_vote_fsync: bool,
    /// Whether fault leases may be installed in this node; see [`crate::faults`].
    pub allow_drills: bool,
    /// Mutual TLS between nodes, in addition to the secret. `None` means plaintext.
    pub peer_tls: Option<Arc<PeerTls>>,
    /// Set if this node is an edge, which is a cluster of one node and one shard.
    pub edge: Option<Arc<crate::edge_admission::EdgeAdmission>>,
}

/// The longest time that a deferrable command waits for others to share its commit (`docs/internals/adr/0113`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchingDelay(pub Duration);

impl BatchingDelay {
    /// The smaller part, because a frame costs much less than a log entry.
    pub fn at_gateway(self) -> Duration {
        self.0 / 8
    }

    pub fn at_leader(self) -> Duration {
        self.0 - self.at_gateway()
    }
}

/// How initial members with empty directories establish that their cluster is new.
#[derive(Clone, Copy, Debug, Default)]
pub struct BootstrapRules {
    /// The operator has declared the cluster new, so a majority of the other members is enough.
    pub is_requested: bool,
    /// First give nodes that have joined later the time to call.
    pub listens_first: bool,
}

impl ClusterConfig {
    pub(crate) fn raft(&self) -> RaftSettings {
        RaftSettings {
            cluster_id: self.cluster_id.clone(),
            node_id: self.node_id,
            timing: HeartbeatTiming {
                heartbeat: self.heartbeat,
                election_min: self.election_min,
                election_max: self.election_max,
            },
            log_entries_retained: self.log_entries_retained,
        }
    }
}

/// What a node spends on replicas that are behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatchUpSettings {
    /// Disk space for log entries that a lagging replica still needs.
    pub log_retention_bytes: u64,
    /// Rate limit for all snapshots that the node sends.
    pub snapshot_bytes_per_second: u64,
}

impl Default for CatchUpSettings {
    fn default() -> Self {
        Self {
            log_retention_bytes: 2 << 30,
            snapshot_bytes_per_second: 32 << 20,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterMember {
    pub id: NodeId,
    pub peer: NodeAddress,
    pub mqtt: NodeAddress,
    pub http: NodeAddress,
    pub zone: String,
}
