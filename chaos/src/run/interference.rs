//! Detects node state changes that no fault of this drill caused, such as an operator stop, a supervisor restart or a
//! crash, so that the verdict can attribute them correctly.
//!
//! The processes of a local cluster are checked several times a second. For a node known only by address, its metrics
//! reveal a restart, but not the cause.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use simulator::leak_detection::NodeSample;

use super::result::FaultRecord;
use crate::target_cluster::{cluster_file, NodeEntry, TargetCluster};

/// Changes within this time after a heal may still be caused by the fault.
const AFTERMATH_US: u64 = 5_000_000;
/// Number of bytes read from the end of an exited node's log.
const LOG_TAIL_BYTES: u64 = 64 << 10;
/// Log text that shows why a node exited. Must match the node's log messages, including those of released versions,
/// which end the shutdown message differently.
const STOPPED: &str = "stopping; a second signal";
const CRASHED: [&str; 2] = ["panic", "holdfast ends:"];

/// The party responsible for an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attribution {
    Product,
    /// The test harness: the workload, the fault agent or cleanup.
    Bench,
    #[serde(rename = "somebody_else")]
    External,
    #[default]
    Unknown,
}

impl fmt::Display for Attribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Product => "the product",
            Self::Bench => "the test harness",
            Self::External => "external interference",
            Self::Unknown => "unknown cause",
        })
    }
}

/// An event that affects the verdict, and the party responsible for it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct VerdictCause {
    pub by: Attribution,
    pub what: String,
    /// Real microseconds since the start of the run; 0 if the event has no specific time.
    #[serde(default)]
    pub at_us: u64,
    #[serde(default)]
    pub node: Option<u64>,
}

impl fmt::Display for VerdictCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.by, self.what)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeProcessState {
    Running(u32),
    Paused(u32),
    Exited,
}

/// Tracks the last known process state of each node.
#[derive(Default)]
pub struct InterferenceDetector {
    nodes: BTreeMap<u64, NodeProcessState>,
    pub causes: Vec<VerdictCause>,
}

/// Faults that never stop or pause a process.
const NON_PROCESS_FAULTS: [&str; 13] = [
    "load.",
    "client.",
    "packet.",
    "link.",
    "partition.",
    "clock.step",
    "clock.drift",
    "clock.strobe",
    "clock.freeze",
    "operator.drain",
    "operator.scrub",
    "operator.leader_shuffle",
    "operator.snapshot_purge",
];

fn is_caused_by_drill(node: u64, now: u64, records: &[FaultRecord]) -> bool {
    let is_harmless = |record: &FaultRecord| NON_PROCESS_FAULTS.iter().any(|kind| record.kind.starts_with(kind));
    let concerns =
        |record: &&FaultRecord| !is_harmless(record) && (record.nodes.is_empty() || record.nodes.contains(&node));
    let is_active = |record: &FaultRecord| record.healed_by.is_none() || now <= record.to_us + AFTERMATH_US;
    let mut relevant = records
        .iter()
        .filter(concerns)
        .filter(|record| record.outcome != "skipped");
    relevant.any(is_active)
}

impl InterferenceDetector {
    /// Checks every node and records the changes that this drill did not cause. Returns messages for the new ones.
    pub fn poll(&mut self, site: &TargetCluster, now: u64, records: &[FaultRecord]) -> Vec<String> {
        let Some(Ok(file)) = site.dir.as_deref().map(cluster_file) else {
            return Vec::new();
        };
        let mut new = Vec::new();
        for entry in &file.nodes {
            let state = match site.process(entry.id) {
                Ok(process) if process.is_stopped() => NodeProcessState::Paused(process.pid),
                Ok(process) => NodeProcessState::Running(process.pid),
                Err(_) => NodeProcessState::Exited,
            };
            let before = self.nodes.insert(entry.id, state);
            let (Some(before), false) = (before, is_caused_by_drill(entry.id, now, records)) else {
                continue;
            };
            if let Some((by, what)) = change(before, state, entry) {
                let what = format!(
                    "node {} {what} at {:.1} s, which this drill did not cause",
                    entry.id,
                    now as f64 / 1e6
                );
                new.push(format!("{by}: {what}"));
                self.causes.push(VerdictCause {
                    by,
                    what,
                    at_us: now,
                    node: Some(entry.id),
                });
            }
        }
        new
    }
}

/// Finds the restarts that no fault explains. A restart resets a node's CPU time.
pub fn unplanned_restarts(samples: &[NodeSample], records: &[FaultRecord]) -> Vec<VerdictCause> {
    let (mut latest, mut found) = (BTreeMap::new(), Vec::new());
    for sample in samples {
        let Some(&cpu_secs) = sample.metrics.get("cpu") else {
            continue;
        };
        let previous = latest.insert(sample.node, (sample.at_us, cpu_secs));
        let Some((at_us, _)) = previous.filter(|(_, before)| cpu_secs < *before) else {
            continue;
        };
        let started = &records[..records.partition_point(|record| record.from_us <= sample.at_us)];
        if !is_caused_by_drill(sample.node, at_us, started) {
            let (node, secs) = (sample.node, at_us as f64 / 1e6);
            found.push(VerdictCause {
                by: Attribution::Unknown,
                what: format!("node {node} exited after {secs:.1} s and was restarted, which this drill did not cause"),
                at_us,
                node: Some(node),
            });
        }
    }
    found
}

