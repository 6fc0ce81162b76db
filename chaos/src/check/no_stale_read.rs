//! Invariant: a twin read reflects every write that completed before the read started.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "no_stale_read";
const DESCRIPTION: &str = "a twin read reflects every write that completed before it started";

pub fn check_no_stale_read(evidence: &DrillEvidence) -> InvariantResult {
    evidence.result_from_audit(NAME, DESCRIPTION, &[AuditInvariant::TwinReadsFresh], |findings| {
        let text = format!("{} twin operations across all nodes", findings.twin_operations);
        (findings.twin_operations, text)
    })
}
