//! Invariant: the cluster's presence data eventually matches the devices that are connected.

use super::{DrillEvidence, InvariantResult, InvariantViolation};

pub const NAME: &str = "presence_converges";
const DESCRIPTION: &str =
    "after recovery, presence matches the connected devices, and it is empty once they have disconnected";

pub fn check_presence_converges(evidence: &DrillEvidence) -> InvariantResult {
    let Some(presence) = &evidence.presence else {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "presence was not queried");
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
            "{} devices were connected, but the cluster listed {}",
            presence.connected, presence.listed
        ));
    }
    if let Some(remaining @ 1..) = presence.listed_after_leaving {
        report(format!(
            "{remaining} devices are still listed as connected after all disconnected"
        ));
    }
    let text = format!(
        "{} connected, {} listed; listed after disconnecting: {}",
        presence.connected,
        presence.listed,
        presence
            .listed_after_leaving
            .map_or("not queried".to_owned(), |remaining| remaining.to_string())
    );
    InvariantResult::of(NAME, DESCRIPTION, text, violations.len() as u64, violations)
}
