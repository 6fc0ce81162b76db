//! Types for reading a shard's feed by offset, and for the offsets of consumer groups.

use std::collections::BTreeMap;

use actors::feed::{self, FeedId, FeedTopic};
use actors::id::{ShardId, ShardMap, TenantId};
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

/// Maximum number of consumer groups per tenant and shard, excluding those of routes.
pub const FEED_GROUPS_MAX: usize = 100;
/// Name prefix of the group that stores a route's offsets.
pub const ROUTE_GROUP_PREFIX: &str = "route/";
/// Maximum length of a group name.
pub const GROUP_NAME_BYTES_MAX: usize = 255;
/// Maximum size of the metadata that a consumer may commit with an offset.
pub const CURSOR_METADATA_BYTES_MAX: usize = 1024;

/// The smallest gap that a restore leaves in the offsets of a feed. A shorter distance is an exact count of records.
pub const FEED_GAP_MIN: u64 = 1 << 16;

/// The start position of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedStart {
    /// The record at this offset, or the next one that exists.
    Number(u64),
    /// The first record at or after this time.
    Time(Timestamp),
    Oldest,
    /// Only records written from now on.
    End,
    /// Measures consumer lag across the gaps that restores leave: `end - from` of the response is the number of
    /// retained records from this offset on. Use it with `bytes_max` 0. Requires
    /// [`actors::level::Level::RESTORE_PAUSE`].
    Backlog(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedQuery {
    pub shard: ShardId,
    pub feed: FeedId,
    pub from: FeedStart,
    /// With 0, only the start and end offsets are returned. Otherwise at least one record is returned, if there is any.
    pub bytes_max: u64,
    /// How long to wait for a record; capped at a few seconds.
    pub wait_ms: u64,
}

impl FeedQuery {
    /// A read that does not wait for records.
    pub fn new(shard: ShardId, feed: FeedId, from: FeedStart, bytes_max: u64) -> Self {
        Self {
            shard,
            feed,
            from,
            bytes_max,
            wait_ms: 0,
        }
    }
}

/// A range of records from a feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPage {
    /// The oldest retained offset. A consumer that requested an earlier one has missed records.
    pub oldest: u64,
    /// The offset after the newest record.
    pub end: u64,
    /// The offset that the next record will get. A request for a later offset refers to a different feed.
    pub upcoming: u64,
    /// The start of the response: the offset of its first record, or the offset to request again.
    pub from: u64,
    /// In offset order. Offsets are consecutive within a run; there may be a gap between runs.
    pub runs: Vec<FeedRun>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedRun {
    /// The offset of the first record.
    pub first: u64,
    /// See [`feed::split`].
    #[serde(with = "serde_bytes")]
    pub records: Vec<u8>,
}

impl FeedPage {
    /// Each record's offset and bytes.
    pub fn records(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.runs
            .iter()
            .flat_map(|run| (run.first..).zip(feed::split(&run.records)))
    }

    /// The offset to read next.
    pub fn next(&self) -> u64 {
        self.records().last().map_or(self.from, |(number, _)| number + 1)
    }

    pub fn bytes(&self) -> usize {
        self.runs.iter().map(|run| run.records.len()).sum()
    }
}

/// Consumer lag in one partition: the number of records from `next` to `end`. After a restore or failover (`has_gaps`),
/// a long distance may include a gap, so `read` is used to count the records. Returns `None` if that read fails.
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

/// The number of records from `next` on that retention has deleted. They are indistinguishable from the gap that a
/// restore leaves, so the count is capped in a restored cluster.
pub fn expired_records(next: u64, oldest: u64, has_gaps: bool) -> u64 {
    let distance = oldest.saturating_sub(next);
    if has_gaps {
        distance.min(FEED_GAP_MIN)
    } else {
        distance
    }
}

/// A partition: one topic in one shard, within the group's tenant.
pub type FeedPartition = (FeedTopic, ShardId);

/// A commit that takes effect only if none of its partitions has been changed since it was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionalCommit {
    pub cursors: BTreeMap<FeedPartition, FeedCursor>,
    /// The offsets of those partitions as they were read. A partition without one had none.
    pub expected: BTreeMap<FeedPartition, FeedCursor>,
}

impl ConditionalCommit {
    /// Replaces offsets of `read`.
    pub fn new(read: &FeedGroup, cursors: BTreeMap<FeedPartition, FeedCursor>) -> Self {
        let mut expected = read.cursors.clone();
        expected.retain(|partition, _| cursors.contains_key(partition));
        Self { cursors, expected }
    }
}

/// The committed offset of a consumer group in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedCursor {
    /// The offset of the next record to consume.
    pub next: u64,
    /// Metadata supplied by the consumer.
    pub metadata: String,
}

impl FeedCursor {
    /// A value of `next` that means no offset. Commits can replace cursors but cannot remove them.
    pub const UNSET: u64 = u64::MAX;

    /// A cursor without metadata.
    pub fn at(next: u64) -> Self {
        Self {
            next,
            ..Self::default()
        }
    }
}

/// The committed offsets of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedGroup {
    /// Time of the last commit.
    pub at: Timestamp,
    pub cursors: BTreeMap<FeedPartition, FeedCursor>,
}

impl FeedGroup {
    /// See [`FeedCursor::UNSET`].
    pub fn remove_unset_cursors(&mut self) {
        self.cursors.retain(|_, cursor| cursor.next != FeedCursor::UNSET);
    }
}

/// Identifies a consumer group. All its state is stored in one shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FeedGroupKey {
    pub tenant: TenantId,
    pub name: String,
}

impl FeedGroupKey {
    /// Whether the group stores the offsets of a route.
    pub fn is_route(&self) -> bool {
        self.name.starts_with(ROUTE_GROUP_PREFIX)
    }

    /// HTTP clients remove the path segments `.` and `..`, so they could not address a group with such a name.
    pub fn is_dot_segment(&self) -> bool {
        matches!(self.name.as_str(), "." | "..")
    }

    /// The shard that stores the group's offsets.
    pub fn shard(&self, shards: ShardMap) -> ShardId {
        shards.shard_of_encoded(&codec::encode(&(self.tenant.original(), &self.name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored offsets depend on this: a consumer group maps to the same shard in every release.
    #[test]
    fn consumer_groups_keep_their_shard() {
        for (tenant, name, count, expected) in [
            (1, "billing", 16, 10),
            (2, "billing", 16, 8),
            (1, "route/archive", 64, 3),
            (1, "billing", 1000, 778),
        ] {
            let (tenant, name) = (TenantId(tenant), name.to_owned());
            let group = FeedGroupKey { tenant, name };
            assert_eq!(group.shard(ShardMap::new(count)), ShardId(expected), "{group:?}");
        }
    }
}
