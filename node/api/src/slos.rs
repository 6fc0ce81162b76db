//! Service level objectives: `/api/v1/slos`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

/// The fields of [`SloView`] that a PUT ignores, so that a response can be edited and sent back.
pub const READ_ONLY_FIELDS: [&str; 18] = [
    "name",
    "tenant",
    "since",
    "updated_at",
    "by",
    "state",
    "evaluated_at",
    "good",
    "bad",
    "total",
    "downtime_secs",
    "attainment",
    "budget_remaining",
    "burn_rate",
    "burn_rates",
    "earlier",
    "period",
    "warnings",
];

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SloSpec {
    /// `ingest`, `api`, `delivery`, `freshness`, `archive` or `replication`.
    pub indicator: String,
    /// The longest good latency or age, such as `250ms`.
    pub threshold: Option<String>,
    /// The required share of good events, such as 0.999.
    pub target: f64,
    /// Rolling; 1h to 90d. Default `30d`.
    #[serde(default)]
    pub window: String,
    /// `occurrences` (default) or `timeslices`.
    #[serde(default)]
    pub budgeting_method: String,
    /// The share of good events that makes a minute good. Default 0.95.
    pub timeslice_target: Option<f64>,
    /// For `freshness`: a device condition.
    #[serde(rename = "where")]
    pub condition: Option<String>,
    pub about: Option<String>,
    /// Destinations of burn rate alarms, as in a rule.
    #[serde(default)]
    pub then: Vec<Value>,
}

/// Counts are events, or minutes with `timeslices`. Ratios are null without any.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SloView {
    pub name: String,
    pub tenant: String,
    #[serde(flatten)]
    pub spec: SloSpec,
    /// When counting began.
    pub since: String,
    pub updated_at: String,
    pub by: String,
    /// The first that applies of `stale`, `fast_burn`, `spent`, `slow_burn`, `no_data` and `ok`.
    pub state: String,
    pub evaluated_at: Option<String>,
    pub good: u64,
    pub bad: u64,
    pub total: u64,
    pub downtime_secs: u64,
    pub attainment: Option<f64>,
    /// 1 if nothing is spent, and negative if the objective is missed.
    pub budget_remaining: Option<f64>,
    /// Over the last hour. At 1, the budget lasts exactly one window.
    pub burn_rate: Option<f64>,
    /// By window, from `5m` to `3d`.
    pub burn_rates: BTreeMap<String, Option<f64>>,
    /// What the SLO measured before it was edited, oldest first. A period includes these counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<SloMeasurement>,
    /// If a period was requested. The fields from `good` to `budget_remaining` then describe it instead of the window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<SloPeriodView>,
    /// What an edit did to the counts, or what a period lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SloMeasurement {
    pub from: String,
    pub to: String,
    /// Such as `ingest within 250ms`.
    pub measures: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SloPeriodView {
    pub from: String,
    /// Exclusive, and not later than now.
    pub to: String,
    pub time_zone: String,
    /// Whether the stored history covers the whole period.
    pub complete: bool,
    /// The covered times: one for each definition that applied.
    pub parts: Vec<SloPeriodPart>,
    /// Only with `burn_down=true`: up to about 200 points.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub burn_down: Vec<SloBudgetPoint>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SloPeriodPart {
    #[serde(flatten)]
    pub measurement: SloMeasurement,
    pub good: u64,
    pub bad: u64,
    pub attainment: Option<f64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SloBudgetPoint {
    pub at: String,
    /// Since the start of the period.
    pub bad: u64,
    /// The share of the whole period's budget that these bad events leave.
    pub budget_remaining: f64,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SloPeriodParams {
    /// A month (`2026-11`), a date, an RFC 3339 time, or relative (`-7d`). Default: one window before `to`.
    pub from: Option<String>,
    /// Exclusive. Default: now.
    pub to: Option<String>,
    /// Instead of `from` and `to`: a calendar month, such as `2026-11`, `last` or `this`.
    pub month: Option<String>,
    /// The IANA time zone of months and dates. Default: `UTC`.
    pub time_zone: Option<String>,
    /// Adds the remaining budget over the period, or else over the window.
    #[serde(default)]
    pub burn_down: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SloList {
    pub items: Vec<SloView>,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct SloListParams {
    /// Lists the SLOs of all tenants that the token may read.
    #[serde(default)]
    pub all_tenants: bool,
    /// Counts a calendar month instead of the window: `2026-11`, `last` or `this`.
    pub month: Option<String>,
    /// The IANA time zone of the month. Default: `UTC`.
    pub time_zone: Option<String>,
    #[param(ignore)]
    pub timeout_ms: Option<String>,
}
