//! Types for a tenant's archive manifest, and for reading the telemetry that is not archived yet. All require
//! [`actors::level::Level::ARCHIVE`].

use std::collections::BTreeMap;

use actors::feed::TelemetryRecord;
use actors::id::{DeviceId, ShardId, ShardMap, TenantId};
use serde::{Deserialize, Serialize};

use super::FeedGroupKey;

/// The shard that stores a tenant's manifest.
pub fn manifest_shard(tenant: TenantId, shards: ShardMap) -> ShardId {
    let name = "archive".to_owned();
    FeedGroupKey { tenant, name }.shard(shards)
}

/// Records by name; `None` is a deleted record. The cluster does not interpret them.
pub type ManifestRecords = BTreeMap<String, Option<String>>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestHead {
    /// The number of commits.
    pub revision: u64,
    /// The telemetry feed is retained from these offsets on, and entirely for a shard without one.
    pub retain_from: BTreeMap<ShardId, u64>,
}

/// Takes effect, as a whole, only if `head.revision` follows the current revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestCommit {
    pub tenant: TenantId,
    pub head: ManifestHead,
    pub records: ManifestRecords,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ManifestQuery {
    Head,
    /// The records that changed after a revision. All of them or none.
    ChangedSince(u64),
    /// The next records after a name.
    After(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestPage {
    pub head: ManifestHead,
    pub records: ManifestRecords,
    /// Whether no requested record is missing.
    pub is_complete: bool,
}

/// A position in a scan of a shard's telemetry: after this message.
pub type TelemetryScanCursor = (DeviceId, u64);

/// Retained telemetry of a tenant in one shard, ordered by device and seq.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryScanPage {
    pub records: Vec<TelemetryRecord>,
    pub next: Option<TelemetryScanCursor>,
}

/// The extent of a telemetry feed, including everything that was acknowledged before the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedExtent {
    pub oldest: u64,
    pub end: u64,
    /// The term and index of an applied log entry. Records from `end` on come from later entries.
    pub applied: (u64, u64),
}
