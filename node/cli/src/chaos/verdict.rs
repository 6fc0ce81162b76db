//! `chaos report`, and the printing of verdicts. The verdict is always the last line.

use std::path::{Path, PathBuf};

use chaos::check::{InvariantResult, InvariantStatus};
use chaos::run::{DrillResult, DrillVerdict};
use clap::Args;
use node_formats::numbers::{grouped, millis};
use serde_json::json;
use simulator::run::directory::RunDir;

use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

/// Violations printed per invariant; the report contains more.
const VIOLATIONS_SHOWN_MAX: usize = 5;

#[derive(Args, Clone, Debug)]
pub struct ChaosReportArgs {
    /// Output directory of a drill, or a file in it
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

pub fn report(args: &ChaosReportArgs, output: OutputMode) -> Result<u8, CliError> {
    let dir = if args.dir.is_file() {
        args.dir.parent().unwrap_or(Path::new("."))
    } else {
        &args.dir
    };
    if let Some(soak) = chaos::soak::SoakResult::read(dir) {
        let written = soak.write_reports(dir, &[]);
        written.map_err(|error| CliError::disk("failed to write the report", &error))?;
        return Ok(super::soak::print(&soak, dir, output));
    }
    let result = chaos::report::regenerate(dir).map_err(|error| {
        CliError::new(Exit::Disk, format!("{} contains no verdict", dir.display()))
            .because(error)
            .advise("pass the output directory of `holdfast chaos run`")
    })?;
    print(&result, dir, output);
    Ok(result.verdict.exit_code())
}

/// Checks the invariants against a recorded history and any audit and observer data stored with it.
pub fn check_history(dir: &Path, output: OutputMode) -> Result<u8, CliError> {
    let evidence = chaos::report::evidence(dir).map_err(|error| {
        CliError::new(Exit::BadInput, format!("{} contains no history", dir.display()))
            .because(error)
            .advise("pass the output directory of `holdfast chaos run` or of `holdfast sim run`")
    })?;
    let mut results = chaos::check::check_all(&evidence, &[]);
    // Probes, alerts, aborts and thresholds cannot be evaluated again, so their recorded violations still apply.
    let recorded = RunDir(dir.to_owned()).read_json::<DrillResult>("result.json").ok();
    for violated in recorded
        .iter()
        .filter(|it| it.verdict == DrillVerdict::Violation)
        .flat_map(DrillResult::violated)
    {
        match results.iter_mut().find(|it| it.invariant == violated.invariant) {
            Some(result) if result.holds == InvariantStatus::NotJudged => result.clone_from(violated),
            Some(_) => {}
            None => results.push(violated.clone()),
        }
    }
    let is_broken = results.iter().any(|invariant| invariant.holds == InvariantStatus::No);
    match output {
        OutputMode::Json => output::json(&json!({ "rulings": results, "broken": is_broken })),
        OutputMode::Table => {
            table(&results);
            results.iter().for_each(|invariant| print_violations(invariant, dir));
        }
    }
    Ok(if is_broken { Exit::Violation } else { Exit::Success } as u8)
}

pub fn print(result: &DrillResult, dir: &Path, output: OutputMode) {
    if output == OutputMode::Json {
        output::json(&json!(result));
        return;
    }
    faults(result);
    table(&result.rulings);
    result.violated().for_each(|invariant| print_violations(invariant, dir));
    result
        .notes
        .iter()
        .for_each(|note| output::advice(&format!("note: {note}")));
    let impacts = &result.impacts;
    let score = impacts.score.map_or(String::new(), |score| {
        format!(", {:.0} % predicted correctly", score * 100.0)
    });
    if !result.spans_clusters() {
        output::line(&format!(
            "impact, predicted and measured: {} and {} shards without a leader, {} and {} devices reconnected{score}",
            impacts.predicted.shards_leaderless,
            impacts.measured.shards_leaderless,
            impacts.predicted.devices_reconnect,
            impacts.measured.devices_reconnect
        ));
    }
    let is_down = result.violated().any(|it| it.invariant == "serves_again");
    let unmeasured = if is_down { "never" } else { "not measured" };
    output::line(&format!(
        "{} acknowledged of {} sent; recovery time after healing: {}",
        grouped(result.acknowledged),
        grouped(result.sent),
        result
            .times
            .liveness_us
            .map_or(unmeasured.to_owned(), |us| millis(us as f64 / 1e3))
    ));
    output::advice(&format!(
        "seed {}, {}; rerun: {}",
        result.seed, result.version, result.rerun
    ));
    output::line(&format!("report: {}", dir.join("report.html").display()));
    output::advice(&format!("verdict: {}: {}", result.verdict, result.reasons.join("; ")));
}

fn table(results: &[InvariantResult]) {
    let rows = results.iter().map(|invariant| {
        let word = match invariant.holds {
            InvariantStatus::Yes => "holds",
            InvariantStatus::No => "BROKEN",
            InvariantStatus::NotJudged => "not checked",
        };
        vec![invariant.invariant.clone(), word.to_owned(), invariant.evidence.clone()]
    });
    output::wrapped_table(&["invariant", "", "evidence"], rows.collect());
}

fn print_violations(invariant: &InvariantResult, dir: &Path) {
    for violation in invariant.breaches.iter().take(VIOLATIONS_SHOWN_MAX) {
        let part =
            |name: &str, text: &Option<String>| text.as_ref().map_or(String::new(), |text| format!(", {name} {text}"));
        output::line(&format!(
            "BROKEN {}: {}{}{}; see {}",
            invariant.invariant,
            violation.what,
            part("receipt", &violation.receipt),
            part("active:", &violation.during),
            dir.join(&violation.file).display()
        ));
    }
}

fn faults(result: &DrillResult) {
    let rows = result.faults.iter().map(|fault| {
        let measured = fault.measured.clone().unwrap_or_default();
        let span = |us: Option<u64>| us.map_or("–".to_owned(), |us| millis(us as f64 / 1e3));
        let nodes: Vec<String> = fault.nodes.iter().map(u64::to_string).collect();
        vec![
            format!("{:.1} s", fault.from_us as f64 / 1e6),
            fault.id.clone(),
            nodes.join(", "),
            match fault.outcome.as_str() {
                "installed" => "installed".to_owned(),
                other => format!("{other}: {}", fault.why),
            },
            span(measured.detect_us),
            span(measured.elect_us),
            span(measured.recover_us),
        ]
    });
    output::wrapped_table(
        &["at", "fault", "nodes", "outcome", "detect", "elect", "recover"],
        rows.collect(),
    );
}
