//! Each acknowledged write is there when everything is read back.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "acked_survive";
const DESCRIPTION: &str = "every acknowledged write survives, as it was sent, where its receipt says";

pub fn check(evidence: &DrillEvidence) -> InvariantResult {
    let facts = [
        AuditInvariant::AckedSurvive,
        AuditInvariant::PayloadIntact,
        AuditInvariant::ReceiptsTrue,
        AuditInvariant::TwinWritesSurvive,
    ];
    evidence.result_from_audit(NAME, DESCRIPTION, &facts, |findings| {
        let text = format!(
            "{} acknowledged messages against {} stored ones; of those without an answer {} are stored and {} are not, both is right",
            findings.acked, findings.stored, findings.unknown_stored, findings.unknown_absent
        );
        (findings.acked, text)
    })
}
