//! Invariant: after all faults are healed, each connected device has received the latest acknowledged change to its
//! desired properties.

use super::{DrillEvidence, InvariantResult, InvariantViolation, REPORTED_VIOLATIONS_MAX};

pub const NAME: &str = "desired_arrives";
const DESCRIPTION: &str =
    "after recovery, every connected device has the latest acknowledged change to its desired properties";

pub fn check_desired_arrives(evidence: &DrillEvidence) -> InvariantResult {
    let before = evidence
        .limits
        .sending_ended_us
        .saturating_sub(evidence.limits.desired_grace_us);
    let facts = &evidence.facts;
    let mut checked = 0;
    let mut violations = Vec::new();
    for (subject, writes) in &facts.desired_writes {
        let latest = writes.iter().filter(|write| write.done_us <= before).max();
        let Some(latest) = latest.filter(|_| facts.connected_at_end.contains(subject)) else {
            continue;
        };
        checked += 1;
        let seen = facts.desired_seen.get(subject).copied().unwrap_or(0);
        if seen < latest.version {
            violations.push(InvariantViolation {
                what: format!(
                    "subject {subject}: change {} (version {}) was acknowledged at {:.1} s, but the latest version it \
                     received is {seen}",
                    latest.mark,
                    latest.version,
                    latest.done_us as f64 / 1e6
                ),
                at_us: latest.done_us,
                during: evidence.fault_at(latest.done_us),
                file: "run/history".into(),
                ..Default::default()
            });
        }
    }
    if checked == 0 {
        return InvariantResult::not_checked(
            NAME,
            DESCRIPTION,
            "no desired property of a connected device was changed",
        );
    }
    let count = violations.len() as u64;
    let text = format!("{checked} devices whose desired properties were changed");
    violations.truncate(REPORTED_VIOLATIONS_MAX);
    InvariantResult::of(NAME, DESCRIPTION, text, count, violations)
}
