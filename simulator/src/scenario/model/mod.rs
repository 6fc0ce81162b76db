//! The scenario file format, with one type per TOML table. Every key has a default or is required.
//!
//! Times are *scenario time*: with `compression = 60`, one hour passes in a minute. Only the timeouts under `[run]` are
//! real time. Ranges are validated in `check`, because serde cannot report which limit a number exceeds.

mod fleet;
mod generator;
mod phase;
mod target;
mod thresholds;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::consumer::ScenarioConsumer;
use crate::profiles::DeviceProfile;
use crate::scenario::limits::{FLEETS_MAX, JOBS_MAX, PHASES_MAX};
use crate::scenario::HumanDuration;

pub use fleet::{CredentialsSpec, DeviceProtocol, KeyPresentation, ReplaySpec, ScenarioFleet, WindowOverflow};
pub use generator::{GeneratorSettings, LoopMode};
pub use phase::{LoadPhase, LoadPhaseKind};
pub use target::{ScenarioTarget, ScenarioTls, TargetKind};
pub use thresholds::{AbortOn, RunThresholds, ScopedThresholds};

/// A load test: fleets of devices, their load over time, and the thresholds for passing.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Scenario")]
pub struct LoadScenario {
    /// Shown in every report.
    pub name: String,
    #[serde(default, alias = "title")]
    #[schemars(extend("aliases" = ["title"]))]
    pub description: String,
    /// The same seed and scenario produce the same devices, payloads and intended send times.
    #[serde(default = "one")]
    pub seed: u64,
    /// Time compression: how much faster scenario time passes than real time. 1..=100000.
    #[serde(default = "unit")]
    pub compression: f64,
    #[serde(default)]
    pub target: ScenarioTarget,
    #[serde(default)]
    pub run: GeneratorSettings,
    /// Custom profiles, or replacements for built-in ones, by name. `sim profiles` lists the built-in profiles.
    #[serde(default)]
    pub profile: BTreeMap<String, DeviceProfile>,
    #[serde(default)]
    #[schemars(length(max = FLEETS_MAX))]
    pub fleet: Vec<ScenarioFleet>,
    #[serde(default)]
    #[schemars(length(max = PHASES_MAX))]
    pub phase: Vec<LoadPhase>,
    #[serde(default)]
    pub operator: OperatorSettings,
    #[serde(default)]
    #[schemars(length(max = JOBS_MAX))]
    pub job: Vec<ScenarioJob>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consumer: Vec<ScenarioConsumer>,
    #[serde(default)]
    pub thresholds: RunThresholds,
    #[serde(default)]
    pub audit: ScenarioAudit,
    #[serde(default)]
    pub history: HistoryRetention,
}

impl LoadScenario {
    /// The tenant of a fleet's devices; `None` means the default tenant.
    pub fn tenant<'a>(&'a self, fleet: &'a ScenarioFleet) -> Option<&'a str> {
        fleet.tenant.as_deref().or(self.target.tenant.as_deref())
    }
}

/// Operator requests sent over HTTP during the run. Rates are per second, across all fleets that support the request.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Operator")]
pub struct OperatorSettings {
    /// Desired property changes per second.
    pub desired_rate: f64,
    /// Twin reads per second, on any node.
    pub read_rate: f64,
    /// Method calls per second.
    pub method_rate: f64,
    /// Fraction of devices whose desired `firmware` is changed once during the run. 0..=1.
    pub firmware_share: f64,
}

impl OperatorSettings {
    /// Whether the operator sends any request.
    pub fn is_active(&self) -> bool {
        self.desired_rate + self.read_rate + self.method_rate + self.firmware_share > 0.0
    }
}

/// A job that the operator starts. In addition to these keys, it takes those of a file for `holdfast job run`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Job")]
pub struct ScenarioJob {
    /// Start time, after the start of the run.
    pub at: HumanDuration,
    /// Target the devices of this fleet. Default: all devices of the run, unless `where` or `devices` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fleet: Option<String>,
    /// Fleets in which every device must complete the job; otherwise the audit fails.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub must_finish: Vec<String>,
    #[serde(flatten)]
    pub order: serde_json::Map<String, serde_json::Value>,
}

/// Settings of the audit, which reads data back from the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Audit")]
pub struct ScenarioAudit {
    pub enabled: bool,
    /// Interval of sampled audits during the run; `0s` disables them.
    pub sample_interval: HumanDuration,
    /// Devices per sample. 1..=1000.
    pub sample_devices: u32,
    /// Deadline of one read request across all nodes.
    pub read_deadline: HumanDuration,
    /// Time allowed for a desired property change to reach a connected device.
    pub desired_deadline: HumanDuration,
}

impl Default for ScenarioAudit {
    fn default() -> Self {
        Self {
            enabled: true,
            sample_interval: HumanDuration::secs(0),
            sample_devices: 20,
            read_deadline: HumanDuration::secs(30),
            desired_deadline: HumanDuration::secs(10),
        }
    }
}

/// Retention of the history during the run.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "HistoryKeep")]
pub struct HistoryRetention {
    /// Maximum bytes on disk, e.g. `10000000000`. Beyond this, the oldest segments are deleted and not audited.
    /// Default: unlimited.
    pub bytes_max: Option<u64>,
}

fn one() -> u64 {
    1
}
fn unit() -> f64 {
    1.0
}
