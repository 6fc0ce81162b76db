//! Applies the invariant checkers of the chaos drills to the evidence of a run.

use chaos::check::{check_all, DrillEvidence, InvariantStatus};

use crate::coverage;
use crate::world::Violation;

/// These need restores, method calls, memory readings or faults that stay within one node.
const NOT_APPLICABLE: [&str; 4] = [
    "lost_is_recent",
    "one_method_answer",
    "memory_bounded",
    "unaffected_undisturbed",
];

/// Every run must produce evidence for these.
const REQUIRED: [&str; 5] = [
    "acked_survive",
    "one_owner_per_term",
    "replicas_agree",
    "presence_converges",
    "stored_once",
];

pub fn check(evidence: &DrillEvidence) -> Result<(), Violation> {
    for result in check_all(evidence, &NOT_APPLICABLE.map(String::from)) {
        let name = &result.invariant;
        match result.holds {
            InvariantStatus::Yes => coverage::count(&format!("checked: {name}")),
            InvariantStatus::NotJudged if !REQUIRED.contains(&name.as_str()) => {}
            InvariantStatus::NotJudged => {
                return Err(Violation::new(name, format!("not checked: {}", result.evidence)));
            }
            InvariantStatus::No => {
                let first = result.breaches.first().map(|violation| &violation.what);
                let detail = first.unwrap_or(&result.evidence);
                return Err(Violation::new(name, detail.trim_start_matches(&format!("{name}: "))));
            }
        }
    }
    Ok(())
}
