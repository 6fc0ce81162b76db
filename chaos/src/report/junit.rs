//! Renders a drill's result as JUnit XML: one test case for the verdict, and one for each check and fault.

use std::fmt::Write;

use node_formats::html::escape;

use crate::check::{InvariantResult, InvariantStatus};
use crate::run::{DrillResult, DrillVerdict, FaultRecord};

#[derive(Clone, Copy, PartialEq, Eq)]
enum JunitOutcome {
    Passed,
    Failure,
    Error,
    Skipped,
}

struct JunitCase {
    name: String,
    outcome: JunitOutcome,
    text: String,
}

pub fn drill_suite(result: &DrillResult) -> String {
    let mut cases = vec![verdict_case(result)];
    cases.extend(result.rulings.iter().map(check_case));
    cases.extend(result.faults.iter().map(fault_case));
    cases.extend(result.cancelled_faults.iter().map(|id| JunitCase {
        name: format!("fault: {id}"),
        outcome: JunitOutcome::Skipped,
        text: "the drill ended before this fault".into(),
    }));
    let warning_probes = result.probes.iter().filter(|probe| probe.result().is_none());
    cases.extend(warning_probes.map(|probe| JunitCase {
        name: format!("probe: {}", probe.name),
        outcome: probe.warning().map_or(JunitOutcome::Passed, |_| JunitOutcome::Skipped),
        text: probe.warning().unwrap_or_default(),
    }));
    suite(
        &result.name,
        result.phases.last().map_or(0, |phase| phase.to_us),
        &cases,
    )
}

/// Replaces the simulator's file, which knows nothing of the drill and could contradict its verdict.
pub fn workload_suite(result: &DrillResult) -> String {
    suite(&format!("{}.workload", result.name), 0, &[verdict_case(result)])
}

/// The file of a drill that has no verdict yet.
pub fn unfinished_suite(name: &str) -> String {
    let case = JunitCase {
        name: "verdict".into(),
        outcome: JunitOutcome::Error,
        text: "the drill failed to start, was killed or is still running".into(),
    };
    suite(name, 0, &[case])
}

fn verdict_case(result: &DrillResult) -> JunitCase {
    JunitCase {
        name: "verdict".into(),
        outcome: match result.verdict {
            DrillVerdict::Pass => JunitOutcome::Passed,
            DrillVerdict::Violation => JunitOutcome::Failure,
            DrillVerdict::HarnessFailure => JunitOutcome::Error,
        },
        text: format!(
            "{}: {}\nrerun: {}",
            result.verdict,
            result.reasons.join("; "),
            result.rerun
        ),
    }
}

fn check_case(check: &InvariantResult) -> JunitCase {
    let violations = check.breaches.iter().map(|violation| violation.what.as_str());
    JunitCase {
        name: check.invariant.clone(),
        outcome: match check.holds {
            InvariantStatus::Yes => JunitOutcome::Passed,
            InvariantStatus::No => JunitOutcome::Failure,
            InvariantStatus::NotJudged if check.is_user_defined() => JunitOutcome::Error,
            InvariantStatus::NotJudged => JunitOutcome::Skipped,
        },
        text: violations
            .chain([check.evidence.as_str()])
            .collect::<Vec<_>>()
            .join("\n"),
    }
}

fn fault_case(fault: &FaultRecord) -> JunitCase {
    let (outcome, text) = match (&fault.problem, fault.ineffective_reason()) {
        (Some(problem), _) => (JunitOutcome::Error, format!("failed to heal: {problem}")),
        (None, Some(reason)) => (JunitOutcome::Skipped, reason),
        (None, None) => (JunitOutcome::Passed, fault.why.clone()),
    };
    JunitCase {
        name: format!("fault: {}", fault.id),
        outcome,
        text,
    }
}

fn suite(name: &str, duration_us: u64, cases: &[JunitCase]) -> String {
    let count = |outcome| cases.iter().filter(|case| case.outcome == outcome).count();
    let name = escape(name);
    let mut out = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"{name}\" tests=\"{}\" failures=\"{}\" \
         errors=\"{}\" skipped=\"{}\" time=\"{:.3}\">\n",
        cases.len(),
        count(JunitOutcome::Failure),
        count(JunitOutcome::Error),
        count(JunitOutcome::Skipped),
        duration_us as f64 / 1e6
    );
    for case in cases {
        let text = escape(&case.text);
        let element = |tag| {
            format!(
                "<{tag} message=\"{}\">{text}</{tag}>",
                text.lines().next().unwrap_or_default()
            )
        };
        let body = match case.outcome {
            JunitOutcome::Passed => format!("<system-out>{text}</system-out>"),
            JunitOutcome::Failure => element("failure"),
            JunitOutcome::Error => element("error"),
            JunitOutcome::Skipped => element("skipped"),
        };
        let _ = writeln!(
            out,
            "  <testcase classname=\"{name}\" name=\"{}\">{body}</testcase>",
            escape(&case.name)
        );
    }
    out + "</testsuite>\n"
}
