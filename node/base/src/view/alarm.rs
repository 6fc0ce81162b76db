//! The JSON representation of an alarm in the HTTP API, live events, feeds and notifications.

use actors::id::DeviceKey;
use actors::rules::{Alarm, AlarmHistoryEntry, PendingNotification};
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::rfc3339;

#[derive(Debug, Serialize, ToSchema)]
pub struct AlarmItem {
    pub rule: String,
    /// Distinguishes the alarms of the same rule and device.
    pub number: u64,
    /// `pending`, `active`, `acknowledged`, `snoozed`, `latched` or `cleared`.
    pub state: &'static str,
    /// `info`, `warning` or `critical`.
    pub severity: &'static str,
    /// The grouping value, if the rule evaluates a group of devices. `device` then represents the whole group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The rule runs in shadow mode: no notifications are sent and no actions run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shadow: bool,
    /// When the condition became true. If the rule has `time`, this, `raised_at` and `ended_at` are event times.
    pub since: String,
    pub raised_at: Option<String>,
    pub ended_at: Option<String>,
    pub acknowledged_at: Option<String>,
    pub acknowledged_by: Option<String>,
    pub snoozed_until: Option<String>,
    /// The values that the rule evaluated.
    #[schema(value_type = Object)]
    pub values: Box<RawValue>,
}

/// An alarm notification.
#[derive(Debug, Serialize)]
pub struct AlarmNotification {
    /// The notification ID. It is the same for every redelivery.
    pub notice: String,
    pub device: String,
    /// `raised`, `cleared`, `woke` or `reminded`.
    pub change: &'static str,
    /// Number of earlier notifications of this alarm that were merged into this one because too many were pending.
    #[serde(skip_serializing_if = "is_zero")]
    pub merged: u32,
    #[serde(flatten)]
    pub alarm: AlarmItem,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde requires a reference
fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl AlarmNotification {
    pub fn new(device: &DeviceKey, pending: &PendingNotification) -> Self {
        Self {
            notice: pending.id(device),
            device: device.device.to_string(),
            change: pending.change.name(),
            merged: pending.merged,
            alarm: AlarmItem::new(&pending.rule, &pending.alarm),
        }
    }
}

/// An entry in an alarm's history.
#[derive(Debug, Serialize, ToSchema)]
pub struct AlarmStep {
    pub at: String,
    /// `began`, `passed`, `raised`, `latched`, `returned`, `acknowledged`, `snoozed`, `woke`, `edited`, `cleared`,
    /// `refused` or `reminded`.
    pub change: &'static str,
    /// The actor that made the change; empty if it was the rule.
    pub by: String,
    pub note: String,
}

impl AlarmItem {
    pub fn new(rule: &str, alarm: &Alarm) -> Self {
        let acknowledged = alarm.acknowledged.as_ref();
        let values = RawValue::from_string(alarm.values.clone());
        Self {
            rule: rule.to_owned(),
            number: alarm.number,
            state: alarm.state().name(),
            severity: alarm.severity.name(),
            group: alarm.group.clone(),
            shadow: alarm.shadow,
            since: rfc3339::text(alarm.since),
            raised_at: alarm.raised_at.map(rfc3339::text),
            ended_at: alarm.ended_at.map(rfc3339::text),
            acknowledged_at: acknowledged.map(|(at, _)| rfc3339::text(*at)),
            acknowledged_by: acknowledged.map(|(_, by)| by.clone()),
            snoozed_until: alarm.snoozed_until.map(rfc3339::text),
            // A pending alarm that ended without being raised has no values.
            values: values.unwrap_or_else(|_| RawValue::from_string("{}".to_owned()).expect("JSON")),
        }
    }
}

impl From<&AlarmHistoryEntry> for AlarmStep {
    fn from(step: &AlarmHistoryEntry) -> Self {
        Self {
            at: rfc3339::text(step.at),
            change: step.change.name(),
            by: step.by.clone(),
            note: step.note.clone(),
        }
    }
}
