//! Each section of a twin behaves like one register whose versions the cluster hands out, so that a
//! sort can judge it (`simulator::audit`): millions of operations a second.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "twin_linearizable";
const DESCRIPTION: &str = "a version of a twin belongs to one write, and versions only grow";

pub fn check_twin_linearizable(evidence: &DrillEvidence) -> InvariantResult {
    evidence.result_from_audit(NAME, DESCRIPTION, &[AuditInvariant::TwinVersionsGrow], |findings| {
        let text = format!("{} operations on twins, all devices", findings.twin_operations);
        (findings.twin_operations, text)
    })
}
