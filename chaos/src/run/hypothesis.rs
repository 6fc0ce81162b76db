//! Evaluates each hypothesis of a drill against the measurements from its phase.

use std::path::Path;

use simulator::drive::stats::histogram;
use simulator::history::{self, HistoryRecord, SimOpKind, SimOpOutcome};
use simulator::report::numbers::{millis, LatencyPercentiles};
use simulator::report::SimulatorReport;
use simulator::run::directory::RunDir;
use simulator::run::window::StatsWindow;

use super::result::PhaseRecord;
use super::runner::DrillRunner;
use crate::check::{DrillEvidence, InvariantResult, InvariantViolation};
use crate::drill::model::Hypothesis;

const NO_TRAFFIC: &str = "no messages were sent in this phase";

/// One result for each hypothesis that the drill defines.
pub(super) fn evaluate_all(
    runner: &DrillRunner<'_>,
    evidence: &DrillEvidence,
    report: Option<&SimulatorReport>,
) -> Vec<InvariantResult> {
    let thresholds = &runner.drill.thresholds;
    let all = [
        ("hypothesis_before", "steady", &thresholds.before),
        ("hypothesis_during", "faults", &thresholds.during),
        ("hypothesis_after", "liveness", &thresholds.after),
    ];
    all.into_iter()
        .filter_map(|(name, phase, hypothesis)| evaluate(runner, evidence, report, name, phase, hypothesis))
        .collect()
}

fn evaluate(
    runner: &DrillRunner<'_>,
    evidence: &DrillEvidence,
    report: Option<&SimulatorReport>,
    name: &str,
    phase: &str,
    hypothesis: &Hypothesis,
) -> Option<InvariantResult> {
    if *hypothesis == Hypothesis::default() {
        return None;
    }
    let description = format!("the hypothesis holds in the {phase} phase");
    let span = runner.phases.iter().find(|span| span.name == phase);
    let Some(span) = span else {
        return Some(InvariantResult::not_checked(
            name,
            &description,
            "the drill ended before this phase",
        ));
    };
    let (from, to) = evaluation_interval(span);
    let (mut evidence_text, mut violations) = (Vec::new(), Vec::new());
    let mut record_check = |is_met: bool, text: String| {
        if !is_met {
            violations.push(InvariantViolation {
                what: text.clone(),
                at_us: from,
                file: "report.html".into(),
                ..Default::default()
            });
        }
        evidence_text.push(text);
    };
    let mut is_unmeasured = false;
    if let Some(min) = hypothesis.availability_min {
        match evidence.facts.availability(from, to) {
            Some(actual) => record_check(
                actual >= min,
                format!("availability {:.2} %, minimum {:.2} %", actual * 100.0, min * 100.0),
            ),
            None => is_unmeasured = true,
        }
    }
    if let Some(max) = hypothesis.latency_p99_max {
        match p99_ms(&RunDir(runner.options.out.join("run")), from, to) {
            Some(p99) => record_check(
                p99 <= max.as_secs_f64() * 1e3,
                format!("latency p99 {}, limit {max}", millis(p99)),
            ),
            // Messages that were sent but never acknowledged exceed any latency limit.
            None if evidence.facts.availability(from, to).is_some() => record_check(
                false,
                format!("no message was acknowledged in this phase; the p99 latency limit is {max}"),
            ),
            None => is_unmeasured = true,
        }
    }
    if let Some(min) = hypothesis.connected_share_min {
        let fraction = connected_fraction(runner, report, span);
        record_check(
            fraction >= min,
            format!(
                "{:.1} % of the devices connected, minimum {:.1} %",
                fraction * 100.0,
                min * 100.0
            ),
        );
    }
    if is_unmeasured && violations.is_empty() {
        return Some(InvariantResult::not_checked(name, &description, NO_TRAFFIC));
    }
    Some(InvariantResult::of(
        name,
        &description,
        evidence_text.join("; "),
        violations.len() as u64,
        violations,
    ))
}

/// The interval to evaluate. For "after", it is the end of the liveness phase, excluding the last second, whose
/// messages are not acknowledged yet.
fn evaluation_interval(span: &PhaseRecord) -> (u64, u64) {
    match span.name.as_str() {
        "liveness" => (
            span.to_us.saturating_sub(4_000_000),
            span.to_us.saturating_sub(1_000_000),
        ),
        _ => (span.from_us, span.to_us),
    }
}

