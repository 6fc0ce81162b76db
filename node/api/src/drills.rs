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
    /// `result.json`; null without a verdict.
    #[schema(value_type = Option<Object>)]
    pub result: Option<Value>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RunList {
    /// The last ten runs, newest first.
    pub items: Vec<DrillRun>,
}
