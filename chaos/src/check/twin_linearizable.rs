//! Invariant: each twin section is a linearizable register. The cluster assigns the versions, so `simulator::audit` can
//! check this by sorting, at millions of operations per second.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "twin_linearizable";
const DESCRIPTION: &str = "each twin version belongs to one write, and versions only increase";

pub fn check_twin_linearizable(evidence: &DrillEvidence) -> InvariantResult {
    evidence.result_from_audit(NAME, DESCRIPTION, &[AuditInvariant::TwinVersionsGrow], |findings| {
        let text = format!("{} twin operations across all devices", findings.twin_operations);
        (findings.twin_operations, text)
    })
}
