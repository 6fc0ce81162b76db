//! A method call has at most one answer, and it is its own.
//!
//! Whoever calls hears one answer by the nature of HTTP. So it is looked at from both ends: a call
//! reaches its device at most once, and what is heard is what the device said to this very call.

use super::facts::ObservedMethodCall;
use super::{DrillEvidence, InvariantResult, InvariantViolation, REPORTED_VIOLATIONS_MAX};

pub const NAME: &str = "one_method_answer";
const DESCRIPTION: &str = "a method call has at most one answer, and it is its own";

/// What is wrong with a call. Of two devices with one id, only one keeps a record.
fn violation(number: u64, call: &ObservedMethodCall, has_rival: bool) -> Option<String> {
    match (call.deliveries, call.answered) {
        (2.., _) => Some(format!("reached the device {} times", call.deliveries)),
        (_, Some(other)) if other != number => Some(format!("got the answer to call {other}")),
        (0, Some(_)) if !has_rival => Some("was answered, and the device was never called".into()),
        _ => None,
    }
}

pub fn check_one_method_answer(evidence: &DrillEvidence) -> InvariantResult {
    let facts = &evidence.facts;
    if facts.calls.is_empty() {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "no method was called");
    }
    let violations = facts.calls.iter().filter_map(|((subject, number), call)| {
        let description = violation(*number, call, facts.contentions.contains_key(subject))?;
        Some(InvariantViolation {
            what: format!("call {number} of subject {subject} {description}"),
            at_us: call.at_us,
            during: evidence.fault_at(call.at_us),
            file: "run/history".into(),
            ..Default::default()
        })
    });
    let mut violations: Vec<InvariantViolation> = violations.collect();
    let answered = facts.calls.values().filter(|call| call.answered.is_some()).count();
    let text = format!("{} calls, {answered} of them answered", facts.calls.len());
    let count = violations.len() as u64;
    violations.truncate(REPORTED_VIOLATIONS_MAX);
    InvariantResult::of(NAME, DESCRIPTION, text, count, violations)
}
