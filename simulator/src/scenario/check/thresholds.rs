//! Validates the thresholds of the run, its fleets and its phases, and the `abort_on` list.

use super::ScenarioValidator;
use crate::scenario::limits::RATE_MAX;
use crate::scenario::{AbortOn, LoadScenario, ScopedThresholds};

impl ScenarioValidator {
    pub fn thresholds(&mut self, scenario: &LoadScenario) {
        let overall = &scenario.thresholds;
        self.limits("thresholds", &overall.limits());
        for (at, fleet) in scenario.fleet.iter().enumerate() {
            if let Some(limits) = &fleet.thresholds {
                self.limits(&format!("fleet[{at}].thresholds"), limits);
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
        ] {
            self.range(format!("{key}.{name}"), value.unwrap_or(0.0), 0.0, high);
        }
    }
}
