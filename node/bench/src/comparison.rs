//! Compares results with Mosquitto's under the same load, as ratios with targets.

use crate::ingest::IngestSample;
use crate::report::BenchReport;

/// Target ratios for one in-flight window: minimum throughput, and maximum CPU per message summed over all nodes.
#[derive(Clone, Copy, Debug)]
pub struct RatioTargets {
    pub window: u16,
    throughput_min: f64,
    cpu_max: f64,
}

pub const TARGETS: [RatioTargets; 2] = [
    RatioTargets {
        window: 1,
        throughput_min: 0.4,
        cpu_max: 1.7,
    },
    RatioTargets {
        window: 16,
        throughput_min: 0.8,
        cpu_max: 2.0,
    },
];

/// Adds the ratios to the report. The second entry of `samples` is Mosquitto's; without it nothing is added.
pub(crate) fn compare(report: &mut BenchReport, name: &str, samples: &[Vec<IngestSample>], targets: RatioTargets) {
    let [ours, theirs] = samples else { return };
    let values =
        |samples: &[IngestSample], value: fn(&IngestSample) -> f64| -> Vec<f64> { samples.iter().map(value).collect() };
    let named = |metric: &str| format!("{name}: {metric}, relative to Mosquitto");
    let (rate, cpu) = (|s: &IngestSample| s.rate, |s: &IngestSample| s.cpu_ms_per_1k);
    report
        .add_ratio(named("throughput"), &values(ours, rate), &values(theirs, rate))
        .at_least(targets.throughput_min);
    report
        .add_ratio(named("server CPU"), &values(ours, cpu), &values(theirs, cpu))
        .at_most(targets.cpu_max);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sample(rate: f64, cpu_ms_per_1k: f64) -> IngestSample {
        IngestSample {
            rate,
            cpu_ms_per_1k,
            fsyncs_per_1k: f64::NAN,
            p50_ms: 1.0,
            p99_ms: 1.0,
            unanswered: 0.0,
        }
    }

    #[test]
    fn ratios_to_mosquitto_are_reported_with_targets() {
        let ours = vec![sample(20.0, 60.0), sample(30.0, 60.0), sample(90.0, 30.0)];
        let theirs = vec![sample(40.0, 12.0), sample(60.0, 12.0), sample(90.0, 10.0)];
        let mut report = BenchReport::default();
        compare(&mut report, "alone", std::slice::from_ref(&ours), TARGETS[0]);
        compare(&mut report, "both", &[ours, theirs], TARGETS[0]);
        let document = serde_json::to_value(&report).unwrap();
        let row = |at: usize| {
            let row = &document["measures"][at];
            (row["name"].clone(), row["median"].clone(), row["target"].clone())
        };
        let throughput = ("both: throughput, relative to Mosquitto", 0.5, "at least 0.4: met");
        let cpu = ("both: server CPU, relative to Mosquitto", 5.0, "at most 1.7: not met");
        for (at, (name, median, target)) in [throughput, cpu].into_iter().enumerate() {
            assert_eq!(row(at), (json!(name), json!(median), json!(target)));
        }
        assert_eq!(document["measures"].as_array().unwrap().len(), 2);
    }
}
