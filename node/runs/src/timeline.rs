//! Reads the charts of a run from the files to which its process appends.
//!
//! The types here name only the fields that the charts need, so that the server does not depend on the simulator.

use std::collections::BTreeMap;
use std::path::Path;

use node_api::drills::{RunFault, RunKind, RunPoint, RunTimeline};
use node_formats::latency::HistogramPairs;
use serde::de::DeserializeOwned;
use serde::Deserialize;

use crate::folder::tail;

/// Read from the end of each file.
const TAIL_BYTES_MAX: u64 = 8 << 20;

/// `run.json`
#[derive(Deserialize)]
struct RunStart {
    begin_unix_us: u64,
}

/// A line of `windows.jsonl`.
#[derive(Deserialize)]
struct WindowLine {
    from_us: u64,
    to_us: u64,
    counts: WindowCounts,
    states: WindowStates,
    latency: HistogramPairs,
    #[serde(default)]
    waited: HistogramPairs,
}

#[derive(Deserialize)]
struct WindowCounts {
    sent: u64,
    acked: u64,
}

#[derive(Deserialize)]
struct WindowStates {
    connected: u32,
    #[serde(default)]
    backlog: WindowBacklog,
}

#[derive(Default, Deserialize)]
struct WindowBacklog {
    /// The ages of the waiting messages.
    telemetry: HistogramPairs,
}

/// A line of `nodes.jsonl`.
#[derive(Deserialize)]
struct ScrapeLine {
    at_us: u64,
    node: u64,
    up: bool,
}

/// A line of `faults.jsonl`. A later line with the same id replaces it.
#[derive(Deserialize)]
struct FaultLine {
    id: String,
    kind: String,
    nodes: Vec<u64>,
    from_us: u64,
    to_us: u64,
    outcome: String,
    healed_by: Option<String>,
}

pub fn read(out: &Path, kind: RunKind) -> Option<RunTimeline> {
    let load = if kind == RunKind::Drill { &out.join("run") } else { out };
    let start: RunStart = serde_json::from_slice(&std::fs::read(load.join("run.json")).ok()?).ok()?;
    let millis = |us: u64| start.begin_unix_us.saturating_add(us) / 1_000;
    let windows = records::<WindowLine>(&load.join("windows.jsonl")).filter(|window| window.to_us > window.from_us);
    let points = windows.map(|window| {
        let secs = (window.to_us - window.from_us) as f64 / 1e6;
        // Acknowledgements alone would hide an outage.
        let mut latency = window.latency.histogram();
        window.waited.add_to(&mut latency);
        window.states.backlog.telemetry.add_to(&mut latency);
        let quantile = |quantile| (!latency.is_empty()).then(|| latency.value_at_quantile(quantile) as f64 / 1e3);
        RunPoint {
            at_ms: millis(window.to_us),
            sent_per_sec: window.counts.sent as f64 / secs,
            acknowledged_per_sec: window.counts.acked as f64 / secs,
            connected: window.states.connected,
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
        }
    });
    let latest: BTreeMap<_, _> = records::<FaultLine>(&out.join("faults.jsonl"))
        .map(|line| (line.id.clone(), line))
        .collect();
    let faults = latest
        .into_values()
        .filter(|line| line.outcome != "skipped")
        .map(|line| RunFault {
            kind: line.kind,
            nodes: line.nodes,
            from_ms: millis(line.from_us),
            to_ms: (line.healed_by.is_some() || line.to_us > line.from_us).then(|| millis(line.to_us)),
        });
    Some(RunTimeline {
        points: points.collect(),
        faults: match kind {
            RunKind::Drill => faults.collect(),
            RunKind::LoadTest => outages(records(&load.join("nodes.jsonl")), millis),
        },
    })
}

/// The periods from a failed scrape of a node to its next successful one.
fn outages(samples: impl Iterator<Item = ScrapeLine>, millis: impl Fn(u64) -> u64) -> Vec<RunFault> {
    let mut open = BTreeMap::new();
    let mut ended = Vec::new();
    for ScrapeLine { node, up, at_us } in samples {
        if up {
            ended.extend(open.remove(&node).map(|outage| RunFault {
                to_ms: Some(millis(at_us)),
                ..outage
            }));
        } else {
            open.entry(node).or_insert_with(|| RunFault {
                kind: "no response".to_owned(),
                nodes: vec![node],
                from_ms: millis(at_us),
                to_ms: None,
            });
        }
    }
    ended.into_iter().chain(open.into_values()).collect()
}

/// Skips a line that is still being written.
fn records<T: DeserializeOwned>(file: &Path) -> impl Iterator<Item = T> {
    tail(file, TAIL_BYTES_MAX)
        .unwrap_or_default()
        .into_iter()
        .filter_map(|line| serde_json::from_str(&line).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_the_simulator_are_readable() {
        fn check<T: DeserializeOwned>(written: impl serde::Serialize) {
            serde_json::from_value::<T>(serde_json::json!(written)).unwrap();
        }
        check::<RunStart>(simulator::run::directory::RunFile::default());
        check::<WindowLine>(simulator::run::window::StatsWindow::default());
        check::<ScrapeLine>(simulator::leak_detection::NodeSample::default());
    }

    #[test]
    fn an_outage_lasts_until_the_same_node_responds() {
        let samples = (0..).zip([(1, true), (1, false), (2, true), (1, false), (2, false), (1, true)]);
        let samples = samples.map(|(at_us, (node, up))| ScrapeLine { at_us, node, up });
        let found: Vec<_> = outages(samples, |us| us)
            .iter()
            .map(|it| (it.nodes[0], it.from_ms, it.to_ms))
            .collect();
        assert_eq!(found, [(1, 1, Some(5)), (2, 4, None)]);
    }
}
