//! Durability invariant: every acknowledged write is present when the data is read back.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "acked_survive";
const DESCRIPTION: &str = "every acknowledged write is stored unmodified at the position given by its receipt";

pub fn check(evidence: &DrillEvidence) -> InvariantResult {
    let facts = [
        AuditInvariant::AckedSurvive,
        AuditInvariant::PayloadIntact,
        AuditInvariant::ReceiptsTrue,
        AuditInvariant::TwinWritesSurvive,
    ];
    evidence.result_from_audit(NAME, DESCRIPTION, &facts, |findings| {
        let text = format!(
            "{} messages acknowledged, {} stored; of those with an unknown outcome, {} are stored and {} are not \
             (both are valid)",
            findings.acked, findings.stored, findings.unknown_stored, findings.unknown_absent
        );
        (findings.acked, text)
    })
}
