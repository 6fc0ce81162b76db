//! The commands in a shard's log for feeds, archive manifests, the edge outbox, usage and SLOs. The variant order is
//! part of the log format: append only.

use std::collections::BTreeMap;

use actors::id::TenantId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::api::{
    ConditionalCommit, DeadLetterChange, FeedCursor, FeedGroupKey, FeedPartition, ManifestCommit, RouteKey,
    SessionCommit,
};

/// Requires [`actors::level::Level::FEEDS`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ShardCommand {
    /// Starts writing records, once every replica supports them.
    EnableFeeds,
    /// Commits a consumer group's offsets.
    Advance {
        group: FeedGroupKey,
        at: Timestamp,
        cursors: BTreeMap<FeedPartition, FeedCursor>,
    },
    DeleteGroup {
        group: FeedGroupKey,
    },
    /// Requires [`actors::level::Level::DEAD_LETTERS`].
    DeadLetters {
        route: RouteKey,
        change: DeadLetterChange,
    },
    /// Like `Advance`, but with separate limits for routes and consumers. Requires
    /// [`actors::level::Level::ROUTE_GROUP_SLOTS`].
    Commit {
        group: FeedGroupKey,
        at: Timestamp,
        cursors: BTreeMap<FeedPartition, FeedCursor>,
    },
    /// Requires [`actors::level::Level::CONSUMER_SESSIONS`].
    CommitSession {
        group: FeedGroupKey,
        at: Timestamp,
        commit: SessionCommit,
    },
    /// Deletes the groups of expired sessions. Requires [`actors::level::Level::CONSUMER_SESSIONS`].
    ExpireSessions {
        now: Timestamp,
        /// Earliest start of any TTL: the end of the pause after a restore.
        counted_from: Timestamp,
    },
    /// Requires [`actors::level::Level::CONDITIONAL_OFFSETS`].
    CommitIfUnchanged {
        group: FeedGroupKey,
        at: Timestamp,
        commit: ConditionalCommit,
    },
    /// Requires [`actors::level::Level::ARCHIVE`].
    Archive(ManifestCommit),
    /// Only on an edge.
    Outbox(crate::api::OutboxChange),
    /// Requires [`actors::level::Level::METERING`], as do the next two.
    EnableMetering(Timestamp),
    Usage {
        tenant: TenantId,
        at: Timestamp,
        event: crate::api::UsageEvent,
    },
    Slo {
        tenant: TenantId,
        updates: Vec<(String, crate::slo::history::SloUpdate)>,
    },
    /// Requires [`actors::level::Level::CONFLICT_ROWS`].
    Conflicts {
        tenant: TenantId,
        changes: crate::api::ConflictChanges,
    },
    /// Includes `EnableMetering`. Requires [`actors::level::Level::DEVICE_COUNTS`].
    EnableDeviceCounts(Timestamp),
    /// Requires [`actors::level::Level::DEVICE_COUNTS`]. The other stamp copies the result after the recovery.
    RecoverUsage(TenantId, crate::api::UsageRecovery),
}

impl ShardCommand {
    /// The time of a change that records usage or SLO counts.
    pub fn counted_at(&self) -> Option<Timestamp> {
        match self {
            Self::Usage { at, .. } => Some(*at),
            Self::Slo { updates, .. } => updates.iter().filter_map(|(_, update)| update.evaluated_at()).max(),
            _ => None,
        }
    }

    /// The tenant whose standby needs the change. Each stamp has its own archive.
    pub fn replicated_tenant(&self) -> Option<TenantId> {
        match self {
            Self::Advance { group, .. }
            | Self::DeleteGroup { group }
            | Self::Commit { group, .. }
            | Self::CommitSession { group, .. }
            | Self::CommitIfUnchanged { group, .. } => Some(group.tenant),
            Self::DeadLetters { route, .. } => Some(route.0),
            Self::Usage { tenant, .. } | Self::Slo { tenant, .. } | Self::Conflicts { tenant, .. } => Some(*tenant),
            Self::EnableFeeds
            | Self::EnableMetering(_)
            | Self::EnableDeviceCounts(_)
            | Self::RecoverUsage(..)
            | Self::ExpireSessions { .. }
            | Self::Archive(_)
            | Self::Outbox(_) => None,
        }
    }
}
