//! The `thresholds` tables of the run, its fleets and its phases.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::scenario::HumanDuration;

/// Thresholds that decide whether the run passes. Omitted thresholds are not evaluated.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Thresholds")]
pub struct RunThresholds {
    /// Maximum p50 telemetry latency from the intended send time. Unsent and unanswered messages count with the time
    /// that they waited.
    #[serde(alias = "latency_p50_max")]
    #[schemars(extend("aliases" = ["latency_p50_max"]))]
    pub latency_p50: Option<HumanDuration>,
    #[serde(alias = "latency_p99_max")]
    #[schemars(extend("aliases" = ["latency_p99_max"]))]
    pub latency_p99: Option<HumanDuration>,
    #[serde(alias = "latency_p999_max")]
    #[schemars(extend("aliases" = ["latency_p999_max"]))]
    pub latency_p999: Option<HumanDuration>,
    pub latency_max: Option<HumanDuration>,
    /// Minimum acknowledged messages per second, averaged over the sending phases.
    pub throughput_min: Option<f64>,
    /// Maximum fraction of telemetry, and of each kind of twin operation and method call, that is rejected.
    pub refused_share_max: Option<f64>,
    /// Maximum fraction of telemetry that is never answered, or that waits for the server and is never sent. It also
    /// applies to each kind of twin operation and method call.
    pub unknown_share_max: Option<f64>,
    /// Maximum p99 time from a device's first connection attempt until it is connected, including retries.
    pub connect_p99: Option<HumanDuration>,
    /// Maximum p99 latency of twin reads and writes. A refused or unanswered request exceeds every limit.
    pub twin_p99: Option<HumanDuration>,
    /// Maximum p99 latency of the operator's method calls. A refused or unanswered call exceeds every limit.
    pub method_p99: Option<HumanDuration>,
    /// Maximum fraction of connection attempts that fail.
    pub connect_failed_share_max: Option<f64>,
    /// Maximum fraction of twin reads and writes that are refused or unanswered.
    pub twin_failed_share_max: Option<f64>,
    /// Maximum fraction of method calls that are refused, unanswered, or answered with an error status.
    pub method_failed_share_max: Option<f64>,
    /// Maximum fraction of each job's devices on which it does not succeed. By default, a job fails the run only if it is
    /// stopped or succeeds on no device.
    pub job_failed_share_max: Option<f64>,
    /// Maximum real time from the creation of each job to its end.
    pub job_duration_max: Option<HumanDuration>,
    /// Minimum fraction of devices that are connected when sending ends.
    pub connected_share_min: Option<f64>,
    /// Minimum fraction of the matching messages that subscribed devices receive from a broker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub received_share_min: Option<f64>,
    /// Maximum number of lost connections, excluding those caused by a phase or profile.
    pub disconnects_max: Option<u64>,
    /// Maximum p99 time from a message's intended send time to its first delivery, for each consumer.
    pub end_to_end_p99: Option<HumanDuration>,
    /// Maximum number of acknowledged messages that a consumer does not receive. Default: 0.
    pub consumer_lost_max: Option<u64>,
    /// Maximum number of repeated deliveries to a consumer.
    pub consumer_duplicates_max: Option<u64>,
    /// Maximum number of messages that a consumer receives out of order within their device. Default: 0.
    pub consumer_reordered_max: Option<u64>,
    /// Maximum p99 send lag, the generator's own delay.
    #[serde(alias = "send_lag_p99_max")]
    #[schemars(extend("aliases" = ["send_lag_p99_max"]))]
    pub send_lag_p99: Option<HumanDuration>,
    /// Maximum growth of any node's resident memory, in MiB per hour. Evaluated only if the estimate is statistically
    /// reliable.
    pub memory_growth_max: Option<f64>,
    /// Thresholds that abort the run as soon as they are exceeded. They are evaluated once per second on the cumulative
    /// results, starting at `abort_after`. Operations that are still waiting count with their age.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub abort_on: Vec<AbortOn>,
    /// Real time after which `abort_on` is evaluated.
    pub abort_after: Option<HumanDuration>,
}

