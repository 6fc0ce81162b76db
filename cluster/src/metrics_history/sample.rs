//! One sample of a node's metrics, and how samples combine into a rollup.

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::HistoryTier;

/// The metrics that nodes exchange at feature level 1. The encoding is frozen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MetricsSample {
    pub at: Timestamp,
    /// Connected devices.
    pub connections: u32,
    /// Acknowledged telemetry messages per second.
    pub messages: f64,
    /// Rejected telemetry messages per second.
    pub refused: f64,
    /// p99 write latency. `None` if there were no writes.
    pub slowest_secs: Option<f64>,
    /// CPU cores in use.
    pub cpu: f64,
    pub memory_bytes: u64,
}

/// One sample of a node's metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ResourceSample {
    pub load: MetricsSample,
    pub disk_free_bytes: Option<u64>,
    /// `None` if the log was not synced.
    pub fsync_p99_secs: Option<f64>,
}

impl From<MetricsSample> for ResourceSample {
    fn from(load: MetricsSample) -> Self {
        Self {
            load,
            ..Self::default()
        }
    }
}

impl ResourceSample {
    /// Rates and connections are means over the whole interval, including downtime, so that the sum over nodes counts a
    /// device that failed over once. The other metrics keep their worst value.
    pub(super) fn rollup(at: Timestamp, samples: &[Self]) -> Self {
        let expected = HistoryTier::Rollup.step_ms() / HistoryTier::Detail.step_ms();
        let count = expected.max(samples.len() as u64) as f64;
        let mean =
            |field: fn(&MetricsSample) -> f64| samples.iter().map(|sample| field(&sample.load)).sum::<f64>() / count;
        let worst = |field: fn(&Self) -> Option<f64>| samples.iter().filter_map(field).reduce(f64::max);
        Self {
            load: MetricsSample {
                at,
                connections: mean(|load| load.connections.into()).round() as u32,
                messages: mean(|load| load.messages),
                refused: mean(|load| load.refused),
                slowest_secs: worst(|sample| sample.load.slowest_secs),
                cpu: mean(|load| load.cpu),
                memory_bytes: samples.iter().map(|sample| sample.load.memory_bytes).max().unwrap_or(0),
            },
            disk_free_bytes: samples.iter().filter_map(|sample| sample.disk_free_bytes).min(),
            fsync_p99_secs: worst(|sample| sample.fsync_p99_secs),
        }
    }
}
