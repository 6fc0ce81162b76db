//! The contents of `report.json`, and the time series of the charts.

use node_formats::numbers::LatencyPercentiles;
use serde::{Deserialize, Serialize};

use super::{JobResults, RequestResults, SimulatorVerdict, ThresholdCheck};
use crate::audit::AuditFindings;
use crate::consumer::ConsumerResults;
use crate::drive::stats::LoadCounters;
use crate::leak_detection::{GrowthFinding, NodeSample};
use crate::run::directory::RunFile;
use crate::run::window::StatsWindow;

/// Results of one phase.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PhaseResults {
    pub title: String,
    pub kind: String,
    pub start_us: u64,
    pub end_us: u64,
    pub counts: LoadCounters,
    pub acked_per_second: f64,
    /// Latency of the messages due in this phase.
    pub latency: LatencyPercentiles,
    /// Messages due in this phase that waited for the server and were not served.
    #[serde(default)]
    pub unserved: u64,
}

/// Results of one fleet.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FleetResults {
    pub name: String,
    pub devices: u32,
    pub counts: LoadCounters,
    pub acked_per_second: f64,
    pub latency: LatencyPercentiles,
    pub unserved: u64,
}

/// The contents of `report.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SimulatorReport {
    pub verdict: SimulatorVerdict,
    pub reasons: Vec<String>,
    pub warnings: Vec<String>,
    pub run: RunFile,
    /// Taken from the history if it is complete, as are the latencies.
    pub counts: LoadCounters,
    /// Messages that waited for the server and were never sent or never answered.
    #[serde(default)]
    pub unserved: u64,
    /// Telemetry latency from the intended send time. Unserved messages count with the time that they waited.
    pub latency_ms: LatencyPercentiles,
    /// Latency of acknowledged telemetry only.
    #[serde(default)]
    pub acked_latency_ms: LatencyPercentiles,
    pub report_latency_ms: LatencyPercentiles,
    pub connect_ms: LatencyPercentiles,
    /// Send lag: the generator's own delay.
    pub send_lag_ms: LatencyPercentiles,
    /// Mean over the phases that send messages.
    pub acked_per_second: f64,
    /// The longest time that a device waited for a response, within the retained history.
    #[serde(default)]
    pub longest_wait_ms: f64,
    pub operations: u64,
    pub operator: std::collections::BTreeMap<String, [u64; 3]>,
    /// Connects, twin operations and method calls.
    #[serde(default)]
    pub requests: Vec<RequestResults>,
    #[serde(default)]
    pub jobs: Vec<JobResults>,
    pub errors: std::collections::BTreeMap<String, u64>,
    /// Empty if the start of the history was deleted.
    #[serde(default)]
    pub fleets: Vec<FleetResults>,
    pub phases: Vec<PhaseResults>,
    pub checks: Vec<ThresholdCheck>,
    pub audit: Option<AuditFindings>,
    /// The reason why the run was not audited, if so.
    pub not_audited: Option<String>,
    /// Describes a required audit that is missing. The file has it among the warnings.
    #[serde(skip)]
    pub audit_failure: Option<String>,
    pub growth: Vec<GrowthFinding>,
    #[serde(default)]
    pub consumers: Vec<ConsumerResults>,
}

/// Time series for the charts.
pub struct ReportSeries {
    pub windows: Vec<StatsWindow>,
    pub nodes: Vec<NodeSample>,
    /// Unserved messages by due time, in equal time buckets.
    pub unserved: Vec<u64>,
}
