//! Per-shard feeds: all committed changes as numbered records in commit order, kept for a retention period
//! (`docs/internals/adr/0058`).
//!
//! [`FeedWriter`] writes records while the log is applied, so every replica has a complete copy. [`page`] reads from
//! any replica, and [`ConsumerGroupStore`] stores consumer group offsets. Each replica applies [retention](trimming)
//! independently.

pub(crate) mod backlog;
mod change;
pub mod dead_letters;
mod erasing;
mod groups;
#[cfg(test)]
mod groups_tests;
pub mod manifests;
mod reading;
#[cfg(test)]
mod tests;
pub mod trimming;
mod waiters;
mod writing;

pub use change::ShardCommand;
pub use erasing::{erase, erase_offsets};
pub use groups::ConsumerGroupStore;
pub use reading::{page, WAIT_MAX};
pub use waiters::FeedWaiters;
pub use writing::{BatchIndexEntry, FeedEnd, FeedHead, FeedWriter};

use actors::level::Level;

use crate::config::ClusterConfig;
use crate::raft::group::RaftGroup;

/// Whether the shards that this node leads should write feeds.
pub fn are_enabled(config: &ClusterConfig, level: Level) -> bool {
    !config.policy.retention().limits.feed.age.is_zero() && level >= Level::FEEDS
}

/// Enables feeds on a shard if necessary. Returns `false` if that requires leadership and this node is not the leader.
pub async fn enable(group: &RaftGroup) -> bool {
    group.shared.has_feeds() || group.change_feeds(&ShardCommand::EnableFeeds).await.is_ok()
}
