//! Evaluates `expect.majority_survives` against the per-shard model.

use super::result::FaultRecord;
use crate::check::{InvariantResult, InvariantViolation};

/// `loss` describes the first fault that took a majority according to the model, and `planned` is the number of faults
/// in the plan. Returns `None` if the drill states no expectation.
pub fn evaluate(
    majority_survives: Option<bool>,
    loss: Option<&str>,
    planned: usize,
    records: &[FaultRecord],
) -> Option<InvariantResult> {
    let result = |name: &str, description: &str, evidence: &str, violation: Option<String>| {
        let violation = violation.map(|what| InvariantViolation {
            what,
            file: "faults.jsonl".into(),
            ..Default::default()
        });
        let count = u64::from(violation.is_some());
        InvariantResult::of(name, description, evidence.into(), count, Vec::from_iter(violation))
    };
    let evidence = loss.unwrap_or("no fault took a majority");
    let has_outage = |record: &&FaultRecord| record.measured.as_ref().is_some_and(|it| !it.impact.majority_survives);
    if majority_survives? {
        let description = "every shard keeps its majority";
        let violation = loss.map(|loss| match records.iter().find(has_outage) {
            Some(record) => format!("{loss}; a shard did not serve during {}", record.id),
            None => loss.to_owned(),
        });
        return Some(result("majority_survives", description, evidence, violation));
    }
    let (name, description) = ("majority_lost", "a shard loses its majority, as the drill expects");
    // Only the measurement shows the effect of a command.
    let is_unmeasured_command = |record: &FaultRecord| {
        record.kind == "command" && !record.measured.as_ref().is_some_and(|it| it.is_majority_seen)
    };
    Some(match records.iter().find(has_outage) {
        _ if loss.is_some() => result(name, description, evidence, None),
        Some(record) => result(
            name,
            description,
            &format!("a shard was down during {}", record.id),
            None,
        ),
        None if records.len() < planned || records.iter().any(|it| !it.had_effect() || is_unmeasured_command(it)) => {
            let reason = "no fault took a majority, but some did not run or were too short to measure";
            InvariantResult::not_checked(name, description, reason)
        }
        None => {
            let what = "expect.majority_survives is false, but every shard kept its majority";
            result(name, description, evidence, Some(what.into()))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::InvariantStatus::{No, NotJudged, Yes};

    #[test]
    fn a_wrong_expectation_is_a_violation() {
        for (expected, loss, outcome, status) in [
            (None, Some("lost"), "installed", None),
            (Some(true), None, "installed", Some(Yes)),
            (Some(true), Some("lost"), "installed", Some(No)),
            (Some(false), Some("lost"), "installed", Some(Yes)),
            (Some(false), None, "installed", Some(No)),
            (Some(false), None, "skipped", Some(NotJudged)),
        ] {
            let record = FaultRecord {
                outcome: outcome.into(),
                ..Default::default()
            };
            let result = evaluate(expected, loss, 1, &[record]);
            assert_eq!(result.map(|it| it.holds), status, "{expected:?} {loss:?} {outcome}");
        }
    }
}
