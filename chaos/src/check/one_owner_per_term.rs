//! Raft safety invariant: all nodes agree on at most one leader per shard and term, each log index has one term, and
//! terms never decrease along the log.

use std::collections::BTreeMap;

use super::{AckedPosition, DrillEvidence, InvariantResult, InvariantViolation, REPORTED_VIOLATIONS_MAX};

pub const NAME: &str = "one_owner_per_term";
const DESCRIPTION: &str = "a shard has at most one leader per term, and terms never decrease along its log";

pub fn check_one_owner_per_term(evidence: &DrillEvidence) -> InvariantResult {
    let mut violations = check_leaders(evidence);
    let observations = evidence.leader_observations.len();
    let (positions, from_receipts) = check_receipts(evidence);
    violations.extend(from_receipts);
    if observations == 0 && positions == 0 {
        return InvariantResult::not_checked(
            NAME,
            DESCRIPTION,
            "no node reported a leader, and no receipt was issued",
        );
    }
    let count = violations.len() as u64;
    violations.truncate(REPORTED_VIOLATIONS_MAX);
    let text = format!("{observations} leader observations across all nodes, {positions} receipts");
    InvariantResult::of(NAME, DESCRIPTION, text, count, violations)
}

fn check_leaders(evidence: &DrillEvidence) -> Vec<InvariantViolation> {
    let mut first_reports: BTreeMap<(u16, u64), (u64, u64)> = BTreeMap::new();
    let mut violations = Vec::new();
    for observation in &evidence.leader_observations {
        let Some(leader) = observation.leader else { continue };
        let first = first_reports
            .entry((observation.shard, observation.term))
            .or_insert((leader, observation.node));
        if first.0 != leader {
            violations.push(InvariantViolation {
                what: format!(
                    "shard {} in term {}: node {} reports node {leader} as leader, but node {} reported node {}",
                    observation.shard, observation.term, observation.node, first.1, first.0
                ),
                at_us: observation.at_us,
                during: evidence.fault_at(observation.at_us),
                file: "sightings.jsonl".into(),
                ..Default::default()
            });
        }
    }
    violations
}

fn check_receipts(evidence: &DrillEvidence) -> (usize, Vec<InvariantViolation>) {
    let mut violations = Vec::new();
    let mut count = 0;
    for (shard, positions) in &evidence.facts.positions {
        count += positions.len();
        let mut sorted = positions.clone();
        // A restored log continues from the restore point in later terms, so it reuses the indexes of lost writes.
        let is_lost = |position: &AckedPosition| {
            let mut restores = evidence.restored.iter();
            restores.any(|restore| (restore.restore_point_us..restore.began_us).contains(&position.at_us))
        };
        sorted.retain(|position| !is_lost(position));
        sorted.sort_unstable_by_key(|position| (position.index, position.term));
        for pair in sorted.windows(2) {
            let is_valid = if pair[0].index == pair[1].index {
                pair[0].term == pair[1].term
            } else {
                pair[0].term <= pair[1].term
            };
            if !is_valid {
                let (a, b) = (pair[0], pair[1]);
                violations.push(InvariantViolation {
                    what: format!(
                        "shard {shard}: index {} has term {}, index {} has term {}",
                        a.index, a.term, b.index, b.term
                    ),
                    receipt: Some(format!("{shard}-{}-{}", b.term, b.index)),
                    at_us: b.at_us,
                    during: evidence.fault_at(b.at_us),
                    file: "run/history".into(),
                    ..Default::default()
                });
            }
        }
    }
    (count, violations)
}
