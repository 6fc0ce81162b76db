//! Dead letters: records that a route skipped because its destination rejected them (`docs/internals/adr/0072`).
//!
//! These types are stored and exchanged from [`actors::level::Level::DEAD_LETTERS`] on: append variants only.

use actors::feed::FeedTopic;
use actors::id::{DeviceId, ShardId, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Maximum number of dead letters per tenant and shard.
pub const DEAD_LETTERS_MAX: usize = 1_000;
/// Maximum total size of their records.
pub const DEAD_LETTER_BYTES_MAX: u64 = 4 << 20;

/// A route, by tenant and name.
pub type RouteKey = (TenantId, String);
/// The feed and number of the skipped record. Unique within one route and shard.
pub type DeadLetterId = (FeedTopic, u64);

/// A dead letter without its record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterHeader {
    pub device: DeviceId,
    /// When the record was committed to the feed.
    pub stored_at: Timestamp,
    /// When the destination last rejected it.
    pub rejected_at: Timestamp,
    pub reason: String,
    /// Size of the record.
    pub bytes: u64,
    /// A replay was requested and has not finished.
    pub is_replaying: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterRecord {
    pub id: DeadLetterId,
    pub header: DeadLetterHeader,
    /// The record as stored in the feed; see [`actors::feed::Record::read`]. Empty unless the query requested records.
    #[serde(with = "serde_bytes")]
    pub record: Vec<u8>,
}

/// A change to the dead letters of one route in one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetterChange {
    /// `revision` is the revision of the route's definition.
    Add { revision: u64, letter: DeadLetterRecord },
    /// Marks one dead letter, or all of them, for replay.
    Replay(Option<DeadLetterId>),
    /// The destination rejected a replayed record again.
    ReplayFailed {
        id: DeadLetterId,
        at: Timestamp,
        reason: String,
    },
    /// Removes one dead letter, or all of them together with the count of dropped ones.
    Purge(Option<DeadLetterId>),
    /// The route does not exist in this version of the definitions. Has no effect on the list of a route that was
    /// defined later, so a node with a stale catalog cannot remove it.
    RouteRemoved { version: u64 },
}

/// The size of one route's list in one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterCount {
    pub route: RouteKey,
    /// The newest revision of the route that added to the list.
    pub revision: u64,
    pub records: u64,
    /// How many of `records` are marked for replay.
    pub replaying: u64,
    /// The number evicted from a full list since the entire list was last purged.
    pub dropped: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterCounts(pub Vec<(ShardId, DeadLetterCount)>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterQuery {
    pub route: RouteKey,
    /// The first id to return.
    pub from: Option<DeadLetterId>,
    pub only_replaying: bool,
    pub with_records: bool,
    pub limit: u32,
}

/// Ordered by id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterPage(pub Vec<DeadLetterRecord>);
