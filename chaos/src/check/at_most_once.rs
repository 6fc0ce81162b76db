//! No device gets what a job does twice, whoever dies meanwhile.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "at_most_once";
const DESCRIPTION: &str = "a job changes, calls or tells each device once, whoever dies meanwhile";

pub fn check_at_most_once(evidence: &DrillEvidence) -> InvariantResult {
    evidence.result_from_audit(NAME, DESCRIPTION, &[AuditInvariant::AtMostOnce], |findings| {
        (findings.shares, format!("{} devices of jobs", findings.shares))
    })
}
