//! Interprets the fitted slopes and produces one finding per node and metric.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::scrape::NodeSample;
use super::slope::{fit, Slope, Trend};
use crate::run::window::StatsWindow;

/// A metric that is checked for leaks, with its growth threshold, limit and display format.
struct LeakMetric {
    name: &'static str,
    title: &'static str,
    unit: &'static str,
    scale: f64,
    /// Change per hour, in `unit`, below which the metric is flat.
    threshold: f64,
    bound: LeakMetricLimit,
    /// The problem is a decrease toward 0 instead of growth.
    falls: bool,
}

/// The value at which the resource is exhausted.
enum LeakMetricLimit {
    None,
    Fixed(f64),
    /// The limit that the node reports under this metric name, in the same unit. If the node reports none, there is no
    /// limit.
    Reported(&'static str),
}

const MIB: f64 = 1_048_576.0;
const METRICS: [LeakMetric; 4] = [
    LeakMetric {
        name: "memory",
        title: "RSS",
        unit: "MiB",
        scale: 1.0 / MIB,
        threshold: 0.2,
        bound: LeakMetricLimit::Reported("memory_limit"),
        falls: false,
    },
    LeakMetric {
        name: "descriptors",
        title: "open descriptors",
        unit: "",
        scale: 1.0,
        threshold: 0.5,
        bound: LeakMetricLimit::Reported("descriptors_limit"),
        falls: false,
    },
    LeakMetric {
        name: "threads",
        title: "threads",
        unit: "",
        scale: 1.0,
        threshold: 0.5,
        bound: LeakMetricLimit::None,
        falls: false,
    },
    LeakMetric {
        name: "disk_free",
        title: "free disk",
        unit: "MiB",
        scale: 1.0 / MIB,
        threshold: 1.0,
        bound: LeakMetricLimit::Fixed(0.0),
        falls: true,
    },
];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GrowthFinding {
    /// `None` for a fleet-wide metric.
    pub node: Option<u64>,
    pub figure: String,
    pub unit: String,
    pub trend: Trend,
    pub slope: Option<Slope>,
    /// Hours until the limit is reached at this rate.
    pub hours_left: Option<f64>,
    pub text: String,
}

/// Evaluates every metric of every node, and the fleet's latency.
pub fn findings(samples: &[NodeSample], windows: &[StatsWindow]) -> Vec<GrowthFinding> {
    let mut nodes: BTreeMap<u64, Vec<&NodeSample>> = BTreeMap::new();
    for sample in samples.iter().filter(|sample| sample.up) {
        nodes.entry(sample.node).or_default().push(sample);
    }
    let mut found = Vec::new();
    for (node, samples) in nodes {
        for metric in &METRICS {
            let series = samples.iter().filter_map(|sample| {
                let value = sample.metrics.get(metric.name)?;
                Some((sample.at_us, value * metric.scale))
            });
            let series: Vec<(u64, f64)> = since_restart(&samples, series.collect());
            if !series.is_empty() {
                found.push(evaluate(Some(node), metric, bound(metric, &samples), &series));
            }
        }
    }
    let latency = LeakMetric {
        name: "latency",
        title: "p50 latency",
        unit: "ms",
        scale: 1.0,
        threshold: 0.05,
        bound: LeakMetricLimit::None,
        falls: false,
    };
    let series: Vec<(u64, f64)> = windows
        .iter()
        .filter(|window| !window.latency.0.is_empty())
        .map(|window| {
            (
                window.to_us,
                window.latency.histogram().value_at_quantile(0.5) as f64 / 1e3,
            )
        })
        .collect();
    if !series.is_empty() {
        found.push(evaluate(None, &latency, None, &series));
    }
    found
}

/// Returns the metric's limit in its display unit. For node-reported limits, uses the latest sample.
fn bound(metric: &LeakMetric, samples: &[&NodeSample]) -> Option<f64> {
    match metric.bound {
        LeakMetricLimit::None => None,
        LeakMetricLimit::Fixed(bound) => Some(bound),
        LeakMetricLimit::Reported(name) => {
            let reported = samples.iter().rev().find_map(|sample| sample.metrics.get(name));
            reported.map(|limit| limit * metric.scale)
        }
    }
}

/// Keeps only the samples since the node's last restart, which is detected by a drop in CPU time.
fn since_restart(samples: &[&NodeSample], series: Vec<(u64, f64)>) -> Vec<(u64, f64)> {
    let cpu = |sample: &NodeSample| sample.metrics.get("cpu").copied().unwrap_or(0.0);
    let restart = samples.windows(2).rev().find(|pair| cpu(pair[1]) + 1e-6 < cpu(pair[0]));
    match restart {
        Some(pair) => series.into_iter().filter(|(at, _)| *at >= pair[1].at_us).collect(),
        None => series,
    }
}

fn evaluate(node: Option<u64>, metric: &LeakMetric, bound: Option<f64>, series: &[(u64, f64)]) -> GrowthFinding {
    let slope = fit(series);
    let trend = slope.map_or(Trend::Unknown, |slope| slope.trend(metric.threshold));
    let is_harmful = trend == if metric.falls { Trend::Falls } else { Trend::Grows };
    let hours_left = match (slope, bound) {
        (Some(slope), Some(bound)) if is_harmful => slope.hours_until(bound),
        _ => None,
    };
    let label = node.map_or(metric.title.to_owned(), |node| {
        format!("{} of node {node}", metric.title)
    });
    let space = if metric.unit.is_empty() { "" } else { " " };
    let unit = metric.unit;
    let text = match (trend, slope) {
        (Trend::Unknown, _) | (_, None) => format!("{label}: the run is too short to estimate a trend"),
        (Trend::Flat, Some(s)) => format!(
            "{label} is flat ({:+.2}{space}{unit}/h, 95 %: {:+.2} to {:+.2})",
            s.per_hour, s.low, s.high
        ),
        (_, Some(s)) => {
            let verb = if trend == Trend::Grows { "grows" } else { "falls" };
            let end = match hours_left {
                Some(hours) if hours > 48.0 => format!(": would reach its limit in {:.0} days", hours / 24.0),
                Some(hours) => format!(": would reach its limit in {hours:.1} hours"),
                None => String::new(),
            };
            format!(
                "{label} {verb} {:.2}{space}{unit}/h (95 %: {:.2} to {:.2}){end}",
                s.per_hour.abs(),
                s.low.abs().min(s.high.abs()),
                s.low.abs().max(s.high.abs())
            )
        }
    };
    GrowthFinding {
        node,
        figure: metric.name.to_owned(),
        unit: unit.to_owned(),
        trend,
        slope,
        hours_left,
        text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at: u64, node: u64, memory_mb: f64, cpu: f64) -> NodeSample {
        NodeSample {
            at_us: at * 5_000_000,
            node,
            up: true,
            metrics: BTreeMap::from([
                ("memory".into(), memory_mb * MIB),
                ("memory_limit".into(), 4_096.0 * MIB),
                ("cpu".into(), cpu),
            ]),
            stages: BTreeMap::new(),
        }
    }

    /// The finding names the node, the growth rate and the time until the limit is reached.
    #[test]
    fn leak_finding_names_node_and_time_to_limit() {
        let mut samples = Vec::new();
        for at in 0..4_000u64 {
            let hour = at as f64 / 720.0;
            let wobble = (at % 7) as f64 * 0.01;
            samples.push(sample(at, 1, 300.0 + wobble, at as f64));
            samples.push(sample(at, 2, 2_320.0 + 1.8 * hour + wobble, at as f64));
        }
        let found = findings(&samples, &[]);
        let memory: Vec<&GrowthFinding> = found.iter().filter(|growth| growth.figure == "memory").collect();
        assert_eq!((memory[0].node, memory[0].trend), (Some(1), Trend::Flat));
        assert_eq!((memory[1].node, memory[1].trend), (Some(2), Trend::Grows));
        assert!(
            memory[1].text.starts_with("RSS of node 2 grows 1.80 MiB/h"),
            "{}",
            memory[1].text
        );
        assert!(
            memory[1].text.ends_with("would reach its limit in 41 days"),
            "{}",
            memory[1].text
        );
    }

    /// The estimate uses the node's reported limit: half the headroom lasts half as long. Without a limit, only the
    /// growth is reported.
    #[test]
    fn time_to_limit_uses_the_reported_limit() {
        let hours_left = |limit_mb: Option<f64>| {
            let samples: Vec<NodeSample> = (0..2_000u64)
                .map(|at| {
                    let mut sample = sample(at, 1, 1_000.0 + at as f64 / 7.2 + (at % 7) as f64 * 0.01, at as f64);
                    sample.metrics.remove("memory_limit");
                    let limit = limit_mb.map(|mb| ("memory_limit".to_owned(), mb * MIB));
                    sample.metrics.extend(limit);
                    sample
                })
                .collect();
            let memory = findings(&samples, &[]).remove(0);
            assert_eq!(memory.trend, Trend::Grows);
            memory.hours_left.map(f64::round)
        };
        let reached = 1_000.0 + 2_000.0 / 7.2;
        assert_eq!(hours_left(Some(reached + 1_000.0)), Some(10.0));
        assert_eq!(hours_left(Some(reached + 2_000.0)), Some(20.0));
        assert_eq!(hours_left(None), None);
    }

    /// Only the samples after a restart are evaluated.
    #[test]
    fn a_restart_is_not_a_leak() {
        let samples: Vec<NodeSample> = (0..2_000u64)
            .map(|at| {
                if at < 1_000 {
                    sample(at, 1, 100.0 + (at % 3) as f64 * 0.01, at as f64)
                } else {
                    sample(at, 1, 400.0 + (at % 3) as f64 * 0.01, (at - 1_000) as f64)
                }
            })
            .collect();
        let found = findings(&samples, &[]);
        assert_eq!(found[0].trend, Trend::Flat, "{}", found[0].text);
    }
}
