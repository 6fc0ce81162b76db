//! How long a node keeps data, and whether it may delete any at the moment (`docs/internals/adr/0116`).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::id::TenantId;

const DAY_SECS: u64 = 24 * 3600;
/// The highest limit of dead letters per device, which also applies while retention is suspended.
pub const DEAD_LETTERS_MAX: usize = 1_000;

/// The default lets a node without settings, such as one in a test, delete by its own limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetentionState {
    pub limits: RetentionLimits,
    pub tenants: BTreeMap<TenantId, TenantRetention>,
    /// The longest audit retention of the stamps with which tenants are replicated.
    pub audit_age_secs_min: u32,
    pub audit_records_min: u32,
    /// The agreed limits are unknown, or a restored cluster is not resumed yet.
    pub is_suspended: bool,
    /// The fingerprint of the settings from which the fields above are derived.
    pub applied: Option<u64>,
    /// The fingerprint of the settings in this node's catalog, while that is current.
    pub confirmed: Option<u64>,
}

impl RetentionState {
    /// Whether the node has applied the current settings of the cluster.
    pub fn is_current(&self) -> bool {
        self.applied.is_none() || self.applied == self.confirmed
    }

    /// Everything that deletes data by age, count or size must check this.
    pub fn may_delete(&self) -> bool {
        !self.is_suspended && self.is_current()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionLimits {
    pub telemetry_age: Duration,
    /// The limit for the telemetry payloads in each node's replicas.
    pub telemetry_bytes: Option<u64>,
    pub feed: FeedLimits,
    pub backup_age: Duration,
    /// How long replaced archive files remain for running queries.
    pub replaced_file_age: Duration,
    /// Changes of one tenant that a shard retains for its standby.
    pub backlog_bytes: u64,
}

impl Default for RetentionLimits {
    fn default() -> Self {
        Self {
            telemetry_age: Duration::from_secs(30 * DAY_SECS),
            telemetry_bytes: None,
            feed: FeedLimits::default(),
            backup_age: Duration::from_secs(35 * DAY_SECS),
            replaced_file_age: Duration::from_secs(3600),
            backlog_bytes: 4 << 30,
        }
    }
}

/// Overrides the limits of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TenantRetention {
    pub telemetry_age: Option<Duration>,
    pub telemetry_count: Option<u64>,
}

/// Feed retention limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedLimits {
    /// Retention time, 0..=7 days. With zero, a new cluster writes no feeds.
    pub age: Duration,
    /// Size limit for all feeds of one shard.
    pub bytes: u64,
    /// Whether telemetry is retained beyond these limits until it is archived.
    pub is_archived: bool,
}

impl Default for FeedLimits {
    fn default() -> Self {
        Self {
            age: Duration::from_secs(24 * 3600),
            bytes: 4 << 30,
            is_archived: false,
        }
    }
}
