//! The audit log: search results, and the hash chains that prove the log is complete.
//!
//! [`ChainView`] and [`ChainItem`] are also the lines of an exported log. Unlike other responses they reject unknown
//! fields, because verification would otherwise accept content that no hash covers.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChainView {
    /// `TENANT-SHARD`, `TENANT-catalog` or `TENANT-refusals`; tenant 0 is the cluster itself.
    pub chain: String,
    /// Sequence number of the oldest retained record.
    pub first: u64,
    /// Hash of the record before `first`; zeros if there was none.
    pub anchor: String,
    /// Sequence number of the newest record.
    pub last: u64,
    /// Hash of the newest record.
    pub hash: String,
}

/// An audit record with the fields that are hashed; see docs/reference/formats.md.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChainItem {
    pub chain: String,
    pub seq: u64,
    pub at_ms: u64,
    pub kind: String,
    pub who: String,
    pub name: String,
    pub from: String,
    pub node: u64,
    pub what: String,
    pub object: String,
    /// JSON, or empty.
    pub before: String,
    pub after: String,
    pub count: u64,
    pub since_ms: u64,
    pub until_ms: u64,
    /// Hash of the previous record.
    pub previous: String,
    pub hash: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RecordView {
    /// The record's chain. `seq` is its number in that chain, starting at 1.
    pub chain: String,
    pub seq: u64,
    pub at: String,
    /// `changed`, `read` (a secret was read, or a device method was called) or `refused`.
    pub kind: String,
    /// The actor: `config`, `token:ID`, `join:ID`, `enrollment:ID`, `device:ID`, `node-N`, `nobody`, or `others`.
    pub who: String,
    /// The token's name.
    pub name: String,
    /// The client address, as seen by the node.
    pub from: String,
    /// The node that received the request.
    pub node: u64,
    pub what: String,
    /// The affected object, such as `device lamp`.
    pub object: String,
    /// The state before the change; null if there was none.
    #[schema(value_type = Object, nullable)]
    pub before: Option<Box<RawValue>>,
    #[schema(value_type = Object, nullable)]
    pub after: Option<Box<RawValue>>,
    /// Number of similar events in this record, the first at `since` and the last at `until`.
    pub count: u64,
    pub since: String,
    pub until: String,
    pub hash: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AuditList {
    /// Ordered by time.
    pub items: Vec<RecordView>,
    /// Cursor for the next page; null on the last page.
    pub next: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChainList {
    pub chains: Vec<ChainView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChainPage {
    #[serde(flatten)]
    pub head: ChainView,
    pub items: Vec<ChainItem>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct AuditListParams {
    /// Start time: RFC 3339, milliseconds since the Unix epoch, or relative, such as `-24h`.
    pub since: Option<String>,
    /// End time, exclusive.
    pub until: Option<String>,
    /// The actor as it appears in the records, such as `token:0123456789ab`.
    pub who: Option<String>,
    /// A substring of the operation, such as `PATCH` or `/twin`.
    pub what: Option<String>,
    /// Device id.
    pub device: Option<String>,
    /// The affected object, such as `node 2`.
    pub object: Option<String>,
    /// `changed`, `read` or `refused`.
    pub kind: Option<String>,
    /// `asc` (the default), or `desc` for the newest records first.
    pub order: Option<String>,
    /// 1 to 1000; default 100.
    pub limit: Option<String>,
    pub cursor: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ChainsParams {
    /// Read this node's replicas, which may be stale. Default: read from the leaders, including everything committed.
    pub node: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ChainParams {
    /// Only records after this sequence number.
    pub after: Option<String>,
    /// 1 to 1000; default 100.
    pub limit: Option<String>,
    /// Read this node's replica, which may be stale. Default: read from the leader.
    pub node: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}
