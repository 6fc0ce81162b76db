//! `holdfast sim`: describe a fleet, drive it, and be told whether everything held.
//!
//! Parses, calls `simulator`, prints. What a scenario says, how it is driven and judged is there.

mod clean;
mod compare;
mod drive;
mod plan;
pub(super) mod screen;
mod verdict;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::failure::CliError;
use super::output::OutputMode;

#[derive(Subcommand, Debug)]
pub enum SimCommand {
    /// Drive a scenario, audit what is stored, and write a report
    #[command(
        after_help = "Examples:\n  holdfast sim init fleet.toml && holdfast sim run fleet.toml --dir /tmp/hf\n  holdfast sim run fleet.toml --broker --mqtt 127.0.0.1:1883     any MQTT broker\n  holdfast sim run fleet.toml --dir /tmp/hf --tls                   the same, over TLS"
    )]
    Run(Box<drive::SimRunArgs>),
    /// Validate a scenario and show what it would do
    #[command(after_help = "Example:\n  holdfast sim check fleet.toml --digest")]
    Check(Box<plan::SimCheckArgs>),
    /// Write a scenario to start from, with comments
    #[command(
        after_help = "Examples:\n  holdfast sim init fleet.toml\n  holdfast sim init rollout.toml --scenario firmware"
    )]
    Init(plan::SimInitArgs),
    /// List the profiles that ship, or show one to copy
    #[command(after_help = "Example:\n  holdfast sim profiles vehicle")]
    Profiles(plan::ProfilesArgs),
    /// Print the JSON schema of scenario files, for editors
    #[command(after_help = "Example:\n  holdfast sim schema > scenario.schema.json")]
    Schema,
    /// Write the report of a run again and print its verdict
    #[command(after_help = "Example:\n  holdfast sim report sim-a-mixed-fleet-1")]
    Report(verdict::SimReportArgs),
    /// Audit a run again: read the cluster back and judge the run
    #[command(after_help = "Example:\n  holdfast sim audit sim-a-mixed-fleet-1")]
    Audit(verdict::SimReportArgs),
    /// Compare two runs: settings and results
    #[command(after_help = "Example:\n  holdfast sim compare sim-a-mixed-fleet-1 sim-a-mixed-fleet-2")]
    Compare(compare::CompareArgs),
    /// Delete the devices that a run made, with what is stored of them
    #[command(after_help = "Example:\n  holdfast sim clean sim-a-mixed-fleet-1 --dry-run")]
    Clean(clean::CleanArgs),
    /// Print every recorded operation of a run as JSON, one a line
    #[command(
        after_help = "Example:\n  holdfast sim history sim-a-mixed-fleet-1 | jq -r 'select(.outcome == \"unknown\") | .device'"
    )]
    History(verdict::SimReportArgs),
    /// Drive a part of a fleet for `sim run`, which starts this by itself
    #[command(
        hide = true,
        after_help = "Example:\n  (started by `holdfast sim run` with run.workers above 1)"
    )]
    Worker,
}

/// Returns the exit code where the command judges by itself.
///
/// # Errors
/// 65 for a scenario that makes no sense, 69 when nothing answers, 74 for the disk, 75 for a
/// machine that is too small.
pub fn run(command: SimCommand, output: OutputMode) -> Result<u8, CliError> {
    match command {
        SimCommand::Run(args) => drive::run(&args, output),
        SimCommand::Check(args) => plan::check(&args, output),
        SimCommand::Init(args) => plan::init(&args, output),
        SimCommand::Profiles(args) => plan::profiles(&args, output),
        SimCommand::Schema => plan::schema(),
        SimCommand::Report(args) => verdict::report(&args, output),
        SimCommand::Audit(args) => verdict::audit(&args, output),
        SimCommand::Compare(args) => compare::run(&args, output),
        SimCommand::Clean(args) => clean::run(&args, output),
        SimCommand::History(args) => verdict::history(&args),
        SimCommand::Worker => drive::worker(),
    }
}

/// What `run` and `check` change in a scenario.
#[derive(Args, Clone, Debug)]
pub struct ScenarioOverrideArgs {
    /// The local cluster to drive (its cluster.json tells addresses and token); instead of the
    /// scenario's target
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// MQTT endpoints, host:port or mqtts://host:port; instead of the scenario's
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    mqtt: Vec<String>,
    /// Endpoints of MQTT over WebSocket, host:port or wss://host:port; instead of the scenario's
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    ws: Vec<String>,
    /// HTTP endpoints, host:port or https://host:port; instead of the scenario's
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    http: Vec<String>,
    /// Speak TLS: with the TLS listeners of the cluster that --dir or the scenario names, and with
    /// every endpoint that has no scheme
    #[arg(long)]
    tls: bool,
    /// PEM file of the roots that may vouch for servers; --tls as well. Default: those of the cluster
    #[arg(long = "ca-file", alias = "roots", value_name = "FILE")]
    roots: Option<PathBuf>,
    /// Tenant of the fleets that name none; instead of the scenario's
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Drive any MQTT broker with the telemetry of the scenario: no operator, no audit, MQTT
    /// instead of HTTP
    #[arg(long)]
    broker: bool,
    /// Seed of the plan; instead of the scenario's
    #[arg(long)]
    seed: Option<u64>,
    /// Processes that share the fleet (1..64); instead of the scenario's
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64))]
    workers: Option<u16>,
    /// Threads of each process (1..64); instead of the scenario's
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64))]
    threads: Option<u16>,
    /// How much faster scenario time passes than real time (1..100000); instead of the scenario's
    #[arg(long = "time-compression", alias = "compression", value_name = "FACTOR")]
    compression: Option<f64>,
    /// Closed loop: devices wait for answers, which hides stalls; labelled in every output
    #[arg(long = "closed-loop", alias = "closed")]
    closed: bool,
    /// Serve the simulator's own /metrics here while it runs, ip:port
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<String>,
    /// Do not read the cluster back
    #[arg(long)]
    no_audit: bool,
}

impl ScenarioOverrideArgs {
    fn overrides(&self) -> simulator::scenario::ScenarioOverrides {
        simulator::scenario::ScenarioOverrides {
            cluster: self.dir.clone(),
            mqtt: self.mqtt.clone(),
            ws: self.ws.clone(),
            http: self.http.clone(),
            tenant: self.tenant.clone(),
            broker: self.broker,
            tls: self.tls,
            roots: self.roots.clone(),
            seed: self.seed,
            workers: self.workers,
            threads: self.threads,
            compression: self.compression,
            closed: self.closed,
            metrics: self.metrics.clone(),
            no_audit: self.no_audit,
        }
    }
}
