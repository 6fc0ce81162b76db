//! Invariant: the resident memory of every node stays within the limit.

use std::collections::BTreeMap;

use simulator::leak_detection::NodeSample;

use super::{DrillEvidence, InvariantResult, InvariantViolation};

pub const NAME: &str = "memory_bounded";
const DESCRIPTION: &str = "the memory usage of every node stays within its limit";

/// The resident memory of a node when it was closest to its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPeak {
    pub node: u64,
    pub bytes: u64,
    pub limit_bytes: u64,
}

impl MemoryPeak {
    /// One peak for each node. Without `limit_bytes`, the limit is the one that the node reported in the same sample.
    pub fn of_samples(samples: &[NodeSample], limit_bytes: Option<u64>) -> Vec<Self> {
        let mut peaks = BTreeMap::new();
        for sample in samples {
            let metric = |name: &str| sample.metrics.get(name).map(|value| *value as u64);
            let limit = limit_bytes.or_else(|| metric("memory_limit").filter(|limit| *limit > 0));
            let (Some(bytes), Some(limit_bytes)) = (metric("memory"), limit) else {
                continue;
            };
            let node = sample.node;
            let current = Self {
                node,
                bytes,
                limit_bytes,
            };
            let peak = peaks.entry(node).or_insert(current);
            if current.share() > peak.share() {
                *peak = current;
            }
        }
        peaks.into_values().collect()
    }

    fn share(&self) -> f64 {
        self.bytes as f64 / self.limit_bytes.max(1) as f64
    }

    fn describe(&self) -> String {
        let (mib, limit_mib) = (self.bytes >> 20, self.limit_bytes >> 20);
        format!("node {} used {mib} MiB; the limit is {limit_mib} MiB", self.node)
    }
}

pub fn check_memory_bounded(evidence: &DrillEvidence) -> InvariantResult {
    let Some(fullest) = evidence.memory.iter().max_by(|a, b| a.share().total_cmp(&b.share())) else {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "no node reported its memory usage and limit");
    };
    let over = evidence.memory.iter().filter(|peak| peak.bytes > peak.limit_bytes);
    let violations: Vec<InvariantViolation> = over
        .map(|peak| InvariantViolation {
            what: peak.describe(),
            file: "run/nodes.jsonl".into(),
            ..Default::default()
        })
        .collect();
    let text = format!("{} nodes; at most, {}", evidence.memory.len(), fullest.describe());
    InvariantResult::of(NAME, DESCRIPTION, text, violations.len() as u64, violations)
}
