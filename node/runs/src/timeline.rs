//! Reads the charts of a run from the files to which its process appends.

use std::collections::BTreeMap;
use std::path::Path;

use node_api::drills::{RunFault, RunKind, RunPoint, RunTimeline};
use serde::de::DeserializeOwned;
use serde::Deserialize;
use simulator::leak_detection::NodeSample;
use simulator::run::directory::{RunDir, RunFile};
use simulator::run::window::StatsWindow;

use crate::folder::tail;

/// Read from the end of each file.
const TAIL_BYTES_MAX: u64 = 8 << 20;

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
    let load = RunDir(if kind == RunKind::Drill {
        out.join("run")
    } else {
        out.to_owned()
    });
    let begin_us = load.read_json::<RunFile>("run.json").ok()?.begin_unix_us;
    let millis = |us: u64| begin_us.saturating_add(us) / 1_000;
    let windows = records::<StatsWindow>(&load.file("windows.jsonl")).filter(|window| window.to_us > window.from_us);
    let points = windows.map(|window| {
        let latency = window.latency.histogram();
        let quantile = |quantile| (!latency.is_empty()).then(|| latency.value_at_quantile(quantile) as f64 / 1e3);
        RunPoint {
            at_ms: millis(window.to_us),
            sent_per_sec: window.counts.sent as f64 / window.seconds(),
            acknowledged_per_sec: window.counts.acked as f64 / window.seconds(),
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
            RunKind::LoadTest => outages(records(&load.file("nodes.jsonl")), millis),
        },
    })
}

/// The periods from a failed scrape of a node to its next successful one.
fn outages(samples: impl Iterator<Item = NodeSample>, millis: impl Fn(u64) -> u64) -> Vec<RunFault> {
    let (mut open, mut ended) = (BTreeMap::new(), Vec::new());
    for NodeSample { node, up, at_us, .. } in samples {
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
    fn an_outage_lasts_until_the_same_node_responds() {
        let samples = (0..).zip([(1, true), (1, false), (2, true), (1, false), (2, false), (1, true)]);
        let samples = samples.map(|(at_us, (node, up))| NodeSample {
            at_us,
            node,
            up,
            metrics: BTreeMap::new(),
            stages: BTreeMap::new(),
        });
        let found: Vec<_> = outages(samples, |us| us)
            .iter()
            .map(|it| (it.nodes[0], it.from_ms, it.to_ms))
            .collect();
        assert_eq!(found, [(1, 1, Some(5)), (2, 4, None)]);
    }
}
