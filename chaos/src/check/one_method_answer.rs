//! Invariant: a method call gets at most one response, and that response belongs to the call.
//!
//! An HTTP caller always sees a single response, so both ends are checked: a call reaches its device at most once, and
//! the caller receives the device's response to that same call.

use super::facts::ObservedMethodCall;
use super::{DrillEvidence, InvariantResult, InvariantViolation, REPORTED_VIOLATIONS_MAX};

pub const NAME: &str = "one_method_answer";
const DESCRIPTION: &str = "a method call gets at most one response, and never the response to another call";

/// Describes the violation in a call, if any. If two clients share a device ID, only one of them records its calls.
fn violation(number: u64, call: &ObservedMethodCall, has_rival: bool) -> Option<String> {
    match (call.deliveries, call.answered) {
        (2.., _) => Some(format!("reached the device {} times", call.deliveries)),
        (_, Some(other)) if other != number => Some(format!("got the response to call {other}")),
        (0, Some(_)) if !has_rival => Some("got a response, but never reached the device".into()),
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
    let text = format!("{} calls, {answered} with a response", facts.calls.len());
    let count = violations.len() as u64;
    violations.truncate(REPORTED_VIOLATIONS_MAX);
    InvariantResult::of(NAME, DESCRIPTION, text, count, violations)
}
