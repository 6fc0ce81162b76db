//! What changes a shard's feeds beside the events of devices. Variants are part of the log: append only.

use std::collections::BTreeMap;

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::api::{DeadLetterChange, FeedCursor, FeedGroupKey, FeedPartition, RouteKey, SessionCommit};

/// From [`actors::level::Level::FEEDS`] on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FeedChange {
    /// Records are written from here on: every replica can read them.
    Enable,
    /// A consumer group has come so far.
    Advance {
        group: FeedGroupKey,
        at: Timestamp,
        cursors: BTreeMap<FeedPartition, FeedCursor>,
    },
    DeleteGroup {
        group: FeedGroupKey,
    },
    /// From [`actors::level::Level::DEAD_LETTERS`] on.
    DeadLetters {
        route: RouteKey,
        change: DeadLetterChange,
    },
    /// As `Advance`, but routes and consumers have separate limits. From
    /// [`actors::level::Level::ROUTE_GROUP_SLOTS`] on.
    Commit {
        group: FeedGroupKey,
        at: Timestamp,
        cursors: BTreeMap<FeedPartition, FeedCursor>,
    },
    /// From [`actors::level::Level::CONSUMER_SESSIONS`] on.
    CommitSession {
        group: FeedGroupKey,
        at: Timestamp,
        commit: SessionCommit,
    },
    /// Deletes the groups of expired sessions. From [`actors::level::Level::CONSUMER_SESSIONS`] on.
    ExpireSessions {
        now: Timestamp,
        /// No TTL starts earlier: the end of the pause after a restore.
        counted_from: Timestamp,
    },
}
