//! The specification of a job, as submitted to `POST /api/v1/jobs`. `node/jobs` validates it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

/// A condition on devices, or `true` for all devices.
// Used only for the OpenAPI schema. `node/jobs` validates the value.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
pub enum JobCondition {
    Expression(String),
    All(bool),
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = JobGiven)]
pub struct JobSpec {
    /// 1 to 128 characters.
    pub name: String,
    /// Condition that selects devices, as in device queries; `true` selects all. Mutually exclusive with `devices`.
    #[serde(rename = "where")]
    #[schema(value_type = Option<JobCondition>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<Value>,
    /// Device IDs, at most 100,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub devices: Option<Vec<String>>,
    /// Deadline, as a duration (`14d`) or a timestamp. Default `7d`; 1m to 90d.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// Earliest start, as a duration (`2h`) or a timestamp.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// Success criterion for a device: a condition, `true` or `seen`. By default, the device must report the desired
    /// values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub done_when: Option<String>,
    /// An execution fails if the device was notified and does not respond within this time. Default `1h`; 1m to 30d.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silence: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waves: Option<Vec<WaveSpec>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<NextWaveSpec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop: Option<StopCriteriaSpec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<JobWindowSpec>,
    /// The job pauses while the error budget of this SLO burns fast.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slo: Option<String>,
    /// One of `twin`, `method`, `message`, `status`, `delete`, `firmware`.
    #[serde(rename = "do")]
    #[schema(value_type = Object)]
    pub work: Map<String, Value>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = WaveGiven)]
pub struct WaveSpec {
    /// Cumulative percentage of all devices, including earlier waves: `10%`.
    #[schema(value_type = String)]
    pub share: Value,
    /// Minimum number of devices, regardless of `share`.
    #[serde(default)]
    pub min: u64,
    /// How fast devices start: `500/min`, `10/s` or `10/h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<String>,
}

/// Criteria for starting the next wave.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NextGiven)]
pub struct NextWaveSpec {
    /// Percentage of started executions that must be done. Default `100%`.
    #[schema(value_type = Option<String>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub done: Option<Value>,
    /// Time for which `done` must hold. Default `0s`; at most 30d.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub soak: Option<String>,
}

/// Criteria for stopping the job automatically.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = StopGiven)]
pub struct StopCriteriaSpec {
    /// Stops the job when more than this percentage of started executions have failed.
    #[schema(value_type = String)]
    pub bad: Value,
    /// Minimum number of failures required to stop. Default 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_least: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = WindowGiven)]
pub struct JobWindowSpec {
    /// Cron expression for when the window opens: minute, hour, day, month, weekday.
    pub cron: String,
    /// Duration of the window; 1m to 7d.
    #[serde(rename = "for")]
    pub lasts: String,
    /// Time zone: a name such as `Europe/Berlin`, or a twin path such as `tags.timezone`. Default `UTC`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

/// The value of `do.firmware`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FirmwareActionSpec {
    pub artifact: String,
    pub version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub soak: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
    /// URL of an externally hosted image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
}

/// The value of `do.method`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobMethodSpec {
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<String>,
}

/// The value of `do.message`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobMessageSpec {
    pub body: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
}

/// The value of `do.twin`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobTwinSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tags: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub desired: Option<Value>,
}
