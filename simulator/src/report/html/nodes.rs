//! The report's node charts: memory, connections, CPU, write stages and resource growth.

use std::collections::BTreeMap;

use node_formats::charts::{chart, Chart, ChartLine};
use node_formats::html::{escape, table};
use node_formats::numbers::{millis, rate};

use super::over_time::bands;
use crate::leak_detection::Trend;
use crate::report::{ReportSeries, SimulatorReport};

pub fn charts(report: &SimulatorReport, series: &ReportSeries, out: &mut String) {
    let end_us = report.run.ended_us.unwrap_or(report.run.planned_us).max(1);
    let bands = bands(report, series);
    let mut ids: Vec<u64> = series.nodes.iter().map(|sample| sample.node).collect();
    ids.sort_unstable();
    ids.dedup();
    if ids.is_empty() {
        return;
    }
    out.push_str("<h2>Node metrics</h2>\n");
    let classes = ["c1", "c2", "c3", "c4", "c5", "c6"];
    let metric_lines = |name: &str, scale: f64| -> Vec<ChartLine> {
        let one = |(at, node): (usize, &u64)| ChartLine {
            name: format!("node {node}"),
            class: classes[at % classes.len()],
            fill: false,
            points: series
                .nodes
                .iter()
                .filter(|sample| sample.node == *node)
                .map(|sample| (sample.at_us, sample.metrics.get(name).map(|value| value * scale)))
                .collect(),
        };
        ids.iter().enumerate().map(one).collect()
    };
    let mut draw = |title: &str, hint: &str, logarithmic, unit: fn(f64) -> String, lines: Vec<ChartLine>| {
        out.push_str(&chart(&Chart {
            title,
            hint,
            end_us,
            lines,
            bands: &bands,
            marks: &[],
            logarithmic,
            unit,
        }));
    };
    draw(
        "Resident memory",
        "a gap means that the node did not respond",
        false,
        |v| format!("{v:.0} MiB"),
        metric_lines("memory", 1.0 / 1_048_576.0),
    );
    draw(
        "Connections",
        "open device connections per node",
        false,
        rate,
        metric_lines("connections", 1.0),
    );
    draw(
        "CPU",
        "cores in use",
        false,
        |v| format!("{v:.2}"),
        counter_rates(metric_lines("cpu", 1.0)),
    );
    draw(
        "Write stages",
        "p99 of the slowest node, as reported by the nodes",
        true,
        |s| millis(s * 1e3),
        stages(series),
    );
    let rows = report.growth.iter().map(|growth| {
        let label = match growth.trend {
            Trend::Unknown => "<span class=\"soft\">too short</span>",
            Trend::Flat => "<span class=\"ok\">flat</span>",
            Trend::Grows | Trend::Falls if growth.hours_left.is_some() => "<span class=\"no\">will reach limit</span>",
            Trend::Grows => "grows",
            Trend::Falls => "falls",
        };
        vec![escape(&growth.text), label.to_owned()]
    });
    table("Growth", &["", ""], rows.collect(), out);
}

/// Converts counters to per-second rates.
fn counter_rates(lines: Vec<ChartLine>) -> Vec<ChartLine> {
    let one = |mut line: ChartLine| {
        let mut before: Option<(u64, f64)> = None;
        for (at, value) in &mut line.points {
            let now = value.map(|value| (*at, value));
            *value = match (before, now) {
                (Some((t0, v0)), Some((t1, v1))) if t1 > t0 && v1 >= v0 => Some((v1 - v0) / ((t1 - t0) as f64 / 1e6)),
                _ => None,
            };
            before = now;
        }
        line
    };
    lines.into_iter().map(one).collect()
}

fn stages(series: &ReportSeries) -> Vec<ChartLine> {
    let mut names: Vec<&String> = series.nodes.iter().flat_map(|sample| sample.stages.keys()).collect();
    names.sort();
    names.dedup();
    let classes = ["c1", "c2", "c3", "c4", "c5", "c6", "bad", "soft"];
    let one = |(at, name): (usize, &&String)| {
        // Plot the slowest node per second; all nodes are sampled at about the same time.
        let mut points: BTreeMap<u64, f64> = BTreeMap::new();
        for sample in &series.nodes {
            if let Some((_, p99)) = sample.stages.get(*name) {
                let slot = points.entry(sample.at_us / 1_000_000).or_insert(0.0);
                *slot = slot.max(*p99);
            }
        }
        ChartLine {
            name: (*name).clone(),
            class: classes[at % classes.len()],
            fill: false,
            points: points
                .into_iter()
                .map(|(second, value)| (second * 1_000_000, Some(value)))
                .collect(),
        }
    };
    names.iter().enumerate().map(one).collect()
}
