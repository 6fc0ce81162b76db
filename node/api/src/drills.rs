//! Built-in fault drills and their runs.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// A built-in drill.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ShippedDrill {
    pub name: String,
    pub title: String,
    pub teaches: String,
    /// Whether the drill is safe for a permanent cluster: it changes no files, certificates or members.
    pub anywhere: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DrillList {
    /// Whether this node allows drills (`chaos.allow_drills`).
    pub allowed: bool,
    /// Whether drills that may run `anywhere` can be started with `"on":"this"`.
    pub this_cluster: bool,
    /// Empty if drills are not allowed.
    pub items: Vec<ShippedDrill>,
}

/// The cluster that a drill injects faults into.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DrillTarget {
    /// A temporary cluster that the drill starts on the node's host and removes afterwards.
    #[default]
    Own,
    /// The local cluster that the node belongs to.
    This,
}

/// A request to run a drill.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = DrillWish)]
pub struct DrillRequest {
    /// Name of a built-in drill.
    pub drill: String,
    /// Default: `own`.
    #[serde(default)]
    pub on: DrillTarget,
    /// Shortens the fault phase to 12 s.
    #[serde(default)]
    pub brief: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    Running,
    /// The drill was asked to stop and is reverting its faults.
    Stopping,
    Stopped,
    Ended,
}

/// One run of a drill.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Run)]
pub struct DrillRun {
    pub id: u64,
    #[serde(default)]
    #[schema(required = true)]
    pub kind: RunKind,
    /// Whether the run was started on the command line. The API cannot stop it, and does not have its output.
    #[serde(default)]
    pub external: bool,
    /// Name of the drill or the scenario.
    pub drill: String,
    pub on: DrillTarget,
    pub brief: bool,
    pub by: String,
    pub started_at: String,
    pub state: RunState,
    /// `pass`, `violation` or `harness_failure`. Null while the drill runs, or if it failed to start.
    pub verdict: Option<String>,
}

/// A drill run with its output and result.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RunDetail {
    #[serde(flatten)]
    pub run: DrillRun,
    /// The last lines of the drill's output.
    pub lines: Vec<String>,
    /// `result.json`, or `report.json` of a load test; null without a verdict.
    #[schema(value_type = Option<Object>)]
    pub result: Option<Value>,
    /// Null until the load starts.
    pub timeline: Option<RunTimeline>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RunList {
    /// The last ten runs, newest first.
    pub items: Vec<DrillRun>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RunKind {
    #[default]
    Drill,
    LoadTest,
}

/// A constant load on the node's local cluster, in the default tenant.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LoadTestRequest {
    /// 1 to 5,000.
    pub devices: u32,
    /// Messages per second of all devices together, 1 to 20,000.
    pub rate: u32,
    /// 5 to 600.
    pub duration_secs: u32,
}

/// What the simulated devices have measured so far. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RunTimeline {
    /// Oldest first. Of a long run, only the latest.
    pub points: Vec<RunPoint>,
    pub faults: Vec<RunFault>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RunPoint {
    pub at_ms: u64,
    pub sent_per_sec: f64,
    pub acknowledged_per_sec: f64,
    pub connected: u32,
    /// Messages that are still waiting count with their age. Null if no message was acknowledged or waiting.
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RunFault {
    pub kind: String,
    pub nodes: Vec<u64>,
    pub from_ms: u64,
    /// Null until the fault is healed.
    pub to_ms: Option<u64>,
}
