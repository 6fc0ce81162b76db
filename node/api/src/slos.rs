//! Service level objectives: `/api/v1/slos`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

/// The fields of [`SloView`] that a PUT ignores, so that a response can be edited and sent back.
pub const READ_ONLY_FIELDS: [&str; 15] = [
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
    #[param(ignore)]
    pub timeout_ms: Option<String>,
}
