//! Invariant: no message is stored twice, and no rejected or unsent message is stored.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "stored_once";
const DESCRIPTION: &str = "no message is stored twice, and no rejected or unsent message is stored";

pub fn check_stored_once(evidence: &DrillEvidence) -> InvariantResult {
    let facts = [
        AuditInvariant::StoredOnce,
        AuditInvariant::RefusedAbsent,
        AuditInvariant::NothingInvented,
    ];
    evidence.result_from_audit(NAME, DESCRIPTION, &facts, |findings| {
        (
            findings.stored,
            format!("{} stored messages, matched by ID or content", findings.stored),
        )
    })
}