fn connected_fraction(runner: &DrillRunner<'_>, report: Option<&SimulatorReport>, span: &PhaseRecord) -> f64 {
    // Misbehaving cohorts are not connected at the end of a phase.
    let temporary = crate::drill::temporary_device_count(&runner.plan);
    let devices = report
        .map_or(0, |report| report.run.devices)
        .saturating_sub(temporary)
        .max(1);
    let connected = match span.name.as_str() {
        "liveness" => report.map_or(0, |report| report.run.connected_at_end),
        _ => span.connected,
    };
    f64::from(connected) / f64::from(devices)
}

/// The p99 latency of the messages acknowledged in the interval; `None` if there were none.
fn p99_ms(run: &RunDir, from_us: u64, to_us: u64) -> Option<f64> {
    let windows = run.windows().unwrap_or_default();
    p99_from_windows(&windows, from_us, to_us).or_else(|| p99_from_history(&run.history(), from_us, to_us))
}

fn p99_from_windows(windows: &[StatsWindow], from_us: u64, to_us: u64) -> Option<f64> {
    let mut combined = histogram();
    for window in windows {
        let middle = (window.from_us + window.to_us) / 2;
        if (from_us..to_us).contains(&middle) {
            window.latency.add_to(&mut combined);
        }
    }
    (!combined.is_empty()).then(|| LatencyPercentiles::from(&combined).p99)
}

/// Computes p99 from individual operations. In long drills, a metrics window is longer than the interval and also
/// covers the recovery before it.
fn p99_from_history(dir: &Path, from_us: u64, to_us: u64) -> Option<f64> {
    let mut combined = histogram();
    let read = history::read(dir, |record| {
        let HistoryRecord::Op(op) = record else { return };
        let is_acked = op.kind == SimOpKind::Telemetry && op.outcome == SimOpOutcome::Ok;
        if is_acked && (from_us..to_us).contains(&op.done_us) {
            combined.saturating_record(op.latency_us().max(1));
        }
    });
    read.ok()?;
    (!combined.is_empty()).then(|| LatencyPercentiles::from(&combined).p99)
}

#[cfg(test)]
mod tests {
    use simulator::history::{HistoryOp, HistorySegmentHeader, HistoryWriter};
    use simulator::run::directory::JsonLinesWriter;
    use simulator::run::window::HistogramPairs;

    use super::*;

    /// One slow second between two fast ones does not affect their latency.
    #[test]
    fn p99_covers_only_the_interval() {
        let window = |second: u64, ms: u64| StatsWindow {
            from_us: second * 1_000_000,
            to_us: (second + 1) * 1_000_000,
            latency: HistogramPairs(vec![(ms * 1_000, 100)]),
            ..Default::default()
        };
        let windows = [window(0, 5), window(1, 900), window(2, 5)];
        let p99 = |from: u64, to: u64| p99_from_windows(&windows, from * 100_000, to * 100_000).map(f64::round);
        // A partially covered window counts if its midpoint is in the interval.
        assert_eq!((p99(0, 14), p99(16, 30)), (Some(5.0), Some(5.0)));
        assert_eq!((p99(0, 30), p99(30, 50)), (Some(900.0), None));
    }

    /// A single ten-second window that starts with messages delayed by the faults.
    #[test]
    fn interval_shorter_than_a_window_uses_history() {
        let dir = tempfile::tempdir().unwrap();
        let run = RunDir(dir.path().to_owned());
        let window = StatsWindow {
            to_us: 10_000_000,
            latency: HistogramPairs(vec![(900_000, 100)]),
            ..Default::default()
        };
        JsonLinesWriter::append(&run.file("windows.jsonl"))
            .unwrap()
            .write_line(&window)
            .unwrap();
        let mut history =
            HistoryWriter::create(&run.history(), HistorySegmentHeader::new(1, "r0-w0-t0", "t", 1), None).unwrap();
        for (second, ms) in [(1, 900), (7, 5), (8, 5), (9, 700)] {
            let mut op = HistoryOp::new(0, SimOpKind::Telemetry, second);
            op.done_us = second * 1_000_000;
            op.sent_us = op.done_us - ms * 1_000;
            op.intended_us = op.sent_us;
            history.record(&HistoryRecord::Op(op));
        }
        history.close().unwrap();
        let p99 = |from: u64, to: u64| p99_ms(&run, from * 1_000_000, to * 1_000_000).map(f64::round);
        assert_eq!((p99(6, 9), p99(2, 4)), (Some(5.0), None));
    }
}
