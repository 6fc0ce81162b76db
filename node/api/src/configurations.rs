//! Configurations, which apply settings to all devices that match a condition: `/api/v1/configurations`.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::job_spec::WaveSpec;
use crate::jobs::JobView;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ConfigurationGiven)]
pub struct ConfigurationSpecBody {
    /// A device query condition; `true` matches all devices.
    #[serde(rename = "where")]
    #[schema(value_type = String)]
    pub condition: Value,
    /// The desired properties to set. Null values are not allowed.
    #[schema(value_type = Object)]
    pub desired: Map<String, Value>,
    /// If two configurations set the same property, the higher priority wins. Default 0.
    #[serde(default)]
    pub priority: i32,
    /// Rollout waves for devices that already match. Default: all devices in one wave.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waves: Option<Vec<WaveSpec>>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigurationView {
    pub id: String,
    #[serde(rename = "where")]
    pub condition: String,
    #[schema(value_type = Object)]
    pub desired: Value,
    pub priority: i32,
    pub updated_at: String,
    pub by: String,
    /// The job that applies the latest change to devices.
    pub job: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigurationList {
    /// Ordered by name.
    pub items: Vec<ConfigurationView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigurationPut {
    pub configuration: Option<ConfigurationView>,
    /// The job of the last change.
    pub job: JobView,
    /// False if an identical configuration was already stored, in which case no job was created.
    #[serde(default = "changed_if_absent")]
    #[schema(required = true)]
    pub changed: bool,
}

/// Nodes that do not send `changed` create a job for every request.
fn changed_if_absent() -> bool {
    true
}

/// The configuration that each of a device's settings comes from.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    pub device: String,
    pub settings: Vec<SettingView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SettingView {
    /// Path within `desired`.
    pub path: String,
    pub value: Value,
    pub from: String,
    pub priority: i32,
    /// Lower-priority configurations that also set this path.
    pub over: Vec<String>,
    /// An operator has explicitly overridden this value on the device.
    pub overridden: bool,
}
