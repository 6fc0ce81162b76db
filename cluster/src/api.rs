//! Plain request and response types of the cluster API. The operations are methods of [`crate::Cluster`].

mod alarms;
mod archive;
mod conflicts;
mod consumer_sessions;
mod dead_letters;
mod edges;
mod erasure;
mod feed;
mod job_executions;
mod live;
mod methods;
mod outbox;
mod packs;
mod replication;
mod search;
mod sorting;
mod usage;

use std::collections::BTreeMap;

use actors::device::{CloudToDeviceMessage, DeliveryOutcome, DeviceView, TakenMessage};
use actors::id::{DeviceId, NodeId, ShardId};
use actors::level::Level;
use actors::ports::Downlink;
use actors::time::Timestamp;
use actors::wire::receipt::Receipt;
use serde::{Deserialize, Serialize};

use crate::fitness::NodeHealthIssue;
pub use crate::raft::types::ShardProgress;
pub use alarms::{
    AlarmEntry, AlarmPage, AlarmQuery, DeviceAlarms, DeviceNotifications, GroupAggregates, NotificationCursor,
    NotificationPage, NotificationQuery, RuleNodeStats, RULE_GROUPS_MAX,
};
pub use archive::{
    manifest_shard, FeedExtent, ManifestCommit, ManifestHead, ManifestPage, ManifestQuery, ManifestRecords,
    TelemetryScanCursor, TelemetryScanPage,
};
pub use conflicts::{ConflictChanges, ConflictKey, ConflictQuery, ConflictRows, ConflictTotals};
pub use consumer_sessions::{ConsumerSession, SessionAction, SessionCommit};
pub use dead_letters::{
    DeadLetterChange, DeadLetterCount, DeadLetterCounts, DeadLetterHeader, DeadLetterId, DeadLetterPage,
    DeadLetterQuery, DeadLetterRecord, RouteKey, DEAD_LETTERS_MAX, DEAD_LETTER_BYTES_MAX,
};
pub use edges::{digest_of, ScopeEntry};
pub use erasure::{
    ErasureQuery, ErasureRecord, ErasureSearchPage, ErasureSelection, ErasureStep, ErasureSubject, ErasureTargets,
    PurgeStatus, ReplicaFindings, ReplicaSection, StoredIdentities,
};
pub use feed::{
    expired_records, partition_lag, ConditionalCommit, FeedCursor, FeedGroup, FeedGroupKey, FeedPage, FeedPartition,
    FeedQuery, FeedRun, FeedStart, CURSOR_METADATA_BYTES_MAX, FEED_GAP_MIN, FEED_GROUPS_MAX, GROUP_NAME_BYTES_MAX,
    ROUTE_GROUP_PREFIX,
};
pub use job_executions::{JobExecutionEntry, JobExecutionPage, JobExecutionQuery};
pub use live::{LiveEntry, LiveItem, LivePage, LiveQuery, WatchFilter};
pub use methods::{DeviceMethodResponse, MethodCall, MethodError, MethodReply, MethodResult, METHOD_BYTES_MAX};
pub use outbox::{
    OutboxChange, OutboxExtension, OutboxHeads, ParkedKey, ParkedRecord, QueueHead, QueueSpan, RecordTotal,
    UploadSettlement,
};
pub use packs::{PackPage, PackSlice, StoredTelemetryPage};
pub use replication::{
    epoch_of_term, term_in_epoch, CopyProgress, LogPosition, ReceiptHistory, ReplicationPage, ShardRole, TenantShard,
};
pub use search::{
    CountQuery, DeviceCount, DeviceQuery, FindQuery, FoundDevice, FoundPage, ListQuery, WireCountQuery, GROUPS_MAX,
    GROUP_BY_MAX, LABEL_BYTES_MAX,
};
pub use sorting::{DeviceOrder, FirstDevices, SortQuery, SortedPage, WireSortQuery};
pub use usage::{
    DeviceUsageRow, FailoverUsage, PeriodUsage, UsageCounts, UsageEvent, UsageRecovery, UsageReport, USAGE_RETENTION_MS,
};

/// Receives downlinks for the connections on this node. Called from any thread; must not block.
pub trait DownlinkSink: Send + Sync + 'static {
    fn deliver(&self, downlink: Downlink);

    /// Downlinks from shards led by `from` were lost in transit. The gateway must query those shards again.
    fn on_downlinks_lost(&self, from: NodeId) {
        let _ = from;
    }

    /// Passes a method call to the device's connection. `reply` is answered exactly once, now or later. The default
    /// drops it, which reports that the connection is not on this node.
    fn invoke(&self, call: MethodCall, reply: MethodReply) {
        drop((call, reply));
    }
}

