//! Invariant: a job's action is applied to each device at most once, even if nodes crash.

use simulator::audit::AuditInvariant;

use super::{DrillEvidence, InvariantResult};

pub const NAME: &str = "at_most_once";
const DESCRIPTION: &str = "a job updates, calls or messages each device at most once, even if nodes crash";

pub fn check_at_most_once(evidence: &DrillEvidence) -> InvariantResult {
    evidence.result_from_audit(NAME, DESCRIPTION, &[AuditInvariant::AtMostOnce], |findings| {
        (findings.shares, format!("{} job executions", findings.shares))
    })
}
