//! Invariant: every request completes by its deadline, even if its outcome is unknown.

use super::facts::RequestTiming;
use super::{DrillEvidence, InvariantResult, InvariantViolation, REPORTED_VIOLATIONS_MAX};

pub const NAME: &str = "no_hang";
const DESCRIPTION: &str = "no request hangs past its deadline";

/// Whether the request overlapped a process pause, during which a node cannot respond.
fn overlaps_pause(evidence: &DrillEvidence, request: &RequestTiming) -> bool {
    evidence.faults.iter().any(|fault| {
        matches!(fault.kind.as_str(), "process.pause" | "process.slow_start")
            && fault.from_us <= request.at_us + request.duration_us
            && request.at_us <= fault.to_us
    })
}

pub fn check_no_hang(evidence: &DrillEvidence) -> InvariantResult {
    let requests = &evidence.facts.requests;
    if requests.count == 0 {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "no HTTP requests were sent");
    }
    let limit = evidence.limits.request_us;
    let late = requests
        .slowest
        .iter()
        .filter(|request| request.duration_us > limit && !overlaps_pause(evidence, request));
    let mut violations: Vec<InvariantViolation> = late
        .map(|request| InvariantViolation {
            what: format!(
                "{} of subject {} took {:.1} s",
                request.kind,
                request.subject,
                request.duration_us as f64 / 1e6
            ),
            at_us: request.at_us,
            during: evidence.fault_at(request.at_us),
            file: "run/history".into(),
            ..Default::default()
        })
        .collect();
    let slowest = requests
        .slowest
        .iter()
        .map(|request| request.duration_us)
        .max()
        .unwrap_or(0);
    let text = format!(
        "{} requests, slowest {:.2} s, limit {:.0} s",
        requests.count,
        slowest as f64 / 1e6,
        limit as f64 / 1e6
    );
    let count = violations.len() as u64;
    violations.truncate(REPORTED_VIOLATIONS_MAX);
    InvariantResult::of(NAME, DESCRIPTION, text, count, violations)
}
