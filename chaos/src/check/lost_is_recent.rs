//! Recovery point invariant: a cluster restored from backup may lose only writes acknowledged in the last seconds
//! before the disaster. The result reports how many writes were lost.

use super::{DrillEvidence, InvariantResult, InvariantViolation};

pub const NAME: &str = "lost_is_recent";
const DESCRIPTION: &str = "a restored cluster loses only writes acknowledged in the last seconds before the disaster";

/// The result for a cluster that was lost at `at_us`, and whose restore failed.
pub fn not_restored(error: &str, at_us: u64) -> InvariantResult {
    let violation = InvariantViolation {
        what: format!("failed to restore the cluster from its backup: {error}"),
        at_us,
        file: "faults.jsonl".into(),
        ..Default::default()
    };
    InvariantResult::of(NAME, DESCRIPTION, "every write was lost".into(), 1, vec![violation])
}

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
        .map(|restore| restore.died_us.saturating_sub(restore.restore_point_us));
    let text = format!(
        "{} messages and {} twin updates were acknowledged but lost, the oldest from {:.1} s before the disaster \
         (limit {:.0} s); the restore point is {:.1} s before the disaster",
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
