//! Consumer groups: their committed offsets and their lag.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A consumer group's offset in one partition.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CursorView {
    pub topic: String,
    pub shard: u16,
    /// Offset of the next record to read.
    pub next: u64,
    /// Consumer lag in records; null if the shard did not respond.
    pub behind: Option<u64>,
    /// Unread records that retention has deleted, at most 65,536 in a restored cluster; null if the shard did not
    /// respond.
    pub expired: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct GroupView {
    pub name: String,
    /// Time of the last offset commit.
    pub at: String,
    pub cursors: Vec<CursorView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = GroupList)]
pub struct ConsumerGroupListView {
    pub items: Vec<GroupView>,
}

/// New offsets for a consumer group.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = CursorsGiven)]
pub struct OffsetResetBody {
    /// Position for all partitions: `oldest`, `end`, or a timestamp.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The topics that `to` applies to. Default: those that the group has read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topics: Option<Vec<String>>,
    /// Offset of the next record, by topic and shard.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cursors: BTreeMap<String, BTreeMap<String, u64>>,
}

impl GroupView {
    /// Returns the lag in records over all partitions, or `None` if a shard did not respond.
    pub fn lag(&self) -> Option<u64> {
        self.cursors.iter().map(|cursor| cursor.behind).sum()
    }

    /// Returns the unread records that retention has deleted, or `None` if a shard did not respond.
    pub fn expired(&self) -> Option<u64> {
        self.cursors.iter().map(|cursor| cursor.expired).sum()
    }
}
