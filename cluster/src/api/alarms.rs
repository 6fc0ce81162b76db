//! Alarms of devices, and who has still to be told of them.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::rules::{Alarm, AlarmState, DeadNotification, PendingNotification, Severity};
use actors::sums::RunningStats;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Which alarms, in the order of their devices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmQuery {
    pub tenant: TenantId,
    /// Only of this device.
    pub device: Option<DeviceId>,
    /// Exclusive.
    pub after: Option<DeviceId>,
    /// Devices; 1..=1000
    pub limit: u32,
    /// Those that have ended, and not those that are open.
    pub ended: bool,
    /// Empty: in whatever state.
    pub states: Vec<AlarmState>,
    /// Empty: of every severity.
    pub severities: Vec<Severity>,
    pub rule: Option<String>,
    /// Only raised since then.
    pub since: Option<Timestamp>,
    /// A condition of devices, as it writes itself; empty: all of them.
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
    /// Of the rule's definition by which it changed last.
    pub revision: u64,
    pub alarm: Alarm,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceAlarms {
    pub device: DeviceId,
    /// At least one.
    pub alarms: Vec<AlarmEntry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmPage {
    pub devices: Vec<DeviceAlarms>,
    pub next: Option<DeviceId>,
}

/// Where a list of notices goes on: shard, when the device's were due, and the device.
pub type NotificationCursor = (ShardId, Timestamp, DeviceKey);

/// Notices of the shards that one node leads, the longest waiting first within each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationQuery {
    /// `None`: of all tenants.
    pub tenant: Option<TenantId>,
    /// Those that nobody took, too.
    pub with_dead: bool,
    /// Exclusive.
    pub after: Option<NotificationCursor>,
    /// Devices; 1..=1000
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

/// How one node goes by a rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleNodeStats {
    /// Open ones.
    pub alarms: u64,
    /// Messages that came too late for their window.
    pub late: u64,
    /// It has failed there, and nobody goes by it.
    pub is_quarantined: bool,
    /// Messages whose time lay too far ahead.
    pub early: u64,
    /// As [`actors::rules::UndecidedCounter::undecided`].
    pub undecided: Option<u64>,
}

/// Groups of one rule; with more, it is not judged.
pub const RULE_GROUPS_MAX: usize = 10_000;

/// What devices say of a rule's window.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupAggregates {
    /// Every group that has devices; nothing: none of them was heard.
    pub groups: BTreeMap<String, Vec<Option<RunningStats>>>,
    /// Groups that have an alarm now.
    pub alarmed: BTreeSet<String>,
}
