//! Carries the workload's own results into the drill's verdict: its thresholds, jobs, twin operations and method calls.

use simulator::report::{JobResults, RequestResults, SimulatorReport, ThresholdCheck};
use simulator::run::directory::RunFile;

use super::{Attribution, VerdictCause};
use crate::check::{InvariantResult, InvariantViolation};

/// A load agent that is silent for this long looks like an outage of the cluster, in µs.
const AGENT_STALL_US: u64 = 2_000_000;

/// The load agents whose own stall can explain a violated threshold or an abort.
pub fn stalled_agents(run: &RunFile) -> impl Iterator<Item = VerdictCause> + '_ {
    let stalled = run
        .agents
        .iter()
        .filter(|agent| agent.longest_silence_us >= AGENT_STALL_US);
    stalled.map(|agent| {
        let (name, secs) = (&agent.name, agent.longest_silence_us as f64 / 1e6);
        VerdictCause {
            by: Attribution::Bench,
            what: format!("load agent {name} did not report for {secs:.1} s"),
            ..Default::default()
        }
    })
}

/// One result for each check of the simulator, and for each kind of request that always failed.
pub fn results(report: &SimulatorReport) -> Vec<InvariantResult> {
    let failing = report.requests.iter().filter(|requests| requests.outcomes.failed() > 0);
    let untested = failing.filter_map(|requests| {
        let (title, reason) = (requests.kind.title(), requests.untested_reason()?);
        Some(InvariantResult::not_checked(
            &format!("workload: {title}"),
            &format!("the cluster serves {title}"),
            &reason,
        ))
    });
    report.checks.iter().map(threshold_result).chain(untested).collect()
}

/// Describes the failed requests and job executions. Faults are expected to cause some.
pub fn failures(report: &SimulatorReport) -> Vec<String> {
    let refused = report.counts.refused;
    let messages = (refused > 0).then(|| format!("{refused} messages were refused"));
    let requests = report.requests.iter().filter_map(RequestResults::failures);
    requests
        .chain(report.jobs.iter().filter_map(JobResults::failures))
        .chain(messages)
        .chain(report.qos0_shortfall())
        .collect()
}

fn threshold_result(check: &ThresholdCheck) -> InvariantResult {
    let (name, sentence) = (
        format!("workload: {}", check.name),
        format!("{} is {}", check.name, check.limit),
    );
    if let Some(reason) = &check.skip_reason {
        return InvariantResult::not_checked(&name, &sentence, reason);
    }
    let violations = Vec::from_iter(check.is_failed().then(|| InvariantViolation {
        what: format!("{} is {}, but must be {}", check.name, check.value, check.limit),
        file: "run/report.html".into(),
        ..Default::default()
    }));
    InvariantResult::of(
        &name,
        &sentence,
        check.value.clone(),
        violations.len() as u64,
        violations,
    )
}
