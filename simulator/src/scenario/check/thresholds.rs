//! Validates the thresholds of the run, its fleets and its phases, and the `abort_on` list.

use super::ScenarioValidator;
use crate::scenario::limits::RATE_MAX;
use crate::scenario::{AbortOn, DeviceProtocol, LoadScenario, LoadedScenario, ScopedThresholds, TargetKind};

/// Warnings about thresholds that are valid, but that the scenario can never evaluate.
pub fn ineffective_thresholds(loaded: &LoadedScenario) -> Vec<String> {
    let scenario = &loaded.scenario;
    let limits = &scenario.thresholds;
    let mut found = Vec::new();
    if (limits.method_p99.is_some() || limits.method_failed_share_max.is_some()) && scenario.operator.method_rate == 0.0
    {
        found.push("method thresholds need operator.method_rate; the run will have no verdict".into());
    }
    if (limits.job_duration_max.is_some() || limits.job_failed_share_max.is_some()) && scenario.job.is_empty() {
        found.push("job thresholds need a [[job]]; the run will have no verdict".into());
    }
    if limits.received_share_min.is_some() && scenario.fleet.iter().all(|fleet| fleet.subscribe.is_empty()) {
        found.push("thresholds.received_share_min needs a fleet with subscribe; the run will have no verdict".into());
    } else if limits.received_share_min.is_some() && scenario.target.kind != TargetKind::Mqtt {
        found.push("thresholds.received_share_min applies only to a plain broker; the run will have no verdict".into());
    }
    let latencies = [
        limits.latency_p50,
        limits.latency_p99,
        limits.latency_p999,
        limits.latency_max,
    ];
    let is_measured = |at: usize| {
        let has_http = scenario.fleet[at].protocols.contains_key(&DeviceProtocol::Http);
        has_http || loaded.is_acknowledged(at)
    };
    if latencies.iter().any(Option::is_some) && !(0..scenario.fleet.len()).any(is_measured) {
        found.push("latency thresholds need messages with QoS 1 or 2; the run will have no verdict".into());
    }
    let secs: f64 = scenario.phase.iter().map(|phase| phase.duration.as_secs_f64()).sum();
    if limits
        .abort_after
        .is_some_and(|after| after.as_secs_f64() >= secs / scenario.compression)
    {
        found.push("the run ends before thresholds.abort_after, so abort_on has no effect".into());
    }
    found
}

impl ScenarioValidator {
    pub fn thresholds(&mut self, scenario: &LoadScenario) {
        let overall = &scenario.thresholds;
        self.limits("thresholds", &overall.limits());
        for (key, share) in [
            ("thresholds.job_failed_share_max", overall.job_failed_share_max),
            ("thresholds.received_share_min", overall.received_share_min),
        ] {
            self.range(key, share.unwrap_or(0.0), 0.0, 1.0);
        }
        for (at, fleet) in scenario.fleet.iter().enumerate() {
            if let Some(limits) = &fleet.thresholds {
                self.limits(&format!("fleet[{at}].thresholds"), limits);
                if limits.connect_p99.is_some() {
                    self.reject(
                        format!("fleet[{at}].thresholds.connect_p99"),
                        "is not measured per fleet; set it for the run or for a phase",
                    );
                }
            }
        }
        for (at, phase) in scenario.phase.iter().enumerate() {
            if let Some(limits) = &phase.thresholds {
                self.limits(&format!("phase[{at}].thresholds"), limits);
            }
        }
        for (at, on) in overall.abort_on.iter().enumerate() {
            let (name, is_set) = match on {
                AbortOn::LatencyP50 => ("latency_p50", overall.latency_p50.is_some()),
                AbortOn::LatencyP99 => ("latency_p99", overall.latency_p99.is_some()),
                AbortOn::LatencyP999 => ("latency_p999", overall.latency_p999.is_some()),
                AbortOn::LatencyMax => ("latency_max", overall.latency_max.is_some()),
                AbortOn::RefusedShareMax => ("refused_share_max", overall.refused_share_max.is_some()),
                AbortOn::DisconnectsMax => ("disconnects_max", overall.disconnects_max.is_some()),
                AbortOn::UnknownShareMax => ("unknown_share_max", overall.unknown_share_max.is_some()),
                AbortOn::ConnectP99 => ("connect_p99", overall.connect_p99.is_some()),
                AbortOn::TwinP99 => ("twin_p99", overall.twin_p99.is_some()),
                AbortOn::MethodP99 => ("method_p99", overall.method_p99.is_some()),
                AbortOn::ConnectFailedShareMax => {
                    ("connect_failed_share_max", overall.connect_failed_share_max.is_some())
                }
                AbortOn::TwinFailedShareMax => ("twin_failed_share_max", overall.twin_failed_share_max.is_some()),
                AbortOn::MethodFailedShareMax => ("method_failed_share_max", overall.method_failed_share_max.is_some()),
                AbortOn::JobFailedShareMax => ("job_failed_share_max", overall.job_failed_share_max.is_some()),
                AbortOn::JobDurationMax => ("job_duration_max", overall.job_duration_max.is_some()),
                AbortOn::EndToEndP99 => ("end_to_end_p99", overall.end_to_end_p99.is_some()),
                AbortOn::ConsumerDuplicatesMax => {
                    ("consumer_duplicates_max", overall.consumer_duplicates_max.is_some())
                }
                // Every consumer has these two by default.
                AbortOn::ConsumerLostMax => ("consumer_lost_max", !scenario.consumer.is_empty()),
                AbortOn::ConsumerReorderedMax => ("consumer_reordered_max", !scenario.consumer.is_empty()),
            };
            if !is_set {
                self.reject(
                    format!("thresholds.abort_on[{at}]"),
                    format!("refers to {name}, but that threshold is not set"),
                );
            }
        }
    }

    fn limits(&mut self, key: &str, limits: &ScopedThresholds) {
        for (name, value, high) in [
            ("throughput_min", limits.throughput_min, RATE_MAX),
            ("refused_share_max", limits.refused_share_max, 1.0),
            ("unknown_share_max", limits.unknown_share_max, 1.0),
            ("connect_failed_share_max", limits.connect_failed_share_max, 1.0),
            ("twin_failed_share_max", limits.twin_failed_share_max, 1.0),
            ("method_failed_share_max", limits.method_failed_share_max, 1.0),
        ] {
            self.range(format!("{key}.{name}"), value.unwrap_or(0.0), 0.0, high);
        }
    }
}
