//! Alarms of devices, and who has still to be told of them.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::rules::{Alarm, AlarmState, Dead, Owed, Severity};
use actors::sums::Sums;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Which alarms, in the order of their devices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmQuery {
    pub tenant: TenantId,
    /// Only of this device.
    pub of: Option<DeviceId>,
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
    pub fn wants(&self, rule: &str, alarm: &Alarm) -> bool {
        (self.states.is_empty() || self.states.contains(&alarm.state()))
            && (self.severities.is_empty() || self.severities.contains(&alarm.severity))
            && self.rule.as_deref().is_none_or(|wanted| wanted == rule)
            && self
                .since
                .is_none_or(|since| alarm.raised_at.unwrap_or(alarm.since) >= since)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmTold {
    pub rule: String,
    /// Of the rule's definition by which it changed last.
    pub revision: u64,
    pub alarm: Alarm,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceAlarms {
    pub device: DeviceId,
    /// At least one.
    pub alarms: Vec<AlarmTold>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmPage {
    pub devices: Vec<DeviceAlarms>,
    pub next: Option<DeviceId>,
}

/// Where a list of notices goes on: shard, when the device's were due, and the device.
pub type NoticePlace = (ShardId, Timestamp, DeviceKey);

/// Notices of the shards that one node leads, the longest waiting first within each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoticeQuery {
    /// `None`: of all tenants.
    pub tenant: Option<TenantId>,
    /// Those that nobody took, too.
    pub with_dead: bool,
    /// Exclusive.
    pub after: Option<NoticePlace>,
    /// Devices; 1..=1000
    pub limit: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceNotices {
    pub device: DeviceKey,
    pub owed: Vec<Owed>,
    pub dead: Vec<Dead>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoticePage {
    pub devices: Vec<DeviceNotices>,
    pub next: Option<NoticePlace>,
}

/// How one node goes by a rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleWatch {
    /// Open ones.
    pub alarms: u64,
    /// Messages that came too late for their window.
    pub late: u64,
    /// It has failed there, and nobody goes by it.
    pub is_aside: bool,
    /// Messages whose time lay too far ahead.
    pub early: u64,
    /// As [`actors::rules::Doubts::undecided`].
    pub undecided: Option<u64>,
}

/// Groups of one rule; with more, it is not judged.
pub const RULE_GROUPS_MAX: usize = 10_000;

/// What devices say of a rule's window.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupSums {
    /// Every group that has devices; nothing: none of them was heard.
    pub groups: BTreeMap<String, Vec<Option<Sums>>>,
    /// Groups that have an alarm now.
    pub alarmed: BTreeSet<String>,
}
