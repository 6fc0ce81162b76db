//! The metrics history of all nodes.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct HistoryParams {
    /// Start time: RFC 3339, milliseconds since the Unix epoch, or relative, such as `-7d`. Default: `-1h`.
    pub from: Option<String>,
    /// End time, in the same formats.
    pub to: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct HistoryView {
    /// Interval between samples: 10 if all are from the last hour, otherwise 300.
    pub step_secs: u64,
    /// All members, and removed nodes that still have samples.
    pub nodes: Vec<NodeHistoryView>,
}

/// A node's samples as arrays of equal length, oldest first. `at` holds the timestamp of each sample.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeHistoryView {
    pub id: u64,
    /// False if the node did not respond. Its samples are then a copy, and the newest may be missing.
    pub reachable: bool,
    pub at: Vec<String>,
    /// Connected devices.
    pub connections: Vec<u32>,
    /// Rate of acknowledged telemetry messages. `refused_per_sec` is the rate of rejected ones.
    pub messages_per_sec: Vec<f64>,
    pub refused_per_sec: Vec<f64>,
    /// p99 commit latency; null if there were no writes.
    pub commit_p99_ms: Vec<Option<f64>>,
    /// CPU usage in cores.
    pub cpu: Vec<f64>,
    pub memory_bytes: Vec<u64>,
    /// Free space on the data directory's disk; null during an upgrade.
    #[serde(default)]
    #[schema(required = true)]
    pub disk_free_bytes: Vec<Option<u64>>,
    /// p99 latency of a write and sync of the log; null if there was none.
    #[serde(default)]
    #[schema(required = true)]
    pub fsync_p99_ms: Vec<Option<f64>>,
}
