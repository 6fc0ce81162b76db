//! Invariant: every job execution reaches a terminal state, at the latest when the job times out.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "every_share_ends";
const DESCRIPTION: &str = "every job execution reaches one terminal state, at the latest when the job times out";

pub fn check_executions_finish(evidence: &DrillEvidence) -> InvariantResult {
    evidence.result_from_audit(NAME, DESCRIPTION, &[AuditInvariant::ExecutionsFinish], |findings| {
        (findings.shares, format!("{} job executions", findings.shares))
    })
}
