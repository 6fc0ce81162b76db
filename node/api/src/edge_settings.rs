//! The settings and the logs of an edge.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

pub const TRIAL_SECS_DEFAULT: u64 = 60;
pub const LOG_LINES_DEFAULT: usize = 100;
pub const LOG_LINES_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EdgeSettingsBody {
    /// Any of `buffer_bytes`, `rate_bytes`, `offline_max`, `high`, `low` and `local`, as in the edge's file. Null
    /// returns a key to that file.
    pub values: BTreeMap<String, Value>,
    /// For how long the edge watches a lower rate or a smaller buffer, 5 to 3600 seconds. Default 60.
    #[serde(default)]
    pub trial_secs: Option<u64>,
    /// Skips the trial, and accepts a condition for `low` or `local` that may select all telemetry.
    #[serde(default)]
    pub force: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct EdgeSettingsView {
    /// Of the last change: `pending`, `applied`, `reverted` or `unsupported`.
    pub state: String,
    /// Whether the edge may still revert the change.
    pub on_trial: bool,
    /// Why it is `reverted` or `unsupported`.
    pub reason: Option<String>,
    pub items: Vec<EdgeSettingView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeSettingView {
    pub key: String,
    /// In effect as of the last contact. Null if the edge has not reported it.
    pub value: Option<String>,
    /// Of `value`: `upstream` or `site`.
    pub source: Option<String>,
    /// The value that is stored upstream. Always null on the edge.
    pub requested: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeLogView {
    /// Oldest first, with control characters escaped.
    pub lines: Vec<String>,
}

/// Asks the agent for a log.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ModuleLogRequest {
    pub id: u64,
    /// Null for the agent's own log.
    pub module: Option<String>,
    /// Selects the output before the module's last failure.
    pub previous: bool,
    pub lines: usize,
}

/// The agent's answer to a request for a log.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ModuleLogBody {
    pub id: u64,
    pub text: String,
    pub error: Option<String>,
}
