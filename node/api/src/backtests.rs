//! Backtests of a rule against stored telemetry: `POST /api/v1/rules/{name}/test`.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use crate::unevaluated::UnevaluatedView;

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct BacktestParams {
    /// Start time: RFC 3339, or relative, such as `-7d`. Default: `-24h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// End time, in the same format. Default: now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = TrialView)]
pub struct BacktestView {
    pub from: String,
    pub to: String,
    /// Number of devices that the rule applies to, based on their current state.
    pub devices: u64,
    /// Number of groups, if the rule has `per`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<u64>,
    pub messages: u64,
    pub alarms: u64,
    /// `alarms` divided by `covered`. Null without readings.
    pub alarms_per_day: Option<f64>,
    /// The time from a device's first to its newest reading, as the median of all devices. Readings count with their
    /// device time, if they have one.
    pub covered: Option<String>,
    /// CPU time per message, in microseconds.
    pub cost_us: f64,
    /// Referenced values that no message contained, possibly because of a misspelled name.
    pub never_seen: Vec<String>,
    /// Readings that could not be evaluated, by reason.
    #[serde(default)]
    #[schema(required = true)]
    pub unevaluated: Vec<UnevaluatedView>,
    /// Likely mistakes in the rule, each with its remedy.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// `false` if a limit or the timeout was reached; the result then covers only the first devices.
    pub is_complete: bool,
    /// At most 1,000 alarms, ordered by device or group.
    pub items: Vec<BacktestAlarmView>,
}

/// An alarm that the rule would have raised.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = TriedView)]
pub struct BacktestAlarmView {
    pub device: String,
    /// The value of `per`, for a group alarm.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// When the condition became true.
    // Older nodes do not send this field.
    #[schema(value_type = String, required = true)]
    pub since: Option<String>,
    pub raised_at: String,
    /// Null if the alarm would still be open.
    pub ended_at: Option<String>,
    #[schema(value_type = Value)]
    pub values: Option<Box<RawValue>>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn backtest_of_a_released_node_is_readable() {
        let backtest: BacktestView = serde_json::from_value(json!({
            "from": "T", "to": "T", "devices": 1, "messages": 1, "alarms": 1, "cost_us": 0.5, "never_seen": [],
            "is_complete": true,
            "items": [{ "device": "pump", "raised_at": "T", "ended_at": null, "values": { "t": 81 } }],
        }))
        .unwrap();
        assert!(backtest.unevaluated.is_empty() && backtest.items[0].since.is_none());
        assert_eq!(backtest.items[0].values.as_ref().unwrap().get(), r#"{"t":81}"#);
    }
}
