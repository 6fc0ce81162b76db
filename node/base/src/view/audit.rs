//! Audit log hash chains as returned by the API, exported to files and verified.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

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
