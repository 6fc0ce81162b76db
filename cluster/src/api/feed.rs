//! The feed of a shard, as those see it who read it from where they stopped.

use std::collections::BTreeMap;

use actors::feed::{self, FeedId, FeedTopic};
use actors::id::{ShardId, TenantId};
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

/// Consumer groups of one tenant in one shard, without those of routes; a further one is refused.
pub const FEED_GROUPS_MAX: usize = 100;
/// The name of the group that holds a route's offsets begins with this.
pub const ROUTE_GROUP_PREFIX: &str = "route/";
/// A group's name.
pub const GROUP_NAME_BYTES_MAX: usize = 255;
/// What a consumer may keep with its place.
pub const CURSOR_METADATA_BYTES_MAX: usize = 1024;

/// The smallest gap that a restore leaves in the numbers of a feed. A shorter distance is an exact count of records.
pub const FEED_GAP_MIN: u64 = 1 << 16;

/// Where to begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedStart {
    /// The record of this number, or the next one that is there.
    Number(u64),
    /// The first record that is not older.
    Time(Timestamp),
    Oldest,
    /// Only what comes from now on.
    End,
    /// Measures consumer lag across the gaps that restores leave: `end - from` of the answer is the count of retained
    /// records from this number on. Use it with `bytes_max` 0. From [`actors::level::Level::RESTORE_PAUSE`] on.
    Backlog(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedQuery {
    pub shard: ShardId,
    pub feed: FeedId,
    pub from: FeedStart,
    /// 0: only says where the feed begins and ends. Otherwise at least one record is told, if there is any.
    pub bytes_max: u64,
    /// How long to wait for a record, at most some seconds.
    pub wait_ms: u64,
}

/// A stretch of a feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPage {
    /// Whoever asked for an earlier record has missed some: they are no longer kept.
    pub oldest: u64,
    /// The number after the newest record.
    pub end: u64,
    /// What the next record gets. Whoever asks for a later one means another feed.
    pub upcoming: u64,
    /// Where the answer begins: the first record below, or where to ask again.
    pub from: u64,
    /// In order. Numbers follow one another within a run; between two there may be a leap.
    pub runs: Vec<FeedRun>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedRun {
    /// The number of its first record.
    pub first: u64,
    /// See [`feed::split`].
    #[serde(with = "serde_bytes")]
    pub records: Vec<u8>,
}

impl FeedPage {
    /// Each record's number and bytes.
    pub fn records(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.runs
            .iter()
            .flat_map(|run| (run.first..).zip(feed::split(&run.records)))
    }

    /// Where to go on.
    pub fn next(&self) -> u64 {
        self.records().last().map_or(self.from, |(number, _)| number + 1)
    }

    pub fn bytes(&self) -> usize {
        self.runs.iter().map(|run| run.records.len()).sum()
    }
}

/// Consumer lag in one partition: the records from `next` to `end`. In a restored cluster (`has_gaps`) a long distance
/// may include a gap, and `read` then counts the records. `None`: that read failed.
pub async fn partition_lag<E, F: std::future::Future<Output = Result<FeedPage, E>>>(
    (next, end): (u64, u64),
    has_gaps: bool,
    read: impl FnOnce(FeedStart) -> F,
) -> Option<u64> {
    let distance = end.saturating_sub(next);
    if !has_gaps || distance < FEED_GAP_MIN {
        return Some(distance);
    }
    let page = read(FeedStart::Backlog(next)).await.ok()?;
    Some(page.end.saturating_sub(page.from))
}

/// One shard's feed of the group's tenant.
pub type FeedPartition = (FeedTopic, ShardId);

/// How far a consumer group has come with one part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedCursor {
    /// The record that it wants next.
    pub next: u64,
    /// Its own words.
    pub metadata: String,
}

impl FeedCursor {
    /// A value of `next` that means no offset. Commits can replace cursors, but not remove them.
    pub const UNSET: u64 = u64::MAX;
}

/// How far a consumer group has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedGroup {
    /// When it last told.
    pub at: Timestamp,
    pub cursors: BTreeMap<FeedPartition, FeedCursor>,
}

impl FeedGroup {
    /// See [`FeedCursor::UNSET`].
    pub fn remove_unset_cursors(&mut self) {
        self.cursors.retain(|_, cursor| cursor.next != FeedCursor::UNSET);
    }
}

/// A group of the cluster. All that is known of it lies in one shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FeedGroupKey {
    pub tenant: TenantId,
    pub name: String,
}

impl FeedGroupKey {
    /// Whether the group holds the offsets of a route.
    pub fn is_route(&self) -> bool {
        self.name.starts_with(ROUTE_GROUP_PREFIX)
    }

    /// HTTP clients remove the path segments `.` and `..`, so they could not address a group of such a name.
    pub fn is_dot_segment(&self) -> bool {
        matches!(self.name.as_str(), "." | "..")
    }

    /// The one that keeps how far the group has come.
    pub fn shard(&self, shards: u16) -> ShardId {
        let hash = xxhash_rust::xxh3::xxh3_64(&codec::encode(self));
        let shard = hash % u64::from(shards.max(1));
        ShardId(u16::try_from(shard).expect("there are fewer shards than that"))
    }
}
