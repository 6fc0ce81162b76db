//! Nothing is stored twice, and nothing that was refused or never sent.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "stored_once";
const DESCRIPTION: &str = "nothing is stored twice, nothing that was refused, nothing that nobody sent";

pub fn check_stored_once(evidence: &DrillEvidence) -> InvariantResult {
    let facts = [
        AuditInvariant::StoredOnce,
        AuditInvariant::RefusedAbsent,
        AuditInvariant::NothingInvented,
    ];
    evidence.result_from_audit(NAME, DESCRIPTION, &facts, |findings| {
        (
            findings.stored,
            format!("{} stored messages under their ids", findings.stored),
        )
    })
}