/// Runs closures on an arbiter thread. `node` places its MQTT connections there, so that a message for a shard led on
/// the same arbiter stays on one thread.
pub type ArbiterHandle = actix_rt::ArbiterHandle;

/// The reason why a node failed to start. `node` maps the variants to exit codes.
#[derive(Debug, thiserror::Error)]
pub enum ClusterStartError {
    /// The data directory belongs to another cluster or node, or its id was used before (exit 74).
    #[error("{0}")]
    Identity(String),
    /// Corrupt data on disk: this replica must be rebuilt under a new node id (exit 74).
    #[error("data in {dir} is corrupt: {reason}")]
    Corrupt { dir: String, reason: String },
    /// Permission denied, disk full, or directory missing (exit 74).
    #[error("{what}: {source}")]
    Disk { what: String, source: std::io::Error },
    /// The peer port is in use (exit 69).
    #[error("cannot listen on {addr}: {source}")]
    Listen {
        addr: std::net::SocketAddr,
        source: std::io::Error,
    },
    #[error("{0}")]
    Other(String),
    /// Corruption was detected and recorded. Restart immediately; the next start handles it.
    #[error("{0}")]
    RestartRequired(String),
    /// The data is encrypted, and a key is missing (exit 65).
    #[error(transparent)]
    MissingKey(#[from] DataKeyError),
}

/// The client addresses of a node as `HOST:PORT`, by listener name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenerAddresses(pub BTreeMap<String, String>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryQuery {
    pub after_seq: u64,
    pub from: Option<Timestamp>,
    /// Exclusive.
    pub to: Option<Timestamp>,
    /// 1..=1000
    pub limit: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryRow {
    pub seq: u64,
    pub enqueued_at: Timestamp,
    pub receipt: Receipt,
    pub will: bool,
    pub telemetry: actors::device::TelemetryMessage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryPage {
    pub rows: Vec<TelemetryRow>,
    /// The `after_seq` for the next page; `None` if this is the last page.
    pub next: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DevicePage {
    pub devices: Vec<DeviceView>,
    pub next: Option<DeviceId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageSelection {
    /// Queued and in-flight messages, in delivery order.
    Queue,
    /// Dead letters, in the order in which they were queued.
    Dead,
    /// The message with this id, in either list.
    Id(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageQuery {
    pub which: MessageSelection,
    /// Exclusive.
    pub after_number: u64,
    /// 1..=1000
    pub limit: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageState {
    Queued,
    /// Sent to the live connection but not yet settled.
    Delivering,
    Dead {
        reason: DeliveryOutcome,
        at: Timestamp,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageRow {
    pub number: u64,
    pub state: MessageState,
    pub enqueued_at: Timestamp,
    /// `None` for a dead letter.
    pub expires_at: Option<Timestamp>,
    pub deliveries: u16,
    /// Receipt of the write that first queued the message.
    pub receipt: Receipt,
    pub message: CloudToDeviceMessage,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagePage {
    pub rows: Vec<MessageRow>,
    /// The `after_number` for the next page; `None` if this is the last page.
    pub next: Option<u64>,
}

/// The final outcome of a cloud-to-device message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedbackRow {
    pub seq: u64,
    pub message_id: String,
    pub outcome: DeliveryOutcome,
    pub at: Timestamp,
    pub enqueued_at: Timestamp,
    pub deliveries: u16,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedbackPage {
    pub rows: Vec<FeedbackRow>,
    /// The seq after which the next page starts; `None` if this is the last page.
    pub next: Option<u64>,
}

/// A connection's request for queued messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeMessages {
    pub generation: u64,
    /// Numbers of the messages that the connection holds and has not settled.
    pub held: Vec<u64>,
    pub count_max: u16,
}

/// The messages for a connection, in delivery order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagesTaken {
    pub messages: Vec<(TakenMessage, CloudToDeviceMessage)>,
    /// Whether the queue contains more messages.
    pub more: bool,
    /// The number of messages that were dead-lettered instead of delivered.
    pub ended: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReceiptState {
    Committed,
    Absent,
    Unknown,
    /// Another stamp may have acknowledged the write, but had not replicated it at the failover.
    Unreplicated,
    /// The write was unreplicated, and has been recovered from the other stamp since.
    Recovered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    Up,
    Draining,
    /// Unreachable from its peers.
    Down,
    /// Some of its replicas lost their state and are being rebuilt from other nodes.
    Rebuilding,
    /// Its durable Raft state is lost or suspect. It is quarantined until it is repaired.
    Damaged,
    /// Has an id but has not started yet.
    Joining,
    /// Its replicas are being moved to other nodes.
    Leaving,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClusterStatus {
    pub epoch: u64,
    pub cluster_id: String,
    /// The node that produced this status.
    pub answered_by: NodeId,
    pub nodes: Vec<ClusterNodeStatus>,
    pub shards: Vec<ShardGroupStatus>,
    /// The status of the catalog's Raft group.
    pub catalog: ShardGroupStatus,
    pub replication: u8,
    /// Progress of replica moves toward the target placement, if any are pending.
    #[serde(default)]
    pub moving: Option<ReplicaMoveProgress>,
    /// The id that the next node will get.
    pub next_node: NodeId,
    /// The active feature level; see `docs/operate/upgrade.md`.
    #[serde(default)]
    pub level: Level,
    /// Ids and times of join tokens, without the secrets.
    #[serde(default)]
    pub tokens: Vec<TokenStatus>,
}

/// Progress of replica moves.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReplicaMoveProgress {
    pub since: Timestamp,
    /// The number of replicas to move since `since`. `done` counts those that have arrived.
    pub total: u32,
    pub done: u32,
    /// Remaining time, estimated from the completed moves; `None` until the first one completes.
    pub left_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenStatus {
    pub id: String,
    pub created: Timestamp,
    pub expires: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClusterNodeStatus {
    pub id: NodeId,
    pub zone: String,
    pub state: NodeState,
    pub version: String,
    /// The highest feature level that the node supports.
    #[serde(default)]
    pub level: Level,
    pub mqtt: String,
    pub http: String,
    pub peer: String,
    pub leads: u32,
    /// The number of shards of which the node may have a replica.
    pub replicas: u32,
    /// The node's fault, if it has one.
    pub fault: Option<String>,
    /// Description of corruption that was repaired.
    pub repaired: Option<String>,
    /// `None` if the node is unreachable.
    pub scrub: Option<ScrubReport>,
    /// The health problems that the node reports about itself.
    #[serde(default)]
    pub unfit: Vec<NodeHealthIssue>,
    /// Whether devices should be routed to the node.
    #[serde(default)]
    pub ready: bool,
}

/// Progress of the scrubber, which verifies all data stored on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubReport {
    pub running: bool,
    /// Passes since the node started that found no corruption.
    pub passes: u64,
    /// Bytes read since the node started.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShardGroupStatus {
    pub id: ShardId,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    /// The applied index on the node that produced this status.
    pub applied: u64,
    pub committed: u64,
    /// How many entries each replica is behind the leader. Only the leader knows this.
    pub lag: Vec<(NodeId, u64)>,
    /// The reason why this replica does not participate, if any.
    pub fault: Option<String>,
    /// The target voters, with the preferred leader first.
    pub target: Vec<NodeId>,
    /// `None` without a leader, or if it runs an earlier version. Fetched with a separate request.
    #[serde(skip)]
    pub progress: Option<ShardProgress>,
}

impl ShardGroupStatus {
    /// The status of a shard for which no information is available.
    pub fn unknown(id: ShardId) -> Self {
        Self {
            id,
            leader: None,
            term: 0,
            voters: Vec::new(),
            learners: Vec::new(),
            applied: 0,
            committed: 0,
            lag: Vec::new(),
            fault: None,
            target: Vec::new(),
            progress: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStateDigest {
    pub node: NodeId,
    pub applied: Option<u64>,
    /// The xxh3-128 of all rows of the shard, in hexadecimal.
    pub digest: Option<String>,
    pub error: Option<String>,
}

/// The data cannot be decrypted. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum DataKeyError {
    #[error("the data in {} is encrypted with the root key {root}, which this node does not have", dir.display())]
    RootKey { dir: std::path::PathBuf, root: String },
    #[error("the data is encrypted, but its data keys in {} cannot be read: {source}", file.display())]
    KeyFile {
        file: std::path::PathBuf,
        source: std::io::Error,
    },
}
