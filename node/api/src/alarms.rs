//! Alarms: `/api/v1/alarms`. Live events, feeds and notifications also contain an [`AlarmItem`].

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::{to_raw_value, RawValue};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlarmItem {
    pub rule: String,
    /// Distinguishes the alarms of the same rule and device.
    pub number: u64,
    /// `pending`, `active`, `acknowledged`, `snoozed`, `latched` or `cleared`.
    pub state: String,
    /// `info`, `warning` or `critical`.
    pub severity: String,
    /// The grouping value, if the rule evaluates a group of devices. `device` then represents the whole group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The rule runs in shadow mode: no notifications are sent and no actions run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shadow: bool,
    /// When the condition became true. If the rule has `time`, this, `raised_at` and `ended_at` are event times.
    pub since: String,
    pub raised_at: Option<String>,
    pub ended_at: Option<String>,
    pub acknowledged_at: Option<String>,
    pub acknowledged_by: Option<String>,
    pub snoozed_until: Option<String>,
    /// The values that the rule evaluated. `component` names the component or SenML sensor that sent them.
    #[serde(deserialize_with = "buffered_raw_value")]
    #[schema(value_type = Object)]
    pub values: Box<RawValue>,
}

/// `RawValue` cannot be deserialized directly in a flattened struct, because serde buffers such fields.
fn buffered_raw_value<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<RawValue>, D::Error> {
    to_raw_value(&Value::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

/// An entry in an alarm's history.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlarmStep {
    pub at: String,
    /// `began`, `passed`, `raised`, `latched`, `returned`, `acknowledged`, `snoozed`, `woke`, `edited`, `cleared`,
    /// `refused` or `reminded`.
    pub change: String,
    /// The actor that made the change; empty if it was the rule.
    pub by: String,
    pub note: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlarmView {
    /// Rule and device, such as `hot-pump:pump-7`.
    pub id: String,
    pub device: String,
    #[serde(flatten)]
    pub alarm: AlarmItem,
    /// The alarm's history. Of a long history, only the first and the most recent steps are retained.
    pub steps: Vec<AlarmStep>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlarmList {
    /// Ordered by device id.
    pub items: Vec<AlarmView>,
    /// The `cursor` for the next page, if there may be more results.
    pub next: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct AlarmParams {
    /// Comma-separated states: `pending`, `active`, `acknowledged`, `snoozed`, `latched`. Alternatively `cleared`, for
    /// the last 32 cleared alarms of each device. Default: all open alarms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Comma-separated severities: `info`, `warning`, `critical`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub severity: Option<String>,
    /// Only alarms of this rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// Only alarms of this device, all on one page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// With `device`: `true` adds the alarms of the groups of which it is a member now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<bool>,
    /// Only alarms of devices that match this condition.
    #[serde(rename = "where")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// Only alarms raised since this time: RFC 3339, or relative, such as `-7d`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Devices per page: 1 to 1000, default 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// The `next` value of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AcknowledgeBody {
    /// At most 256 bytes.
    pub note: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SnoozeBody {
    /// A duration, such as `2h`, or a timestamp. `0s` ends the snooze.
    pub until: String,
    /// At most 256 bytes.
    pub note: String,
}
