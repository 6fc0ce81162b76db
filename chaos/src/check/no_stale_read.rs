//! A read of a twin never returns less than what was there before it began.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "no_stale_read";
const DESCRIPTION: &str = "no read of a twin returns less than what was there before it began";

pub fn check_no_stale_read(evidence: &DrillEvidence) -> InvariantResult {
    evidence.result_from_audit(NAME, DESCRIPTION, &[AuditInvariant::TwinReadsFresh], |findings| {
        let text = format!("{} operations on twins, at any node", findings.twin_operations);
        (findings.twin_operations, text)
    })
}
