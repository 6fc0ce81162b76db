//! Invariant: replicas of a shard are byte-for-byte identical at the same applied index.

use std::collections::{BTreeMap, BTreeSet};

use super::{DrillEvidence, InvariantResult, InvariantViolation};

pub const NAME: &str = "replicas_agree";
const DESCRIPTION: &str = "replicas of a shard are byte-for-byte identical at the same applied index";

pub fn check_replicas_agree(evidence: &DrillEvidence) -> InvariantResult {
    if evidence.digests.is_empty() {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "no digests were requested");
    }
    let mut violations = Vec::new();
    let (mut compared, mut missing) = (0, Vec::new());
    for digest in &evidence.digests {
        missing.extend(
            digest
                .missing
                .as_ref()
                .map(|reason| format!("shard {}: {reason}", digest.shard)),
        );
        let mut by_index: BTreeMap<u64, BTreeMap<&str, u64>> = BTreeMap::new();
        for (node, applied, hash) in &digest.replicas {
            compared += 1;
            by_index.entry(*applied).or_default().insert(hash, *node);
        }
        for (index, hashes) in by_index {
            if hashes.len() > 1 {
                violations.push(InvariantViolation {
                    what: format!("shard {} differs at index {index}: {hashes:?}", digest.shard),
                    file: "digests.json".into(),
                    ..Default::default()
                });
            }
        }
    }
    let quarantined: BTreeSet<&u64> = evidence.digests.iter().flat_map(|it| &it.quarantined).collect();
    violations.extend(quarantined.into_iter().map(|node| InvariantViolation {
        what: format!("node {node} is quarantined with damaged replicas, although every fault was healed"),
        file: format!("nodes/node-{node}.log"),
        ..Default::default()
    }));
    if let Some(first) = missing.first().filter(|_| violations.is_empty()) {
        let (count, all) = (missing.len(), evidence.digests.len());
        let reason = format!("not every replica could be compared in {count} of {all} shards, e.g. {first}");
        return InvariantResult::not_checked(NAME, DESCRIPTION, &reason);
    }
    let text = format!("digests of {compared} replicas of {} shards", evidence.digests.len());
    InvariantResult::of(NAME, DESCRIPTION, text, violations.len() as u64, violations)
}
