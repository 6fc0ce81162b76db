//! `sim compare`: compares two runs side by side.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use simulator::report::compare::{compare, CompareError, RunComparison, RunComparisonRow, SettingDifference};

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
    match output {
        OutputMode::Json => output::json(&json!(compared)),
        OutputMode::Table => print(&compared),
    }
    Ok(Exit::Success as u8)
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
        match found.is_empty() {
            true => output::line(&format!("{title}: the same")),
            false => output::table(&[title, "A", "B"], found.iter().map(difference).collect()),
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
