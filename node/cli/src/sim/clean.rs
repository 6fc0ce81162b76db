//! `sim clean`: deletes the devices that a run created.

use std::path::PathBuf;

use clap::Args;
use node_formats::numbers::grouped;
use serde_json::json;
use simulator::run::clean::{clean, CleanError};

use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct CleanArgs {
    /// Directory of the run
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Only print how many devices would be deleted
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    token: super::target::SimTokenArgs,
}

pub fn run(args: &CleanArgs, output: OutputMode) -> Result<u8, CliError> {
    args.token.apply_to_run(&args.dir)?;
    let cleaned = clean(&args.dir, args.dry_run).map_err(|error| {
        let exit = match &error {
            CleanError::Consumers(_) => Exit::Unavailable,
            CleanError::Disk(_) => Exit::Disk,
            CleanError::Scenario(_) | CleanError::Broker | CleanError::NotFinished => Exit::BadInput,
            CleanError::Endpoints(_) | CleanError::Cluster(_) | CleanError::TestDevices(_) => Exit::Unavailable,
        };
        CliError::new(
            exit,
            format!("failed to delete all devices of the run in {}", args.dir.display()),
        )
        .because(&error)
    })?;
    if output == OutputMode::Json {
        output::json(&json!(cleaned));
        return Ok(Exit::Success as u8);
    }
    let done = if args.dry_run { "would be deleted" } else { "deleted" };
    output::line(&format!("{} devices {done}", grouped(cleaned.deleted)));
    for (count, label) in [
        (cleaned.not_of_the_run, "kept: not created by the run"),
        (cleaned.in_use, "kept: currently connected"),
        (cleaned.missing, "were already deleted"),
    ] {
        if count > 0 {
            output::line(&format!("{} {label}", grouped(count)));
        }
    }
    Ok(Exit::Success as u8)
}
