//! Metered usage: `/api/v1/usage`.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::job_spec::JobSpec;

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct UsageParams {
    /// A time, a date or month, or a relative time such as `-7d`. Rounded down to the hour. Default `-30d`.
    pub from: Option<String>,
    /// Exclusive. Rounded down to the hour, unless it is less than a minute ago. Default: now.
    pub to: Option<String>,
    /// `tenant` (default), or `hour`, `day` or `month` for one row per tenant and period.
    pub by: Option<String>,
    /// The IANA time zone of dates, periods and the times in the result, such as `Asia/Kolkata`. Default: UTC.
    pub time_zone: Option<String>,
    /// `json` (default) or `csv`.
    pub format: Option<String>,
    #[param(ignore)]
    pub timeout_ms: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UsageRow {
    pub tenant: String,
    pub from: String,
    /// Exclusive.
    pub to: String,
    /// Stored telemetry messages.
    pub messages: i64,
    /// Their payload bytes.
    pub bytes: i64,
    /// Started blocks of 4 KiB of payload, at least one per message.
    pub units_4k: i64,
    pub units_5k: i64,
    pub twin_updates: i64,
    pub messages_to_devices: i64,
    pub method_calls: i64,
    pub connects: i64,
    pub connected_minutes: f64,
    /// Retained telemetry payloads at the end of the period, without replicas or compression.
    pub stored_bytes: i64,
    /// The size of the archive at the end of the period.
    pub archive_bytes: i64,
    /// Distinct devices that sent or connected, including those deleted since. The counts of shorter periods do not add
    /// up to it. Null if the exact number is unknown.
    #[serde(default)]
    pub active_devices: Option<i64>,
    /// At the end of the period. Null if unknown.
    #[serde(default)]
    pub registered_devices: Option<i64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UsageView {
    pub from: String,
    pub to: String,
    /// The time zone of the periods.
    #[serde(default)]
    pub time_zone: String,
    /// When the counts were read. A period that ends later is still growing.
    pub as_of: String,
    /// If false, the counts are too low, and `problems` says why.
    pub complete: bool,
    pub missing_shards: Vec<u16>,
    pub problems: Vec<String>,
    /// Quotas that are at least 80 % used now, tenants that are counted from a current standby, unknown device
    /// counts, and the gap of a restore.
    pub warnings: Vec<String>,
    /// The devices that these tenants have now.
    pub devices: u64,
    /// By tenant and time. Hours, days and months without usage and devices are omitted.
    pub items: Vec<UsageRow>,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ChattyParams {
    /// The device field that forms the groups, such as `tags.site`. Default `model`.
    pub by: Option<String>,
    /// The desired property from which devices take their interval in seconds. Default `interval_secs`.
    pub property: Option<String>,
    #[param(ignore)]
    pub timeout_ms: Option<String>,
}

/// Counts and savings cover the time since `from`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChattyReport {
    /// Yesterday at 00:00 UTC.
    pub from: String,
    pub by: String,
    pub complete: bool,
    pub problems: Vec<String>,
    /// Most messages first.
    pub groups: Vec<ChattyGroup>,
    /// Devices that send more than ten times the median of their group; at most 100 per group.
    pub outliers: Vec<ChattyDevice>,
    /// At most 100.
    pub reconnect_loops: Vec<ReconnectLoop>,
    /// Fields that change in at most 5 % of the sampled messages.
    pub fields: Vec<SteadyField>,
    /// The jobs that would set the suggested intervals. None has been started.
    pub jobs: Vec<JobSpec>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChattyGroup {
    /// Null for devices without a value.
    pub group: Option<String>,
    /// Devices that sent telemetry.
    pub devices: u64,
    pub messages: u64,
    pub bytes: u64,
    pub outliers: u64,
    pub median_interval_secs: f64,
    /// Set if no field changes often.
    pub suggested_interval_secs: Option<u64>,
    pub messages_saved_by_interval: u64,
    /// If each device combined up to a minute of readings in up to 4 KiB.
    pub messages_saved_by_batching: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChattyDevice {
    pub device: String,
    pub group: Option<String>,
    pub messages: u64,
    pub times_median: f64,
    /// If it sent as much as the median.
    pub messages_saved: u64,
    pub bytes_saved: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReconnectLoop {
    pub device: String,
    pub connects: u64,
    pub messages: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SteadyField {
    pub group: Option<String>,
    pub field: String,
    pub samples: u64,
    pub changes: u64,
    /// If the group sent it only when it changes.
    pub bytes_saved: u64,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ForecastParams {
    /// Scales the fleet to this many active devices in the first month, at most 100 million.
    pub devices: Option<String>,
    /// Growth of the fleet in percent per month, 0 to 40. Default 0.
    pub growth: Option<String>,
}

/// The capacity and cost of the next twelve months, formatted as `holdfast cost` prints them.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ForecastView {
    pub summary: String,
    /// Empty if the last seven days have no messages.
    pub tables: Vec<ForecastTableView>,
    /// What the forecast covers, and why it may be inaccurate.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ForecastTableView {
    pub title: String,
    pub header: Vec<String>,
    pub rows: Vec<Vec<String>>,
}
