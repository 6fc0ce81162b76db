//! Query and result types for device alarms and their notifications.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::rules::{Alarm, AlarmState, DeadNotification, PendingNotification, Severity};
use actors::sums::RunningStats;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Selects alarms. Results are ordered by device id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmQuery {
    pub tenant: TenantId,
    /// Restricts the query to this device.
    pub device: Option<DeviceId>,
    /// Exclusive.
    pub after: Option<DeviceId>,
    /// Maximum number of devices; 1..=1000.
    pub limit: u32,
    /// Selects ended alarms instead of open ones.
    pub ended: bool,
    /// Empty matches every state.
    pub states: Vec<AlarmState>,
    /// Empty matches every severity.
    pub severities: Vec<Severity>,
    pub rule: Option<String>,
    /// Selects only alarms raised at or after this time.
    pub since: Option<Timestamp>,
    /// A device filter in canonical text form; empty matches all devices.
    pub filter: String,
}

impl AlarmQuery {
    pub fn matches(&self, rule: &str, alarm: &Alarm) -> bool {
        (self.states.is_empty() || self.states.contains(&alarm.state()))
            && (self.severities.is_empty() || self.severities.contains(&alarm.severity))
            && self.rule.as_deref().is_none_or(|expected| expected == rule)
            && self
                .since
                .is_none_or(|since| alarm.raised_at.unwrap_or(alarm.since) >= since)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmEntry {
    pub rule: String,
    /// The revision of the rule's definition at the alarm's last change.
    pub revision: u64,
    pub alarm: Alarm,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceAlarms {
    pub device: DeviceId,
    /// Never empty.
    pub alarms: Vec<AlarmEntry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmPage {
    pub devices: Vec<DeviceAlarms>,
    pub next: Option<DeviceId>,
}

/// Pagination cursor for notifications: the shard, the due time of the device's notifications, and the device.
pub type NotificationCursor = (ShardId, Timestamp, DeviceKey);

/// Selects the notifications in the shards that one node leads, oldest first within each shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationQuery {
    /// `None` selects all tenants.
    pub tenant: Option<TenantId>,
    /// Also returns dead-lettered notifications.
    pub with_dead: bool,
    /// Exclusive.
    pub after: Option<NotificationCursor>,
    /// Maximum number of devices; 1..=1000.
    pub limit: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceNotifications {
    pub device: DeviceKey,
    pub pending: Vec<PendingNotification>,
    pub dead: Vec<DeadNotification>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationPage {
    pub devices: Vec<DeviceNotifications>,
    pub next: Option<NotificationCursor>,
}

/// Evaluation statistics of one rule on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleNodeStats {
    /// Open alarms.
    pub alarms: u64,
    /// Messages that arrived too late for their window.
    pub late: u64,
    /// The rule failed on this node and is quarantined there.
    pub is_quarantined: bool,
    /// Messages whose event time was too far in the future.
    pub early: u64,
    /// See [`actors::rules::UndecidedCounter::undecided`].
    pub undecided: Option<u64>,
}

/// Maximum number of groups per rule. A rule with more is not evaluated.
pub const RULE_GROUPS_MAX: usize = 10_000;

/// The merged aggregates of a rule's window, by group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupAggregates {
    /// Every group that has devices. The list is empty if none of them sent data.
    pub groups: BTreeMap<String, Vec<Option<RunningStats>>>,
    /// Groups that currently have an alarm.
    pub alarmed: BTreeSet<String>,
}
