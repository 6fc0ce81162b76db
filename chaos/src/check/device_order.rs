//! Invariant: each device's messages are stored in the order in which they were sent.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "device_order";
const DESCRIPTION: &str =
    "each device's messages are stored and acknowledged in order, with no gaps in their sequence numbers";

pub fn check_device_order(evidence: &DrillEvidence) -> InvariantResult {
    let facts = [
        AuditInvariant::InOrder,
        AuditInvariant::SeqGapFree,
        AuditInvariant::AcksInOrder,
    ];
    evidence.result_from_audit(NAME, DESCRIPTION, &facts, |findings| {
        (
            findings.stored,
            format!("{} devices, {} stored messages", findings.subjects, findings.stored),
        )
    })
}
