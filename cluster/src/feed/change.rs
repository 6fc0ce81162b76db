//! What changes a shard's feeds beside the events of devices. Variants are part of the log: append only.

use std::collections::BTreeMap;

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::api::{DeadLetterChange, FeedCursor, FeedGroupKey, FeedPart, RouteKey};

/// From [`actors::level::Level::FEEDS`] on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FeedChange {
    /// Records are written from here on: every replica can read them.
    Begin,
    /// A consumer group has come so far.
    Advance {
        group: FeedGroupKey,
        at: Timestamp,
        cursors: BTreeMap<FeedPart, FeedCursor>,
    },
    Forget {
        group: FeedGroupKey,
    },
    /// From [`actors::level::Level::DEAD_LETTERS`] on.
    DeadLetters {
        route: RouteKey,
        change: DeadLetterChange,
    },
}
