//! The devices of a job by state are those that it addresses, at every moment.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "counts_add_up";
const DESCRIPTION: &str = "the states of a job's devices add up to the devices that it addresses, whenever one asks";

pub fn check_counts_add_up(evidence: &DrillEvidence) -> InvariantResult {
    evidence.result_from_audit(NAME, DESCRIPTION, &[AuditInvariant::CountsAddUp], |findings| {
        (findings.shares, format!("{} devices of jobs", findings.shares))
    })
}
