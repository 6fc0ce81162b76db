//! The last hour of metrics of all nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct HistoryView {
    /// Interval between samples.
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
}
