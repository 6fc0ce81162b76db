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
    #[serde(default)]
    pub enforcement: ModelEnforcement,
    pub updated_at: String,
    pub by: String,
    /// Only with `format=summary`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<ModelFieldView>,
    /// Only after an upload.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// What happens to a write that contradicts the model: `enforce` rejects it, and `report` accepts it with a warning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ModelEnforcement {
    #[default]
    Enforce,
    Report,
}

impl ModelEnforcement {
    pub fn name(self) -> &'static str {
        match self {
            Self::Enforce => "enforce",
            Self::Report => "report",
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ModelSettingsBody {
    pub enforcement: ModelEnforcement,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ModelPutParams {
    /// `enforce` or `report`. By default, a stored model keeps its setting, a draft reports, and others are enforced.
    #[param(value_type = Option<String>)]
    pub enforcement: Option<ModelEnforcement>,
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
    /// Removes this model from the devices instead, and its standing assignment with this condition.
    #[serde(default)]
    pub remove: bool,
    /// Stores the condition, so that it also applies to devices that satisfy it later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standing: bool,
    /// `next` of the previous response.
    pub cursor: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ModelAssignment {
    pub changed: u64,
    pub unchanged: u64,
    /// Devices that keep a model with precedence: an announced one, or with `standing` or `remove`, another assignment's.
    pub announced: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Repeat the request with this `cursor` until it is null.
    pub next: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StandingAssignmentView {
    /// Derived from the condition.
    pub id: String,
    pub model: String,
    #[serde(rename = "where")]
    pub condition: String,
    pub updated_at: String,
    pub by: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StandingAssignmentList {
    /// In order of precedence: the newest first.
    pub items: Vec<StandingAssignmentView>,
}
