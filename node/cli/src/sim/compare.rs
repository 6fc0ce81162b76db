//! `sim compare`: compares two runs side by side.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use simulator::report::compare::{
    compare, CompareError, RegressionLimit, RegressionVerdict, RunComparison, RunComparisonRow, SettingDifference,
};

use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct CompareArgs {
    /// Directory of the baseline run
    #[arg(value_name = "A")]
    a: PathBuf,
    /// Directory of the run to compare with it
    #[arg(value_name = "B")]
    b: PathBuf,
    /// Exit with 1 if B is worse than A by more than this, such as p99=+10%, p99=+20ms or throughput=-5%; repeatable
    #[arg(long, value_name = "METRIC=CHANGE", value_delimiter = ',')]
    fail_on: Vec<RegressionLimit>,
}

pub fn run(args: &CompareArgs, output: OutputMode) -> Result<u8, CliError> {
    let compared = compare(&args.a, &args.b).map_err(|error| match &error {
        CompareError::Run { .. } => CliError::new(Exit::Disk, "failed to read a run")
            .because(&error)
            .advise("both arguments must be run directories that contain a history"),
        CompareError::Incomparable(_) => CliError::new(Exit::BadInput, "the runs are not comparable")
            .because(&error)
            .advise("repeat one run with the settings of the other"),
    })?;
    let gate = (!args.fail_on.is_empty()).then(|| compared.gate(&args.fail_on));
    match output {
        OutputMode::Json => output::json(&json!(GatedComparison {
            compared: &compared,
            gate: gate.as_ref()
        })),
        OutputMode::Table => {
            print(&compared);
            gate.iter().for_each(print_gate);
        }
    }
    Ok(gate.map_or(Exit::Success as u8, |gate| gate.verdict.exit_code()))
}

#[derive(serde::Serialize)]
struct GatedComparison<'a> {
    #[serde(flatten)]
    compared: &'a RunComparison,
    #[serde(skip_serializing_if = "Option::is_none")]
    gate: Option<&'a RegressionVerdict>,
}

fn print_gate(gate: &RegressionVerdict) {
    let rows = gate.checks.iter().map(|check| {
        vec![
            check.name.clone(),
            check.limit.clone(),
            check.value.clone(),
            check.status_label().to_owned(),
        ]
    });
    output::table(&["limit", "allowed", "measured", ""], rows.collect());
    output::line(&format!("verdict: {}: {}", gate.verdict, gate.reasons.join("; ")));
}

fn print(compared: &RunComparison) {
    let [first, second] = &compared.verdicts;
    output::line(&format!("A {}: {first}", compared.a));
    output::line(&format!("B {}: {second}", compared.b));
    for (title, found) in [
        ("scenario", &compared.scenario),
        ("build", &compared.build),
        ("machine", &compared.machine),
    ] {
        if found.is_empty() {
            output::line(&format!("{title}: the same"))
        } else {
            output::table(&[title, "A", "B"], found.iter().map(difference).collect())
        }
    }
    output::table(
        &["metric", "A", "B", "change", ""],
        compared.rows.iter().map(row).collect(),
    );
    if !compared.errors.is_empty() {
        output::table(
            &["error", "A", "B", "change", ""],
            compared.errors.iter().map(row).collect(),
        );
    }
    for warning in &compared.warnings {
        output::line(&format!("note: {warning}"));
    }
}

fn difference(found: &SettingDifference) -> Vec<String> {
    vec![found.what.clone(), found.a.clone(), found.b.clone()]
}

fn row(row: &RunComparisonRow) -> Vec<String> {
    vec![
        row.figure.clone(),
        row.value(row.a),
        row.value(row.b),
        row.change(),
        row.word.text().to_owned(),
    ]
}