fn change(before: NodeProcessState, now: NodeProcessState, entry: &NodeEntry) -> Option<(Attribution, String)> {
    match (before, now) {
        (NodeProcessState::Running(_), NodeProcessState::Paused(_)) => {
            Some((Attribution::External, "was paused".into()))
        }
        (NodeProcessState::Running(_) | NodeProcessState::Paused(_), NodeProcessState::Exited) => {
            Some(exit_reason(entry))
        }
        (
            NodeProcessState::Running(old) | NodeProcessState::Paused(old),
            NodeProcessState::Running(new) | NodeProcessState::Paused(new),
        ) if old != new => Some((exit_reason(entry).0, "exited and was restarted".into())),
        _ => None,
    }
}

/// Infers why a node exited from the end of its log. A killed process logs nothing.
fn exit_reason(entry: &NodeEntry) -> (Attribution, String) {
    let log_text = tail(&entry.log).unwrap_or_default();
    let stopped = log_text.rfind(STOPPED);
    let crashed = CRASHED.iter().filter_map(|marker| log_text.rfind(marker)).max();
    let served = log_text.rfind("serving");
    match (stopped, crashed) {
        (Some(at), _) if Some(at) > served => (Attribution::External, "was stopped".into()),
        (_, Some(at)) if Some(at) > served => {
            let line = log_text[..at].rfind('\n').map_or(0, |at| at + 1);
            let line = log_text[line..].lines().next().unwrap_or_default();
            (
                Attribution::Product,
                format!("crashed ({})", line.chars().take(200).collect::<String>()),
            )
        }
        _ => (
            Attribution::Unknown,
            "exited without logging a reason (kill -9, out of memory, or a crash)".into(),
        ),
    }
}

fn tail(log: &Path) -> std::io::Result<String> {
    let file = File::open(log)?;
    let length = file.metadata()?.len();
    let from = length.saturating_sub(LOG_TAIL_BYTES);
    let mut bytes = vec![0; (length - from) as usize];
    file.read_exact_at(&mut bytes, from)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row has the end of an exited node's log and the expected attribution.
    #[test]
    fn node_exit_is_attributed_from_its_log() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let entry = serde_json::json!({
            "id": 2, "pid": null, "mqtt": "127.0.0.1:1", "http": "127.0.0.1:2", "peer": "127.0.0.1:3",
            "ws": "127.0.0.1:4", "zone": "", "dir": "", "config": "", "log": log,
        });
        let entry: NodeEntry = serde_json::from_value(entry).unwrap();
        for (log_text, by) in [
            (
                "INFO serving\nINFO stopping; a second signal exits immediately\nINFO stopped\n",
                Attribution::External,
            ),
            // The wording of older releases.
            (
                "INFO serving\nINFO stopping; a second signal ends at once\nINFO stopped\n",
                Attribution::External,
            ),
            ("INFO serving\nERROR panic place=x\n", Attribution::Product),
            ("INFO serving\n", Attribution::Unknown),
            // The stop message is from an earlier run of the process.
            (
                "INFO stopping; a second signal exits immediately\nINFO serving\n",
                Attribution::Unknown,
            ),
        ] {
            std::fs::write(&log, log_text).unwrap();
            assert_eq!(
                change(NodeProcessState::Running(7), NodeProcessState::Exited, &entry)
                    .unwrap()
                    .0,
                by,
                "{log_text}"
            );
        }
        assert_eq!(
            change(NodeProcessState::Running(7), NodeProcessState::Paused(7), &entry)
                .unwrap()
                .0,
            Attribution::External
        );
        assert_eq!(
            change(NodeProcessState::Paused(7), NodeProcessState::Running(7), &entry),
            None
        );
    }

    #[test]
    fn changes_during_own_fault_are_not_interference() {
        let record = |nodes: &[u64], healed: bool| FaultRecord {
            nodes: nodes.to_vec(),
            outcome: "installed".into(),
            to_us: 1_000_000,
            healed_by: healed.then(|| "asked".into()),
            ..Default::default()
        };
        assert!(is_caused_by_drill(2, 90_000_000, &[record(&[2], false)]));
        assert!(is_caused_by_drill(2, 2_000_000, &[record(&[2], true)]));
        assert!(!is_caused_by_drill(2, 90_000_000, &[record(&[2], true)]));
        assert!(!is_caused_by_drill(2, 2_000_000, &[record(&[1], false)]));
    }

    #[test]
    fn remote_restart_is_reported_unless_a_fault_explains_it() {
        let samples = [(10, 7.0), (20, 8.0), (30, 1.0)].map(|(secs, cpu)| NodeSample {
            at_us: secs * 1_000_000,
            node: 2,
            metrics: [("cpu".to_owned(), cpu)].into(),
            ..Default::default()
        });
        for (kind, node, at_secs, expected) in [
            ("process.kill", 2, 21, 0),
            ("process.kill", 1, 21, 1),
            ("process.kill", 2, 1, 1),
            ("process.kill", 2, 40, 1),
            ("packet.loss", 2, 21, 1),
        ] {
            let record = FaultRecord {
                kind: kind.into(),
                nodes: vec![node],
                from_us: at_secs * 1_000_000,
                to_us: (at_secs + 1) * 1_000_000,
                healed_by: Some("asked".into()),
                ..Default::default()
            };
            assert_eq!(
                unplanned_restarts(&samples, &[record]).len(),
                expected,
                "{kind} {node} {at_secs}"
            );
        }
    }
}
