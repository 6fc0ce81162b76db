//! `holdfast sim`: simulates a device fleet and verifies the results.
//!
//! This module parses arguments and prints output. Scenarios, execution and verification are in `simulator`.

mod capacity;
mod clean;
mod compare;
pub(super) mod devices;
mod drive;
mod plan;
pub(super) mod screen;
mod target;
mod verdict;

use std::path::PathBuf;

use clap::{Args, Subcommand};

pub(crate) use self::plan::load_error;
use super::failure::CliError;
use super::output::OutputMode;

#[derive(Subcommand, Debug)]
pub enum SimCommand {
    /// Run a scenario, audit the stored data, and write a report
    #[command(
        after_help = "Examples:\n  holdfast sim run --devices 1000 --rate 500 --duration 1m     500 messages/s in total\n  \
             holdfast sim init fleet.toml && holdfast sim run fleet.toml --dir /tmp/hf\n  \
             holdfast sim run fleet.toml --broker --mqtt 127.0.0.1:1883     any MQTT broker\n  holdfast sim run \
             fleet.toml --url https://node-1.example:8443 --ca ca.pem --token \"$TOKEN\""
    )]
    Run(Box<drive::SimRunArgs>),
    /// Find the highest load at which a scenario's thresholds hold, and the bottleneck
    #[command(
        after_help = "Examples:\n  holdfast sim capacity fleet.toml --dir /tmp/hf --step-duration 30s\n  \
             holdfast sim capacity --grow devices --devices 1000 --rate 100"
    )]
    Capacity(Box<capacity::SimCapacityArgs>),
    /// Validate a scenario and show what it would do
    #[command(after_help = "Example:\n  holdfast sim check fleet.toml --digest")]
    Check(Box<plan::SimCheckArgs>),
    /// Write a commented scenario template
    #[command(
        after_help = "Examples:\n  holdfast sim init fleet.toml\n  holdfast sim init rollout.toml --scenario firmware"
    )]
    Init(plan::SimInitArgs),
    /// List the built-in device profiles, or print one
    #[command(after_help = "Example:\n  holdfast sim profiles vehicle")]
    Profiles(plan::ProfilesArgs),
    /// Print the JSON schema of scenario files, for editors
    #[command(after_help = "Example:\n  holdfast sim schema > scenario.schema.json")]
    Schema,
    /// Regenerate the report of a run and print its verdict
    #[command(after_help = "Example:\n  holdfast sim report sim-a-mixed-fleet-1")]
    Report(verdict::SimReportArgs),
    /// Audit a run again: read the data back from the cluster and verify it
    #[command(after_help = "Example:\n  holdfast sim audit sim-a-mixed-fleet-1")]
    Audit(verdict::SimAuditArgs),
    /// Compare two runs: settings and results
    #[command(
        after_help = "Example:\n  holdfast sim compare sim-a-mixed-fleet-1 sim-a-mixed-fleet-2 --fail-on p99=+10%"
    )]
    Compare(compare::CompareArgs),
    /// Delete the devices that a run created, with their stored data
    #[command(after_help = "Example:\n  holdfast sim clean sim-a-mixed-fleet-1 --dry-run")]
    Clean(clean::CleanArgs),
    /// Print all recorded operations of a run as JSON Lines
    #[command(
        after_help = "Example:\n  holdfast sim history sim-a-mixed-fleet-1 | jq -r 'select(.outcome == \"unknown\") | \
             .device'"
    )]
    History(verdict::SimReportArgs),
    /// Run part of a fleet; started automatically by `sim run`
    #[command(
        hide = true,
        after_help = "Example:\n  (started by `holdfast sim run` with run.workers above 1)"
    )]
    Worker,
}

/// Returns the exit code, which reflects the verdict where there is one.
///
/// # Errors
/// 65 for an invalid scenario, 69 for an unreachable target, 74 for a disk error, 75 if the machine is too small.
pub fn run(command: SimCommand, output: OutputMode) -> Result<u8, CliError> {
    match command {
        SimCommand::Run(args) => drive::run(&args, output),
        SimCommand::Capacity(args) => capacity::run(&args, output),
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

/// Scenario overrides for `run` and `check`.
#[derive(Args, Clone, Debug)]
pub struct ScenarioOverrideArgs {
    /// Total number of devices, divided among the fleets proportionally (1..1000000) [default without a file: 100]
    #[arg(long, value_name = "N", value_parser = plan::device_count)]
    devices: Option<u32>,
    /// Messages per second of all devices together, not per device [default without a file: 1 per device]
    #[arg(long, value_name = "RATE", value_parser = plan::total_rate)]
    rate: Option<f64>,
    /// Duration of the load, such as 30s; the phases of a file are scaled to it [default without a file: 1m]
    #[arg(long, value_name = "DURATION", value_parser = plan::run_duration)]
    duration: Option<simulator::scenario::HumanDuration>,
    /// Profile of all devices, such as tasmota; see `holdfast sim profiles` [default without a file: constant]
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    /// MQTT QoS of all devices; with 2, messages carry no ids and a duplicate fails the audit [default without a file: 1]
    #[arg(long, value_name = "QOS", value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: Option<u8>,
    /// Directory of a local cluster or of `cluster init --production`; overrides the scenario's target
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Comma-separated HTTP or HTTPS addresses of nodes; the endpoints of all nodes override the scenario's target
    #[arg(long, value_name = "URL", conflicts_with_all = ["dir", "broker"])]
    url: Option<String>,
    #[command(flatten)]
    token: target::SimTokenArgs,
    /// MQTT endpoints, host:port or mqtts://host:port; overrides the scenario
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    mqtt: Vec<String>,
    /// MQTT over WebSocket endpoints, host:port or wss://host:port; overrides the scenario
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    ws: Vec<String>,
    /// HTTP endpoints, host:port or https://host:port; overrides the scenario
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    http: Vec<String>,
    /// Use TLS for the cluster selected by --dir or the scenario, and for every endpoint without a scheme
    #[arg(long)]
    tls: bool,
    /// PEM file with the trusted root certificates; implies --tls [default: the cluster's CA]
    #[arg(long = "ca-file", visible_alias = "ca", alias = "roots", value_name = "FILE")]
    roots: Option<PathBuf>,
    /// Tenant for fleets that specify none; overrides the scenario
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Send the scenario's telemetry to any MQTT broker: no operator calls, no audit, MQTT instead of HTTP
    #[arg(long)]
    broker: bool,
    /// Random seed of the plan; overrides the scenario
    #[arg(long)]
    seed: Option<u64>,
    /// Number of worker processes (1..64); overrides the scenario
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64))]
    workers: Option<u16>,
    /// Threads per process (1..64); overrides the scenario
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64))]
    threads: Option<u16>,
    /// Speed of scenario time relative to real time (1..100000); overrides the scenario
    #[arg(long = "time-compression", alias = "compression", value_name = "FACTOR")]
    compression: Option<f64>,
    /// Closed loop: devices wait for responses, which hides stalls; labelled in every output
    #[arg(long = "closed-loop", alias = "closed")]
    closed: bool,
    /// Serve the simulator's own /metrics at this ip:port during the run
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<String>,
    /// Skip the audit of stored data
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
            profile: self.profile.clone(),
            qos: self.qos,
            devices: self.devices,
            rate: self.rate,
            duration: self.duration,
            ..Default::default()
        }
    }
}
