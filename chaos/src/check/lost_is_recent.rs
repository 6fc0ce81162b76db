//! A cluster that came back from its backup lacks what was acknowledged in the last seconds before the disaster, and
//! nothing older. What it lacks is told with its number.

use super::{DrillEvidence, InvariantResult, InvariantViolation};

pub const NAME: &str = "lost_is_recent";
const DESCRIPTION: &str = "what a restored cluster lacks was acknowledged in the last seconds before the disaster";

pub fn check_lost_is_recent(evidence: &DrillEvidence) -> InvariantResult {
    if evidence.restored.is_empty() {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "nothing was restored from a backup");
    }
    let Some(findings) = &evidence.findings else {
        return InvariantResult::not_checked(NAME, DESCRIPTION, &evidence.audit_skip_reason);
    };
    let (lost, limit_us) = (findings.lost, evidence.limits.lost_age_us);
    let secs = |us: u64| us as f64 / 1e6;
    let restore_gaps = evidence
        .restored
        .iter()
        .map(|restore| restore.died_us.saturating_sub(restore.moment_us));
    let text = format!(
        "{} messages and {} changes of twins were acknowledged and are lost, the oldest {:.1} s before the disaster (at most {:.0} s); the cluster returned to {:.1} s before it",
        lost.messages,
        lost.twin_writes,
        secs(lost.oldest_us),
        secs(limit_us),
        secs(restore_gaps.max().unwrap_or(0)),
    );
    let violation = (lost.oldest_us > limit_us).then(|| InvariantViolation {
        what: text.clone(),
        at_us: evidence
            .restored
            .iter()
            .map(|restore| restore.died_us)
            .max()
            .unwrap_or(0),
        file: "run/audit.json".into(),
        ..Default::default()
    });
    InvariantResult::of(
        NAME,
        DESCRIPTION,
        text,
        violation.iter().count() as u64,
        violation.into_iter().collect(),
    )
}
