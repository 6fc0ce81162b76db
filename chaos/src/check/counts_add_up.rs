//! Invariant: a job's per-state execution counts always add up to the number of devices it targets.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "counts_add_up";
const DESCRIPTION: &str = "a job's per-state counts always add up to the number of devices it targets";

pub fn check_counts_add_up(evidence: &DrillEvidence) -> InvariantResult {
    evidence.result_from_audit(NAME, DESCRIPTION, &[AuditInvariant::CountsAddUp], |findings| {
        (findings.shares, format!("{} job executions", findings.shares))
    })
}
