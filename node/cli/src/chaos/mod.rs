//! `holdfast chaos`: failure drills from the first plan to the verdict.
//!
//! Parses, calls the crate of the same name, prints. What a fault does and how it is undone, what a
//! drill says and what had to hold is there.

mod environment;
mod fault_agent;
mod heal;
mod inject;
mod list;
mod network;
mod plan;
mod run;
mod status;
mod verdict;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::failure::CliError;
use super::output::OutputMode;
use super::value_parsers;

#[derive(Subcommand, Debug)]
pub enum ChaosCommand {
    /// Run a drill and print its verdict
    #[command(
        after_help = "Examples:\n  holdfast chaos run leader-churn                  a cluster of its own, gone afterwards\n  holdfast chaos run my.toml --dry-run             the plan and the predicted impact\n  holdfast chaos run flapping-link --dir /tmp/hf   a local cluster that runs\n  holdfast chaos run bridge --url http://10.0.0.1:8080 --token \"$TOKEN\""
    )]
    Run(run::ChaosRunArgs),
    /// List faults and drills
    #[command(
        after_help = "Examples:\n  holdfast chaos list\n  holdfast chaos list faults --output json\n  holdfast chaos list disk.eio"
    )]
    List(list::ChaosListArgs),
    /// Validate a drill
    #[command(after_help = "Example:\n  holdfast chaos check my.toml")]
    Check(plan::ChaosCheckArgs),
    /// Write a drill to start from
    #[command(
        after_help = "Examples:\n  holdfast chaos init my.toml\n  holdfast chaos init my.toml --drill kitchen-sink"
    )]
    Init(plan::ChaosInitArgs),
    /// Inject one fault by hand, for a while
    #[command(
        after_help = "Examples:\n  holdfast chaos inject process.pause --on node:2 --for 10s --dir /tmp/hf\n  holdfast chaos inject link.latency --on busiest --with ms=200 --url http://10.0.0.1:8080"
    )]
    Inject(inject::InjectArgs),
    /// Show active faults and faults that were not healed
    #[command(after_help = "Example:\n  holdfast chaos status")]
    Status,
    /// Heal all faults that drills have left behind
    #[command(after_help = "Examples:\n  holdfast chaos heal\n  holdfast chaos heal --dir /tmp/hf")]
    Heal(heal::HealArgs),
    /// Write the report of a drill again and print its verdict
    #[command(after_help = "Example:\n  holdfast chaos report chaos-leader-churn-1")]
    Report(verdict::ChaosReportArgs),
    /// Inject and heal the faults of a drill, which starts this by itself
    #[command(
        hide = true,
        after_help = "Example:\n  (started by `holdfast chaos run` and `inject`)"
    )]
    Warden(fault_agent::FaultAgentArgs),
}

/// Returns the exit code where the command judges by itself.
///
/// # Errors
/// 65 for a drill that makes no sense, 69 when nothing answers, 74 for the disk, 75 when the bench
/// broke.
pub fn run(command: ChaosCommand, output: OutputMode) -> Result<u8, CliError> {
    if !matches!(
        command,
        ChaosCommand::Status | ChaosCommand::Heal(_) | ChaosCommand::Warden(_)
    ) {
        status::warn_about_leftovers();
    }
    match command {
        ChaosCommand::Run(args) => run::run(&args, output),
        ChaosCommand::List(args) => list::list(&args, output),
        ChaosCommand::Check(args) => plan::check(&args, output),
        ChaosCommand::Init(args) => plan::init(&args, output),
        ChaosCommand::Inject(args) => inject::inject(&args, output),
        ChaosCommand::Heal(args) => heal::heal(&args, output),
        ChaosCommand::Report(args) => verdict::report(&args, output),
        ChaosCommand::Status => status::status(output),
        ChaosCommand::Warden(args) => fault_agent::serve(&args),
    }
}

/// A cluster that runs.
#[derive(Args, Clone, Debug, Default)]
pub struct DrillTargetArgs {
    /// Directory of a local cluster: its processes and files are within reach
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// HTTP API of any node of a cluster, http:// only: what its nodes allow is within reach, and no more
    #[arg(long, value_name = "URL", conflicts_with = "dir")]
    pub url: Option<String>,
    /// The operator's token, for --url
    #[arg(long, env = "HOLDFAST_TOKEN", hide_env_values = true, value_name = "TOKEN", value_parser = value_parsers::token)]
    pub token: Option<String>,
}
