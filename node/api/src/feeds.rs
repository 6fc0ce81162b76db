//! Feeds: the ordered telemetry and change records of each shard.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

/// One shard's partition of a feed.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FeedPartView {
    pub shard: u16,
    /// Offset of the oldest retained record.
    pub oldest: u64,
    /// The offset after the newest record.
    pub end: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FeedView {
    pub topic: String,
    pub parts: Vec<FeedPartView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FeedRecord {
    /// The record's offset in this feed and shard. Offsets have a gap after a restore from backup.
    pub number: u64,
    /// The record, in the format of a live event.
    #[schema(value_type = Object)]
    pub event: Box<RawValue>,
}

/// A page of records from one shard's feed.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FeedRecords {
    pub items: Vec<FeedRecord>,
    /// The `after` value for the next request; null if the feed has had no records yet.
    pub next: Option<u64>,
    /// Offset of the oldest retained record. Earlier records have been deleted.
    pub oldest: u64,
    pub end: u64,
    /// Whether the requested offset was before `oldest`, so that records were missed.
    pub missed: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct FeedParams {
    /// Offset of the last record already read.
    pub after: Option<String>,
    /// Where to start if `after` is not given: `oldest` (the default), `end`, or a timestamp.
    pub from: Option<String>,
    /// How long to wait for new records, such as `20s`. Default: do not wait.
    pub wait: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}
