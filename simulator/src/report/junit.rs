//! Renders the verdict as JUnit XML, with one test case per threshold and per audit invariant.

use std::fmt::Write;

use node_formats::html::escape;

use super::{SimulatorReport, SimulatorVerdict, ThresholdCheck};

/// Maximum number of violations listed in one test case.
const LISTED_VIOLATIONS_MAX: usize = 20;

pub fn xml(report: &SimulatorReport) -> String {
    let mut cases = String::new();
    let (mut tests, mut failures, mut errors) = (0, 0, 0);
    let mut case = |name: &str, class: &str, failure: Option<(&str, String)>| {
        tests += 1;
        let _ = write!(
            cases,
            "  <testcase classname=\"{}\" name=\"{}\"",
            escape(class),
            escape(name)
        );
        match failure {
            None => cases.push_str("/>\n"),
            Some((kind, text)) => {
                match kind {
                    "error" => errors += 1,
                    _ => failures += 1,
                }
                let first = text.lines().next().unwrap_or_default();
                let _ = write!(
                    cases,
                    ">\n    <{kind} message=\"{}\">{}</{kind}>\n  </testcase>\n",
                    escape(first),
                    escape(&text)
                );
            }
        }
    };
    for check in &report.checks {
        let failure = match &check.skip_reason {
            Some(reason) => Some(("error", format!("could not be evaluated: {reason}"))),
            None => (!check.holds).then(|| ("failure", format!("{}, but must be {}", check.value, check.limit))),
        };
        case(&check.name, "thresholds", failure);
    }
    if let Some(audit) = &report.audit {
        for invariant in audit.checked_invariants() {
            let count = audit.count(invariant);
            let entries = audit
                .violations
                .iter()
                .filter(|violation| violation.fact == invariant)
                .take(LISTED_VIOLATIONS_MAX);
            let lines: Vec<String> = entries.map(ToString::to_string).collect();
            let failure = (count > 0).then(|| ("failure", format!("{count} violations\n{}", lines.join("\n"))));
            case(&format!("{invariant}: {}", invariant.description()), "audit", failure);
        }
    }
    // An abort is a violation even if its threshold holds at the end.
    let has_failed_case = report.checks.iter().any(ThresholdCheck::is_failed)
        || report
            .audit
            .as_ref()
            .is_some_and(|audit| audit.checked_invariants().any(|invariant| audit.count(invariant) > 0));
    let kind = match report.verdict {
        SimulatorVerdict::HarnessFailure => Some("error"),
        SimulatorVerdict::Violation if report.run.aborted.is_some() || !has_failed_case => Some("failure"),
        SimulatorVerdict::Violation | SimulatorVerdict::Pass => None,
    };
    let reasons = report.reasons.join("\n");
    case("the run itself", "harness", kind.map(|kind| (kind, reasons.clone())));
    let _ = writeln!(
        cases,
        "  <system-out>{}: {}</system-out>",
        report.verdict,
        escape(&reasons)
    );
    let seconds = report.run.ended_us.unwrap_or(0) as f64 / 1e6;
    let head = format!(
        "<testsuite name=\"{}\" tests=\"{tests}\" failures=\"{failures}\" errors=\"{errors}\" time=\"{seconds:.3}\">\n",
        escape(&report.run.name)
    );
    let entries = [
        ("loop", report.run.loop_mode.clone()),
        ("seed", report.run.seed.to_string()),
    ];
    let entries = entries.map(|(name, value)| format!("<property name=\"{name}\" value=\"{}\"/>", escape(&value)));
    let properties = format!("  <properties>{}</properties>\n", entries.concat());
    format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{head}{properties}{cases}</testsuite>\n")
}