/// Thresholds for a single fleet or phase. The keys have the same meaning as for the entire run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Limits")]
pub struct ScopedThresholds {
    #[serde(alias = "latency_p50_max")]
    #[schemars(extend("aliases" = ["latency_p50_max"]))]
    pub latency_p50: Option<HumanDuration>,
    #[serde(alias = "latency_p99_max")]
    #[schemars(extend("aliases" = ["latency_p99_max"]))]
    pub latency_p99: Option<HumanDuration>,
    #[serde(alias = "latency_p999_max")]
    #[schemars(extend("aliases" = ["latency_p999_max"]))]
    pub latency_p999: Option<HumanDuration>,
    pub latency_max: Option<HumanDuration>,
    pub throughput_min: Option<f64>,
    pub refused_share_max: Option<f64>,
    pub unknown_share_max: Option<f64>,
    pub connect_p99: Option<HumanDuration>,
    pub twin_p99: Option<HumanDuration>,
    pub method_p99: Option<HumanDuration>,
    pub connect_failed_share_max: Option<f64>,
    pub twin_failed_share_max: Option<f64>,
    pub method_failed_share_max: Option<f64>,
}

impl RunThresholds {
    /// The thresholds that are listed in `abort_on`.
    pub fn aborting(&self) -> Self {
        // These two default to 0, so they must be disabled explicitly.
        let mut only = Self {
            consumer_lost_max: Some(u64::MAX),
            consumer_reordered_max: Some(u64::MAX),
            ..Self::default()
        };
        for on in &self.abort_on {
            match on {
                AbortOn::LatencyP50 => only.latency_p50 = self.latency_p50,
                AbortOn::LatencyP99 => only.latency_p99 = self.latency_p99,
                AbortOn::LatencyP999 => only.latency_p999 = self.latency_p999,
                AbortOn::LatencyMax => only.latency_max = self.latency_max,
                AbortOn::RefusedShareMax => only.refused_share_max = self.refused_share_max,
                AbortOn::DisconnectsMax => only.disconnects_max = self.disconnects_max,
                AbortOn::UnknownShareMax => only.unknown_share_max = self.unknown_share_max,
                AbortOn::ConnectP99 => only.connect_p99 = self.connect_p99,
                AbortOn::TwinP99 => only.twin_p99 = self.twin_p99,
                AbortOn::MethodP99 => only.method_p99 = self.method_p99,
                AbortOn::ConnectFailedShareMax => only.connect_failed_share_max = self.connect_failed_share_max,
                AbortOn::TwinFailedShareMax => only.twin_failed_share_max = self.twin_failed_share_max,
                AbortOn::MethodFailedShareMax => only.method_failed_share_max = self.method_failed_share_max,
                AbortOn::JobFailedShareMax => only.job_failed_share_max = self.job_failed_share_max,
                AbortOn::JobDurationMax => only.job_duration_max = self.job_duration_max,
                AbortOn::EndToEndP99 => only.end_to_end_p99 = self.end_to_end_p99,
                AbortOn::ConsumerLostMax => only.consumer_lost_max = self.consumer_lost_max,
                AbortOn::ConsumerDuplicatesMax => only.consumer_duplicates_max = self.consumer_duplicates_max,
                AbortOn::ConsumerReorderedMax => only.consumer_reordered_max = self.consumer_reordered_max,
            }
        }
        only
    }

    /// The subset of thresholds that also exists for fleets and phases.
    pub fn limits(&self) -> ScopedThresholds {
        ScopedThresholds {
            latency_p50: self.latency_p50,
            latency_p99: self.latency_p99,
            latency_p999: self.latency_p999,
            latency_max: self.latency_max,
            throughput_min: self.throughput_min,
            refused_share_max: self.refused_share_max,
            unknown_share_max: self.unknown_share_max,
            connect_p99: self.connect_p99,
            twin_p99: self.twin_p99,
            method_p99: self.method_p99,
            connect_failed_share_max: self.connect_failed_share_max,
            twin_failed_share_max: self.twin_failed_share_max,
            method_failed_share_max: self.method_failed_share_max,
        }
    }
}

/// A threshold that can be evaluated during the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AbortOn {
    LatencyP50,
    LatencyP99,
    LatencyP999,
    LatencyMax,
    RefusedShareMax,
    DisconnectsMax,
    UnknownShareMax,
    ConnectP99,
    TwinP99,
    MethodP99,
    ConnectFailedShareMax,
    TwinFailedShareMax,
    MethodFailedShareMax,
    JobFailedShareMax,
    JobDurationMax,
    EndToEndP99,
    ConsumerLostMax,
    ConsumerDuplicatesMax,
    ConsumerReorderedMax,
}
