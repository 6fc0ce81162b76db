//! `holdfast chaos`: plans and runs failure drills and reports their verdicts.
//!
//! This module parses arguments and prints results. Faults, their cleanup, the drill format and the invariants are
//! implemented in the `chaos` crate.

mod agents;
mod environment;
mod fault_agent;
mod heal;
mod inject;
mod kubernetes;
mod leftovers;
mod list;
mod plan;
mod run;
mod schedule;
mod soak;
mod status;
mod verdict;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::agent::AgentsArg;
use super::failure::CliError;
use super::output::OutputMode;
use super::value_parsers;

#[derive(Subcommand, Debug)]
pub enum ChaosCommand {
    /// Run a drill and print its verdict
    #[command(
        after_help = "Examples:\n  holdfast chaos run leader-churn                  on a temporary cluster\n  \
             holdfast chaos run my.toml --dry-run             the plan and the predicted impact\n  holdfast chaos run \
             flapping-link --dir /tmp/hf   on a running local cluster\n  holdfast chaos run bridge --url \
             https://node-1.example:8443 --ca ca.pem --token \"$TOKEN\""
    )]
    Run(run::ChaosRunArgs),
    /// Run drills on a schedule, unless the cluster is unhealthy
    #[command(
        after_help = "Examples:\n  holdfast chaos schedule bridge --cron \"0 10 * * MON-THU\" --dir /tmp/hf\n  \
             holdfast chaos schedule my.toml --once --dir /tmp/hf"
    )]
    Schedule(schedule::ChaosScheduleArgs),
    /// List faults and drills
    #[command(
        after_help = "Examples:\n  holdfast chaos list\n  holdfast chaos list faults --output json\n  holdfast chaos \
             list disk.eio"
    )]
    List(list::ChaosListArgs),
    /// Validate a drill
    #[command(after_help = "Example:\n  holdfast chaos check my.toml")]
    Check(plan::ChaosCheckArgs),
    /// Write a drill template
    #[command(
        after_help = "Examples:\n  holdfast chaos init my.toml\n  holdfast chaos init my.toml --drill kitchen-sink"
    )]
    Init(plan::ChaosInitArgs),
    /// Inject a single fault for a limited time
    #[command(
        after_help = "Examples:\n  holdfast chaos inject process.pause --on node:2 --for 10s --dir /tmp/hf\n  \
             holdfast chaos inject link.latency --on busiest --with ms=200 --url http://10.0.0.1:8080"
    )]
    Inject(inject::InjectArgs),
    /// Show active faults and faults that were not healed
    #[command(after_help = "Example:\n  holdfast chaos status")]
    Status(DrillTargetArgs),
    /// Heal all faults that drills have left behind
    #[command(after_help = "Examples:\n  holdfast chaos heal\n  holdfast chaos heal --dir /tmp/hf")]
    Heal(heal::HealArgs),
    /// Regenerate the report of a drill and print its verdict
    #[command(after_help = "Example:\n  holdfast chaos report chaos-leader-churn-1")]
    Report(verdict::ChaosReportArgs),
    /// Run the fault agent, which injects and heals a drill's faults (internal)
    #[command(
        hide = true,
        after_help = "Example:\n  (started by `holdfast chaos run` and `inject`)"
    )]
    Warden(fault_agent::FaultAgentArgs),
}

/// Runs a chaos subcommand and returns its exit code.
pub fn run(mut command: ChaosCommand, output: OutputMode) -> Result<u8, CliError> {
    if !matches!(
        command,
        ChaosCommand::Status(_) | ChaosCommand::Heal(_) | ChaosCommand::Warden(_)
    ) {
        status::warn_about_leftovers();
    }
    // `run` and `schedule` start a temporary cluster instead.
    match &mut command {
        ChaosCommand::Inject(args) => args.reach.default_to_dev_node()?,
        ChaosCommand::Heal(heal::HealArgs { reach: target, .. }) | ChaosCommand::Status(target) => {
            // Both still cover the journals of all clusters.
            if let Err(error) = target.default_to_dev_node() {
                super::output::warn(&format!("note: no cluster is checked; {}", error.advice));
            }
        }
        _ => {}
    }
    match command {
        ChaosCommand::Run(args) => run::run(&args, output),
        ChaosCommand::Schedule(args) => schedule::schedule(&args, output),
        ChaosCommand::List(args) => list::list(&args, output),
        ChaosCommand::Check(args) => plan::check(&args, output),
        ChaosCommand::Init(args) => plan::init(&args, output),
        ChaosCommand::Inject(args) => inject::inject(&args, output),
        ChaosCommand::Heal(args) => heal::heal(&args, output),
        ChaosCommand::Report(args) => verdict::report(&args, output),
        ChaosCommand::Status(target) => status::status(&target, output),
        ChaosCommand::Warden(args) => fault_agent::serve(&args),
    }
}

/// Selects a running cluster.
#[derive(Args, Clone, Debug, Default)]
pub struct DrillTargetArgs {
    /// Directory of a local cluster, which allows faults on its processes and files, or of `cluster init --production`
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Comma-separated HTTP or HTTPS addresses of nodes; allows only the faults that the nodes permit
    #[arg(long, value_name = "URL", conflicts_with = "dir")]
    pub url: Option<String>,
    #[command(flatten)]
    pub agents: AgentsArg,
    /// Operator token, for --url
    #[arg(long, env = "HOLDFAST_TOKEN", hide_env_values = true, value_name = "TOKEN", value_parser = value_parsers::token)]
    pub token: Option<String>,
    /// PEM file with the root certificates, for an https:// URL [default: $HOLDFAST_CA]
    #[arg(long, alias = "ca-file", value_name = "FILE", value_parser = value_parsers::path())]
    pub ca: Option<PathBuf>,
    /// StatefulSet that runs the cluster; allows faults on its pods, through kubectl and its current context
    #[arg(long, value_name = "NAMESPACE/STATEFULSET")]
    pub kubernetes: Option<chaos::kubernetes::StatefulSetName>,
    /// The running development node, if no option selects a cluster.
    #[arg(skip)]
    dev_node: Option<PathBuf>,
}

impl DrillTargetArgs {
    fn default_to_dev_node(&mut self) -> Result<(), CliError> {
        if self.dir.is_none() && self.url.is_none() && self.kubernetes.is_none() && self.agents.file.is_none() {
            self.dev_node = crate::default_target::find_dev_node()?;
            self.token.take_if(|_| self.dev_node.is_some());
        }
        Ok(())
    }

    /// The directory, if it is that of a cluster on this machine.
    fn local_dir(&self) -> Option<&std::path::Path> {
        self.dir
            .as_deref()
            .filter(|dir| !crate::remote_cluster::is_production_dir(dir))
    }
}
