//! Invariant: the resident memory of every node stays within the limit.

use super::{DrillEvidence, InvariantResult, InvariantViolation};

pub const NAME: &str = "memory_bounded";
const DESCRIPTION: &str = "the memory usage of every node stays within the limit";

pub fn check_memory_bounded(evidence: &DrillEvidence) -> InvariantResult {
    let limit = evidence.limits.memory_bytes;
    if evidence.memory.is_empty() {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "no node reported its memory usage");
    }
    let over = evidence.memory.iter().filter(|(_, bytes)| *bytes > limit);
    let violations: Vec<InvariantViolation> = over
        .map(|(node, bytes)| InvariantViolation {
            what: format!("node {node} used {} MiB; the limit is {} MiB", bytes >> 20, limit >> 20),
            file: "run/nodes.jsonl".into(),
            ..Default::default()
        })
        .collect();
    let peak = evidence.memory.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
    let text = format!(
        "{} nodes, peak {} MiB, limit {} MiB",
        evidence.memory.len(),
        peak >> 20,
        limit >> 20
    );
    InvariantResult::of(NAME, DESCRIPTION, text, violations.len() as u64, violations)
}
