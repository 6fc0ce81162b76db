//! Device models in DTDL: `/api/v1/models`.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ModelView {
    pub id: String,
    pub display_name: Option<String>,
    pub dtdl_version: u8,
    /// The number of telemetry definitions, including inherited ones and those of components.
    pub telemetry: usize,
    pub properties: usize,
    pub commands: usize,
    pub updated_at: String,
    pub by: String,
    /// Only with `format=summary`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<ModelFieldView>,
    /// Only after an upload.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ModelFieldView {
    /// `telemetry`, `property` or `command`.
    pub kind: String,
    /// Starts with the component, if there is one.
    pub path: String,
    pub schema: String,
    pub writable: bool,
    pub display_name: Option<String>,
    /// As in the model, such as `degreeCelsius`.
    pub unit: Option<String>,
    pub unit_symbol: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ModelList {
    pub items: Vec<ModelView>,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ModelParams {
    /// `dtdl` (the default), `summary` or `json-schema`.
    pub format: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ForceParam {
    /// `true`: accept values that contradict a device's model.
    pub force: Option<String>,
}

/// Selects stored telemetry.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct SampleParams {
    /// A condition on devices. Default: all.
    #[serde(rename = "where")]
    pub condition: Option<String>,
    /// RFC 3339, or relative, such as `-7d`. Default: `-24h`.
    pub from: Option<String>,
    /// Default: now.
    pub to: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

/// The stored telemetry that a result is based on.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SampleCoverage {
    pub from: String,
    pub to: String,
    pub devices: u64,
    pub messages: u64,
    /// `false` if a limit or the deadline was reached; the result then covers only the first devices.
    pub is_complete: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ModelReport {
    pub model: String,
    #[serde(flatten)]
    pub coverage: SampleCoverage,
    /// Messages with an unknown, mistyped or out-of-range field. A missing field does not count.
    pub mismatched: u64,
    pub undecodable: u64,
    /// Most frequent first. Beyond 1,000, unknown fields are counted as `*`.
    pub fields: Vec<FieldMismatchCount>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FieldMismatchCount {
    pub field: String,
    /// `missing`, `unknown`, `mistyped` or `out_of_range`.
    pub kind: String,
    /// Number of messages.
    pub count: u64,
    pub devices: u64,
    /// With `seq` and `detail`: the first example.
    pub device: String,
    pub seq: u64,
    pub detail: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ModelDraft {
    /// DTDL v3.
    pub model: Value,
    #[serde(flatten)]
    pub coverage: SampleCoverage,
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ModelAssignmentBody {
    /// A condition on devices; `true` selects all.
    #[serde(rename = "where")]
    pub condition: String,
    /// Removes this model from the devices instead.
    #[serde(default)]
    pub remove: bool,
    /// `next` of the previous response.
    pub cursor: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ModelAssignment {
    pub changed: u64,
    pub unchanged: u64,
    /// Devices that keep the model that they have announced.
    pub announced: u64,
    /// Repeat the request with this `cursor` until it is null.
    pub next: Option<String>,
}
