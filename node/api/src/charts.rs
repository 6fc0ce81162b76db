//! `POST /api/v1/charts`: the query behind every telemetry chart, over the shards and the archive.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Selects devices, fields and a time range. Without `devices`, `model` and `where`, it covers all devices.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ChartRequest {
    /// Up to 50 device ids, instead of `model` and `where`. Only such a query works without `holdfast-worker`.
    pub devices: Vec<String>,
    /// The devices of this model, whose fields are the default. `none` selects the devices without a model.
    pub model: Option<String>,
    /// A device condition, such as `tags.site = 'north'`.
    #[serde(rename = "where")]
    pub condition: Option<String>,
    /// Paths such as `body.t`, or `body.motor.t` for a component's field. Default: all numeric fields.
    pub fields: Vec<String>,
    /// Follows each of `fields` with the fields of the same name in components, which a rule on it reads too.
    pub components: bool,
    /// The number of fields that get no chart, from the start of the list.
    pub offset: Option<usize>,
    /// The number of fields that get a chart: 0 to 64, default 64.
    pub limit: Option<usize>,
    /// RFC 3339, milliseconds since the Unix epoch, or relative, such as `-7d`. Default: 24 hours before `to`.
    pub from: Option<String>,
    /// Exclusive, in the same formats. Default: now.
    pub to: Option<String>,
    /// The width of a bucket, such as `5m` or `1d`. Default: derived from `points`.
    pub step: Option<String>,
    /// The most points of a line: up to 1000, default 200. With 0, lines have only their totals.
    pub points: Option<usize>,
    /// The IANA time zone in which buckets of whole days start. Default: `UTC`.
    pub time_zone: Option<String>,
    pub time: Option<ChartTime>,
    /// Only the messages of this stream. The empty text is the default stream.
    pub stream: Option<String>,
    /// `device`, `model`, or a twin path such as `tags.site`. Default: one line, or for a single device one for each stream
    /// and SenML sensor that has the field.
    pub group_by: Option<String>,
    /// The most lines of a chart: default 16, up to 50, or up to 5000 without points.
    pub lines: Option<usize>,
    pub aggregate: Option<ChartAggregate>,
}

/// The time at which a reading is drawn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChartTime {
    /// The event time, as in SQL: the device's time if it is plausible, and otherwise the ingestion time.
    #[default]
    Device,
    /// The ingestion time.
    Stored,
}

/// What `value` is in a line and its points, and how devices are ranked. `avg` (the default), `min`, `max`, `count` and
/// `sum_all` aggregate all readings. `sum` and `last` are the sum and the average of each device's latest value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChartAggregate {
    #[default]
    Avg,
    Min,
    Max,
    Count,
    SumAll,
    Sum,
    Last,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ChartList {
    pub from: String,
    pub to: String,
    /// The width of a bucket.
    pub step: String,
    pub time_zone: String,
    /// All fields that the query selects, including those outside `offset` and `limit`.
    pub fields: Vec<ChartField>,
    /// One for each field within `offset` and `limit`, in the order of `fields`.
    pub charts: Vec<ChartView>,
    /// The streams that have values in these charts. The default stream is the empty text.
    pub streams: Vec<String>,
    /// What the charts lack or combine. Show each `message` with the charts.
    pub omissions: Vec<ChartOmission>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ChartField {
    /// Such as `body.t`.
    pub path: String,
    /// From the device model.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub display_name: Option<String>,
    /// The display name, or else the path without `body`. Unique among the fields.
    pub title: String,
    /// The symbol from the device model or SenML, such as `°C`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// The field's value as a SQL expression on `telemetry t`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sql: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ChartView {
    pub field: ChartField,
    /// For a component's field: the path without the component, if rules also read its values by that path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_path: Option<String>,
    /// Empty if the field has no value in the range.
    pub lines: Vec<ChartLine>,
    /// The newest reading in the range. Set with `devices`, and for the aggregates `sum` and `last`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latest: Option<ChartReading>,
    /// The five devices with the highest readings.
    pub highest: Vec<ChartExtreme>,
    /// The five devices with the lowest readings.
    pub lowest: Vec<ChartExtreme>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ChartLine {
    /// The device, group, stream or sensor. Empty for the only line of a query without `group_by`.
    pub label: String,
    /// The number of its devices that have a value.
    pub devices: usize,
    /// The query's aggregate over the whole range.
    pub value: f64,
    /// For `sum` and `last`: the time of the oldest of the devices' latest values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_at: Option<String>,
    /// Oldest first. A bucket without readings has no point.
    pub points: Vec<ChartPoint>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ChartPoint {
    /// The start of the bucket.
    pub at: String,
    /// The query's aggregate. For `sum` and `last`, a device keeps its value until it sends another.
    pub value: f64,
    /// The number of readings.
    pub count: u64,
    pub avg: f64,
    pub min: f64,
    pub max: f64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ChartReading {
    pub device: String,
    pub value: f64,
    pub at: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ChartExtreme {
    pub device: String,
    pub value: f64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChartOmission {
    pub kind: ChartOmissionKind,
    /// The path of the field. Absent if the omission concerns all charts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// A complete sentence.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChartOmissionKind {
    /// Lines beyond `lines` are left out or merged.
    Lines,
    /// Fields beyond `limit` have no chart.
    Fields,
    /// Older readings have expired or could not be read.
    History,
    /// Part of the range comes from rollups, whose buckets cannot be divided.
    Resolution,
    /// Values that are not numbers are left out.
    NotNumbers,
    /// The readings of deleted devices are left out.
    DeletedDevices,
    /// A line combines several streams or sensors of a device.
    Combined,
    /// Arrays are left out, unless a field selects one of their items.
    Arrays,
    /// Payloads that are not JSON, and that no decoder reads, are left out.
    Undecodable,
}
