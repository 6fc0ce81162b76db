//! Converts alarms to their JSON representation in the HTTP API, live events, feeds and notifications.

use std::collections::BTreeMap;

use actors::id::DeviceKey;
use actors::rules::{Alarm, PendingNotification};
use node_api::alarms::AlarmItem;
use node_base::rfc3339;
use serde::Serialize;
use serde_json::value::RawValue;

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
    #[serde(flatten)]
    pub labels: Option<ValueLabels>,
}

/// What the device's model says about an alarm's values, by the name of the value.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ValueLabels {
    pub units: BTreeMap<String, String>,
    pub display_names: BTreeMap<String, String>,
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
            labels: None,
            alarm: alarm_item(&pending.rule, &pending.alarm),
        }
    }
}

/// Converts an alarm of the named rule.
pub fn alarm_item(rule: &str, alarm: &Alarm) -> AlarmItem {
    let acknowledged = alarm.acknowledged.as_ref();
    let values = RawValue::from_string(alarm.values.clone());
    AlarmItem {
        rule: rule.to_owned(),
        number: alarm.number,
        state: alarm.state().name().to_owned(),
        severity: alarm.severity.name().to_owned(),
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
