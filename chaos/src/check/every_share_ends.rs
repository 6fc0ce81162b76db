//! A job ends on every device, at the latest when its time is up.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "every_share_ends";
const DESCRIPTION: &str = "each device of a job ends in one state, at the latest when the job's time is up";

pub fn check_executions_finish(evidence: &DrillEvidence) -> InvariantResult {
    evidence.result_from_audit(NAME, DESCRIPTION, &[AuditInvariant::EveryShareEnds], |findings| {
        (findings.shares, format!("{} devices of jobs", findings.shares))
    })
}
