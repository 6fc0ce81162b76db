//! Evaluates the `[thresholds.*]` of a drill against the messages that were due in each phase.

use std::ops::Range;
use std::path::Path;

use simulator::history::{self, HistoryRecord, SimOpKind};
use simulator::report::SimulatorReport;

use super::due::{describe_max, describe_p99, DueMessages};
use super::runner::DrillRunner;
use crate::check::{DrillEvidence, InvariantResult, InvariantViolation, SERVED_US};
use crate::drill::model::Hypothesis;

/// The names of a hypothesis and of its phase.
type HypothesisNames = (&'static str, &'static str);

pub const BEFORE: HypothesisNames = ("hypothesis_before", "steady");
const DURING: HypothesisNames = ("hypothesis_during", "faults");
const AFTER: HypothesisNames = ("hypothesis_after", "liveness");

#[derive(Clone, Default)]
pub struct PhaseMeasurement {
    pub from_us: u64,
    pub due: DueMessages,
    pub connected_share: f64,
}

/// One result for each hypothesis that the drill defines.
pub(super) fn evaluate_all(
    runner: &DrillRunner<'_>,
    evidence: &DrillEvidence,
    report: Option<&SimulatorReport>,
) -> Vec<InvariantResult> {
    let history = runner.options.out.join("run/history");
    let phase = |name: &str| runner.phases.iter().find(|phase| phase.name == name);
    let during = || fault_phase(runner, evidence, report);
    let after = || {
        // The last second is excluded, because the fleet stops before it has sent all of those messages.
        let to_us = phase(AFTER.1)?.to_us.saturating_sub(1_000_000);
        let from_us = to_us.saturating_sub(3_000_000);
        Some(PhaseMeasurement {
            from_us,
            due: read_due(&history, from_us..to_us),
            connected_share: report.map(|_| runner.final_connected_share)?,
        })
    };
    let thresholds = &runner.drill.thresholds;
    let results = [
        evaluate(BEFORE, &thresholds.before, || runner.steady_phase.clone()),
        evaluate(DURING, &thresholds.during, during),
        evaluate(AFTER, &thresholds.after, after),
    ];
    results.into_iter().flatten().collect()
}

/// Returns `None` if the drill ended before the end of its fault phase.
pub(super) fn fault_phase(
    runner: &DrillRunner<'_>,
    evidence: &DrillEvidence,
    report: Option<&SimulatorReport>,
) -> Option<PhaseMeasurement> {
    let span = runner.phases.iter().find(|phase| phase.name == DURING.1)?;
    let mut measured = runner.fault_phase.clone()?;
    // The history also has the outcome of the messages that were waiting when the phase ended. If its oldest part was
    // deleted, only the live statistics cover the whole phase.
    if report.is_some_and(|report| evidence.facts.acked >= report.counts.acked) {
        measured.due = read_due(&runner.options.out.join("run/history"), span.from_us..span.to_us);
    }
    Some(measured)
}

/// Returns `None` if the hypothesis has no thresholds.
pub fn evaluate(
    (name, phase): HypothesisNames,
    hypothesis: &Hypothesis,
    measure: impl FnOnce() -> Option<PhaseMeasurement>,
) -> Option<InvariantResult> {
    if *hypothesis == Hypothesis::default() {
        return None;
    }
    let description = format!("the hypothesis holds in the {phase} phase");
    let Some(measured) = measure() else {
        return Some(InvariantResult::not_checked(
            name,
            &description,
            "the drill ended before this phase was complete",
        ));
    };
    let checks = compare(hypothesis, &measured);
    let violations = checks
        .iter()
        .flatten()
        .filter(|(is_met, _)| !is_met)
        .map(|(_, text)| InvariantViolation {
            what: text.clone(),
            at_us: measured.from_us,
            file: "report.html".into(),
            ..Default::default()
        });
    let violations: Vec<InvariantViolation> = violations.collect();
    if violations.is_empty() && checks.contains(&None) {
        return Some(InvariantResult::not_checked(
            name,
            &description,
            "no message was due in this phase",
        ));
    }
    let evidence: Vec<String> = checks.into_iter().flatten().map(|(_, text)| text).collect();
    Some(InvariantResult::of(
        name,
        &description,
        evidence.join("; "),
        violations.len() as u64,
        violations,
    ))
}

/// For each threshold, whether it is met and a description; `None` if there is no data.
fn compare(hypothesis: &Hypothesis, measured: &PhaseMeasurement) -> Vec<Option<(bool, String)>> {
    let availability = hypothesis.availability_min.map(|min| {
        let (actual, (served, due)) = (measured.due.availability()?, measured.due.served_of_due());
        Some((
            actual >= min,
            format!(
                "availability {:.2} % ({served} of {due} messages acknowledged within {} s), minimum {:.2} %",
                actual * 100.0,
                SERVED_US / 1_000_000,
                min * 100.0
            ),
        ))
    });
    let latency = hypothesis.latency_p99_max.map(|max| {
        let p99_us = measured.due.p99_us()?;
        Some((p99_us <= max.micros(), format!("{}, limit {max}", describe_p99(p99_us))))
    });
    let longest = hypothesis.latency_max.map(|max| {
        let max_us = measured.due.max_us()?;
        Some((max_us <= max.micros(), format!("{}, limit {max}", describe_max(max_us))))
    });
    let connected = hypothesis.connected_share_min.map(|min| {
        let share = measured.connected_share;
        Some((
            share >= min,
            format!(
                "{:.1} % of the devices connected, minimum {:.1} %",
                share * 100.0,
                min * 100.0
            ),
        ))
    });
    [availability, latency, longest, connected]
        .into_iter()
        .flatten()
        .collect()
}

/// An unreadable history yields no data, which never passes.
fn read_due(dir: &Path, interval_us: Range<u64>) -> DueMessages {
    let mut due = DueMessages::default();
    let read = history::read(dir, |record| match record {
        HistoryRecord::Op(op) if op.kind == SimOpKind::Telemetry && interval_us.contains(&op.intended_us) => {
            due.add_op(&op)
        }
        _ => {}
    });
    read.map(|_| due).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use simulator::history::{HistoryOp, HistorySegmentHeader, HistoryWriter};

    use super::*;
    use crate::check::InvariantStatus::{No, NotJudged, Yes};

    #[test]
    fn a_message_counts_in_the_phase_in_which_it_was_due() {
        let dir = tempfile::tempdir().unwrap();
        let mut history =
            HistoryWriter::create(dir.path(), HistorySegmentHeader::new(1, "r0-w0-t0", "t", 1), None).unwrap();
        for (due_ms, done_ms) in [(1_000, 1_005), (2_000, 11_000), (12_000, 12_005)] {
            let mut op = HistoryOp::new(0, SimOpKind::Telemetry, due_ms);
            (op.intended_us, op.sent_us, op.done_us) = (due_ms * 1_000, due_ms * 1_000, done_ms * 1_000);
            history.record(&HistoryRecord::Op(op));
        }
        history.close().unwrap();
        for threshold in ["latency_p99_max = '2s'", "latency_max = '3s'", "availability_min = 0.9"] {
            for (from_us, expected) in [(0, No), (10_000_000, Yes), (20_000_000, NotJudged)] {
                let due = read_due(dir.path(), from_us..from_us + 10_000_000);
                let measured = PhaseMeasurement {
                    due,
                    ..Default::default()
                };
                let result = evaluate(DURING, &toml::from_str(threshold).unwrap(), || Some(measured));
                assert_eq!(result.unwrap().holds, expected, "{threshold} from {from_us}");
            }
        }
    }
}
