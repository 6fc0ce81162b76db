//! What becomes of the nodes without any fault of this drill: somebody stops one, a supervisor starts it
//! anew, it crashes. Whoever judges has to know which of it is the product's doing.
//!
//! A local cluster's processes are looked at a few times a second. Of a node that is known by address only
//! nobody can say why it does not answer.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::result::FaultRecord;
use crate::site::{cluster_file, NodeEntry, TargetCluster};

/// What happens so soon after a heal may be the fault's doing still.
const AFTERMATH_US: u64 = 5_000_000;
/// What a node's log says last, when it is known to have ended.
const LOG_TAIL_BYTES: u64 = 64 << 10;
/// Lines by which a node tells why it ends, and who wanted that.
const STOPPED: &str = "stopping; a second signal ends at once";
const CRASHED: [&str; 2] = ["panic", "holdfast ends:"];

/// Who did something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attribution {
    Product,
    /// The drill's own doing: load, warden, undoing.
    Bench,
    SomebodyElse,
    #[default]
    Unknown,
}

impl fmt::Display for Attribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Product => "the product",
            Self::Bench => "the bench",
            Self::SomebodyElse => "somebody else",
            Self::Unknown => "who did it cannot be told",
        })
    }
}

/// Something that counts for the verdict, and whose doing it is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct VerdictCause {
    pub by: Attribution,
    pub what: String,
    /// Real µs since the run began; 0 where it has no moment.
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

/// Remembers how the nodes stood.
#[derive(Default)]
pub struct InterferenceDetector {
    nodes: BTreeMap<u64, NodeProcessState>,
    pub causes: Vec<VerdictCause>,
}

/// Faults of which no process ends or stands still; if one does, it was something else.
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
    /// Looks at every node, and notes what nobody here has done. Returns what is new.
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
                    "node {} {what} at {:.1} s, and not by this drill",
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

fn change(before: NodeProcessState, now: NodeProcessState, entry: &NodeEntry) -> Option<(Attribution, String)> {
    match (before, now) {
        (NodeProcessState::Running(_), NodeProcessState::Paused(_)) => {
            Some((Attribution::SomebodyElse, "was paused".into()))
        }
        (NodeProcessState::Running(_) | NodeProcessState::Paused(_), NodeProcessState::Exited) => {
            Some(exit_reason(entry))
        }
        (
            NodeProcessState::Running(old) | NodeProcessState::Paused(old),
            NodeProcessState::Running(new) | NodeProcessState::Paused(new),
        ) if old != new => Some((exit_reason(entry).0, "ended and was started again".into())),
        _ => None,
    }
}

/// By what it has written last: a process that is killed writes nothing.
fn exit_reason(entry: &NodeEntry) -> (Attribution, String) {
    let log_text = tail(&entry.log).unwrap_or_default();
    let stopped = log_text.rfind(STOPPED);
    let crashed = CRASHED.iter().filter_map(|marker| log_text.rfind(marker)).max();
    let served = log_text.rfind("serving");
    match (stopped, crashed) {
        (Some(at), _) if Some(at) > served => (Attribution::SomebodyElse, "was stopped".into()),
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
            "ended without a word (kill -9, too little memory, or a crash)".into(),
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

    /// Rows: what the log of a node that is gone says last, and whose doing it was.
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
                "INFO serving\nINFO stopping; a second signal ends at once\nINFO stopped\n",
                Attribution::SomebodyElse,
            ),
            ("INFO serving\nERROR panic place=x\n", Attribution::Product),
            ("INFO serving\n", Attribution::Unknown),
            // That was another life of it.
            (
                "INFO stopping; a second signal ends at once\nINFO serving\n",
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
            Attribution::SomebodyElse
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
}
