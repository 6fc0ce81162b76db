//! In the end the cluster knows who is connected.

use super::{DrillEvidence, InvariantResult, InvariantViolation};

pub const NAME: &str = "presence_converges";
const DESCRIPTION: &str = "after the heal the cluster's presence is what devices see, and after they left it is nobody";

pub fn check_presence_converges(evidence: &DrillEvidence) -> InvariantResult {
    let Some(presence) = &evidence.presence else {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "presence was not asked for");
    };
    let mut violations = Vec::new();
    let mut report = |what: String| {
        violations.push(InvariantViolation {
            what,
            file: "result.json".into(),
            ..Default::default()
        });
    };
    if presence.connected != presence.listed {
        report(format!(
            "{} devices were connected, the cluster listed {}",
            presence.connected, presence.listed
        ));
    }
    if let Some(remaining @ 1..) = presence.listed_after_leaving {
        report(format!(
            "{remaining} devices are listed as connected after all had left"
        ));
    }
    let text = format!(
        "{} connected, {} listed; after leaving {}",
        presence.connected,
        presence.listed,
        presence
            .listed_after_leaving
            .map_or("not asked".to_owned(), |remaining| remaining.to_string())
    );
    InvariantResult::of(NAME, DESCRIPTION, text, violations.len() as u64, violations)
}
