//! Prometheus metrics that show a stall while it lasts: latency histograms, backlog gauges and request outcomes.
//!
//! The histograms count a waiting operation with its current age. That alone would let a bucket shrink when the
//! operation grows older, which Prometheus would read as a counter reset, so every series keeps its highest value.

use std::fmt::Write as _;

use hdrhistogram::Histogram;

use crate::drive::backlog::Backlog;
use crate::drive::requests::SimRequestKind;
use crate::drive::stats::LoadStats;

const BOUNDS_SECS: [f64; 16] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0,
];
const DURATION: &str = "holdfast_sim_operation_duration_seconds";
const BACKLOG: &str = "holdfast_sim_backlog";
const OLDEST: &str = "holdfast_sim_backlog_oldest_seconds";
const REQUESTS: &str = "holdfast_sim_requests_total";

/// The exported histograms of telemetry, connects, twin operations and method calls.
#[derive(Default)]
pub struct LatencyMetrics([ExportedHistogram; 4]);

#[derive(Default)]
struct ExportedHistogram {
    buckets: [u64; BOUNDS_SECS.len()],
    count: u64,
    sum_secs: f64,
}

impl ExportedHistogram {
    /// Operations that were never served are counted only in the `+Inf` bucket.
    fn update(&mut self, latency: &Histogram<u64>, unserved: u64) {
        for (bucket, bound) in self.buckets.iter_mut().zip(BOUNDS_SECS) {
            *bucket = latency.count_between(0, (bound * 1e6) as u64).max(*bucket);
        }
        self.count = self.count.max(latency.len() + unserved);
        self.sum_secs = self.sum_secs.max(latency.mean() * latency.len() as f64 / 1e6);
    }

    fn write(&self, label: &str, out: &mut String) {
        for (count, bound) in self.buckets.iter().zip(BOUNDS_SECS) {
            let _ = writeln!(out, "{DURATION}_bucket{{{label},le=\"{bound}\"}} {count}");
        }
        let _ = writeln!(out, "{DURATION}_bucket{{{label},le=\"+Inf\"}} {}", self.count);
        let _ = writeln!(out, "{DURATION}_sum{{{label}}} {:.6}", self.sum_secs);
        let _ = writeln!(out, "{DURATION}_count{{{label}}} {}", self.count);
    }
}

impl LatencyMetrics {
    /// Updates the histograms and renders all metrics in the text format.
    pub fn render(&mut self, total: &LoadStats, backlog: &Backlog) -> String {
        let requests = |kinds: &[SimRequestKind]| {
            let tally = total.requests.total(kinds);
            (tally.histogram(), tally.outcomes.refused + tally.outcomes.unanswered)
        };
        let operations = [
            (
                "telemetry",
                &backlog.telemetry,
                (total.latency.clone(), total.waited.len() + total.counts.refused),
            ),
            ("connect", &backlog.connects, requests(&[SimRequestKind::Connect])),
            ("twin", &backlog.twins, requests(&SimRequestKind::TWINS)),
            ("method", &backlog.methods, requests(&[SimRequestKind::MethodCall])),
        ];
        let mut durations = head(
            DURATION,
            "histogram",
            "Latency from the intended time. Waiting operations count with their age.",
        );
        let mut counts = head(BACKLOG, "gauge", "Operations that are due but not yet answered.");
        let mut oldest = head(OLDEST, "gauge", "Age of the oldest operation in the backlog.");
        for (exported, (operation, waiting, (served, unserved))) in self.0.iter_mut().zip(operations) {
            let label = format!("operation=\"{operation}\"");
            exported.update(&waiting.merged_with(&served), unserved);
            exported.write(&label, &mut durations);
            let _ = writeln!(counts, "{BACKLOG}{{{label}}} {}", waiting.count());
            let _ = writeln!(oldest, "{OLDEST}{{{label}}} {:.6}", waiting.oldest_us() as f64 / 1e6);
        }
        [durations, counts, oldest, request_outcomes(total)].concat()
    }
}

fn request_outcomes(total: &LoadStats) -> String {
    let mut out = head(
        REQUESTS,
        "counter",
        "Connects, twin operations and method calls by outcome.",
    );
    for (kind, tally) in &total.requests.0 {
        for (outcome, count) in [
            ("succeeded", tally.outcomes.succeeded),
            ("refused", tally.outcomes.refused),
            ("unanswered", tally.outcomes.unanswered),
            ("device_error", tally.outcomes.device_errors),
            ("device_offline", tally.outcomes.device_offline),
        ] {
            let _ = writeln!(
                out,
                "{REQUESTS}{{kind=\"{}\",outcome=\"{outcome}\"}} {count}",
                kind.name()
            );
        }
    }
    out
}

fn head(name: &str, kind: &str, help: &str) -> String {
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 100 messages per second become due during a stall of 8 s, and are then acknowledged.
    #[test]
    fn histogram_shows_a_stall_and_counts_each_message_once() {
        let (mut metrics, mut total, mut backlog) =
            (LatencyMetrics::default(), LoadStats::default(), Backlog::default());
        let mut scrape = |total: &LoadStats, backlog: &Backlog| {
            let page = metrics.render(total, backlog);
            ["1", "10", "+Inf"].map(|bound| {
                let series = format!("{DURATION}_bucket{{operation=\"telemetry\",le=\"{bound}\"}} ");
                page.lines()
                    .find_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok())
                    .unwrap()
            })
        };
        for second in 1..=8 {
            backlog.telemetry.record(second * 1_000_000 - 100_000, 100);
            assert_eq!(scrape(&total, &backlog), [100, second * 100, second * 100]);
        }
        total.latency.record_n(4_000_000, 800).unwrap();
        assert_eq!(scrape(&total, &Backlog::default()), [100, 800, 800]);
    }
}
