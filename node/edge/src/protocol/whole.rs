//! The parts of the protocol with which an edge mirrors whole devices, and reports the health of its rules.

use actors::edge::DeviceExtras;
use actors::id::DeviceId;
use actors::rules::SkipCount;
use serde::{Deserialize, Serialize};

use super::{DeviceFetch, FetchResult};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WholeFetch {
    pub fetch: DeviceFetch,
    /// See [`actors::edge::MirrorExtension`].
    pub reported_revision: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WholeFetchResponse {
    /// For the first devices.
    pub results: Vec<(FetchResult, DeviceExtras)>,
    /// The descendants of those that are new to the edge. It mirrors them first, so that a gateway never connects
    /// before its children are known.
    pub children: Vec<DeviceId>,
}

/// What has gone wrong with a rule on an edge. Part of the JSON report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuleHealth {
    pub name: String,
    /// Since the edge has started, or the rule was edited.
    pub unevaluated: Vec<SkipCount>,
    /// Not part of `unevaluated`, because an upstream of an earlier version could then not read the report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mixed_series: Option<SkipCount>,
    /// The number of evaluations, if none was true or false.
    pub undecided: u64,
    /// Whether the evaluation has failed, so that the edge no longer runs the rule.
    pub is_disabled: bool,
    /// Notifications and method calls that have failed, and that the edge retries.
    pub retrying: u64,
    /// Those that the edge has given up on.
    pub failed: u64,
    /// Why one of either kind failed.
    pub error: Option<String>,
}
