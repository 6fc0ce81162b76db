//! Evaluates one step of a capacity search from the report of its run.

use std::path::{Path, PathBuf};

use node_formats::numbers::LatencyPercentiles;
use serde::Serialize;

use super::bottleneck::{self, Bottleneck};
use crate::consumer::{ConsumerProtocol, ConsumerResults};
use crate::report::{ProblemCause, SimulatorReport, SimulatorVerdict, SubscriberDeliveries, ThresholdCheck};
use crate::run::directory::read_lines;

/// Fraction of the due messages that must be acknowledged before a step ends. Below it, the backlog grows, and a longer
/// step would exceed any latency threshold.
const SERVED_SHARE_MIN: f64 = 0.95;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CapacityStepOutcome {
    Passed,
    /// The load was too high.
    Failed,
    /// The audit found a violation or a consumer a gap or a wrong order, which no load excuses.
    GuaranteeViolated,
    #[default]
    Inconclusive,
}

impl CapacityStepOutcome {
    pub fn label(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "FAILED",
            Self::GuaranteeViolated => "GUARANTEE VIOLATED",
            Self::Inconclusive => "NO VERDICT",
        }
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct CapacityStep {
    pub factor: f64,
    pub devices: u32,
    /// Number of devices that were connected when sending ended.
    pub connected: u32,
    pub outcome: CapacityStepOutcome,
    /// Messages that became due, per second.
    pub offered_per_second: f64,
    pub acked_per_second: f64,
    pub latency_ms: LatencyPercentiles,
    /// The thresholds that were violated, or why the step has no verdict.
    pub reasons: Vec<String>,
    /// The exhausted resources of a failed step, most specific first.
    pub bottlenecks: Vec<Bottleneck>,
    pub directory: PathBuf,
}

impl CapacityStep {
    /// A step that could not start, because its devices exceed a limit.
    pub fn over_limit(factor: f64, devices: u32, limit: Bottleneck, directory: &Path) -> Self {
        Self {
            factor,
            devices,
            outcome: CapacityStepOutcome::Failed,
            reasons: vec![limit.evidence.clone()],
            bottlenecks: vec![limit],
            directory: directory.to_owned(),
            ..Default::default()
        }
    }

    pub fn evaluate(factor: f64, report: &SimulatorReport, directory: &Path) -> Self {
        let (run, counts) = (&report.run, &report.counts);
        let from_us = run.phases.last().map_or(0, |span| span.start_us);
        let until_us = run.sending_ended_us.unwrap_or(run.planned_us).min(run.planned_us);
        let seconds = until_us.saturating_sub(from_us).max(1) as f64 / 1e6;
        let due = counts.acked + counts.refused + report.unserved;
        // If a threshold limits refusals, it alone decides how many are acceptable.
        let limits_refusals = report.checks.iter().any(|check| check.name == "share refused");
        let required = if limits_refusals { due - counts.refused } else { due };
        // Without any acknowledgement, the cause is an outage or a wrong setting rather than the load. Idle devices
        // only have to connect.
        let served_share = if due == 0 && run.connected_at_end > 0 {
            Some(1.0)
        } else {
            (counts.acked > 0 && required > 0).then(|| report.acked_per_second * seconds / required as f64)
        };
        let (outcome, reasons) = outcome(report, served_share);
        let bottlenecks = match outcome {
            CapacityStepOutcome::Failed => {
                let samples = read_lines(&directory.join("nodes.jsonl")).unwrap_or_default();
                let windows = read_lines(&directory.join("windows.jsonl")).unwrap_or_default();
                bottleneck::find(report, &samples, &windows, from_us..until_us)
            }
            _ => Vec::new(),
        };
        Self {
            factor,
            devices: run.devices,
            connected: run.connected_at_end,
            outcome,
            offered_per_second: (due + counts.unconfirmed) as f64 / seconds,
            acked_per_second: report.acked_per_second,
            latency_ms: report.latency_ms,
            reasons,
            bottlenecks,
            directory: directory.to_owned(),
        }
    }
}

fn outcome(report: &SimulatorReport, served_share: Option<f64>) -> (CapacityStepOutcome, Vec<String>) {
    use CapacityStepOutcome::{Failed, GuaranteeViolated, Inconclusive, Passed};
    if report.audit.as_ref().is_some_and(|audit| !audit.is_clean()) {
        return (GuaranteeViolated, report.reasons.clone());
    }
    // A message that a consumer misses may only be late, but lag does not explain a gap or a wrong order.
    let is_reordered = |check: &ThresholdCheck| check.is_failed() && check.name.starts_with("reordered messages");
    let has_gap = |consumer: &ConsumerResults| {
        // One member of a shared subscription can lag behind the others.
        let is_ordered = consumer.count == 1 || consumer.protocol != ConsumerProtocol::Mqtt;
        let name = format!("lost messages of the consumer {}", consumer.name);
        is_ordered
            && consumer.counts.gaps > 0
            && report
                .checks
                .iter()
                .any(|check| check.is_failed() && check.name == name)
    };
    if report.checks.iter().any(is_reordered) || report.consumers.iter().any(has_gap) {
        return (GuaranteeViolated, report.reasons.clone());
    }
    if let Some(reason) = &report.run.incomplete {
        return (Inconclusive, vec![format!("incomplete: {reason}")]);
    }
    if let Some(reason) = &report.audit_failure {
        return (Inconclusive, vec![reason.clone()]);
    }
    let Some(share) = served_share else {
        return (Inconclusive, vec!["no message was acknowledged".into()]);
    };
    if report
        .checks
        .iter()
        .any(|check| check.who == Some(ProblemCause::External))
    {
        return (Inconclusive, report.reasons.clone());
    }
    let is_exceeded = |check: &&ThresholdCheck| check.is_failed() || check.who == Some(ProblemCause::Generator);
    let mut reasons: Vec<String> = report
        .checks
        .iter()
        .filter(is_exceeded)
        .map(ThresholdCheck::violation)
        .collect();
    if share < SERVED_SHARE_MIN {
        reasons.push(format!(
            "throughput is {:.1} % of the offered load, but must be at least {:.0} %",
            share * 100.0,
            SERVED_SHARE_MIN * 100.0
        ));
    }
    // A threshold for the subscribers alone decides how many deliveries may be missing.
    if report.checks.iter().all(|it| it.name != SubscriberDeliveries::CHECK) {
        let deliveries = SubscriberDeliveries::new(&report.run, &report.fleets, &report.counts);
        let check = deliveries.check(SERVED_SHARE_MIN, ProblemCause::Product);
        reasons.extend(check.is_failed().then(|| check.violation()));
    }
    match report.verdict {
        _ if !reasons.is_empty() => (Failed, reasons),
        SimulatorVerdict::Pass => (Passed, reasons),
        SimulatorVerdict::Violation => (Failed, report.reasons.clone()),
        SimulatorVerdict::HarnessFailure => (Inconclusive, report.reasons.clone()),
    }
}
