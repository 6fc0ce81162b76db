//! Arguments and output of `holdfast backup drill`.

use std::path::PathBuf;

use clap::Args;
use node_base::rfc3339;
use node_local::backup::drill::{test_restore, RestoreDrillOutcome};
use node_local::backup::mib;
use serde_json::json;

use super::source::RestoreSourceArgs;
use crate::device::ClusterTarget;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct BackupDrillArgs {
    #[command(flatten)]
    source: RestoreSourceArgs,
    /// Use the latest restore point (the default without --to)
    #[arg(long = "latest", alias = "newest", conflicts_with = "to")]
    newest: bool,
    /// Root key file of the cluster [default: the file that its nodes use]
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    root_key_file: Option<PathBuf>,
    /// Directory for the temporary cluster; needs space for twice the data [default: next to the data directory of
    /// --config, or the system's temporary directory]
    #[arg(long, value_name = "DIR", value_parser = value_parsers::path())]
    scratch: Option<PathBuf>,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(args: BackupDrillArgs, output: OutputMode) -> Result<(), CliError> {
    let source = args.source.parse(&args.target, args.root_key_file.as_deref())?;
    let outcome = test_restore(&source, args.scratch.as_deref()).await?;
    let report = &outcome.report;
    print_report(&outcome, output);
    if report.passed {
        Ok(())
    } else {
        Err(CliError::new(Exit::Violation, "the restore drill failed").because(report.problems.join("; ")))
    }
}

fn print_report(outcome: &RestoreDrillOutcome, output: OutputMode) {
    let RestoreDrillOutcome {
        report,
        compared,
        backup: name,
        recorded,
    } = outcome;
    let replayed = compared.iter().filter(|compared| compared.replayed).count();
    let restore_point = report.moment.map(rfc3339::text);
    match output {
        OutputMode::Json => output::json(&json!({
            "at": rfc3339::text(report.at), "restored_to": restore_point, "passed": report.passed, "problems": report.problems,
            "seconds_to_answer": report.seconds_to_answer, "rows_bytes": report.bytes, "receipts": report.receipts,
            "digests": compared, "name": name, "recorded": recorded,
        })),
        OutputMode::Table if report.passed => output::line(&format!(
            "passed: {} of rows of backup {name} as of {}, first response after {:.0} s\n\
             \x20 {} shards match their recorded digest, {replayed} of them after log replay\n\
             \x20 {} receipts were found",
            mib(report.bytes),
            restore_point.unwrap_or_default(),
            report.seconds_to_answer,
            compared.len(),
            report.receipts,
        )),
        OutputMode::Table => {}
    }
}
