//! The feed of each shard: every committed change in the order of commitment, numbered, kept for a while
//! (`docs/adr/0058`).
//!
//! [`FeedWriter`] writes it as part of applying the log, so every replica has it and none has a hole; [`page`] reads it at
//! any of them, and [`ConsumerGroupStore`] keeps how far whoever reads it has come. Old records are [removed](trimming) by each
//! replica for itself.

pub(crate) mod backlog;
mod change;
pub mod dead_letters;
mod erasing;
mod groups;
#[cfg(test)]
mod groups_tests;
mod reading;
#[cfg(test)]
mod tests;
pub mod trimming;
mod writing;

pub use change::FeedChange;
pub use erasing::erase;
pub use groups::ConsumerGroupStore;
pub use reading::{page, WAIT_MAX};
pub use writing::FeedWriter;

use actors::level::Level;

use crate::config::ClusterConfig;
use crate::raft::group::RaftGroup;

/// Whether shards that this node leads shall write feeds.
pub fn are_enabled(config: &ClusterConfig, level: Level) -> bool {
    !config.feed.age.is_zero() && level >= Level::FEEDS
}

/// Has a shard write its feeds from now on, unless it does already; `false`: this node does not lead it.
pub async fn enable(group: &RaftGroup) -> bool {
    group.shared.has_feeds() || group.change_feeds(&FeedChange::Enable).await.is_ok()
}
