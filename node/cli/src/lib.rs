//! The `holdfast` command line: command definitions, dispatch and exit codes.
//!
//! This crate parses arguments, calls the HTTP API and prints results. The node itself is implemented by the binary
//! crate.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // the CLI uses the real clock

mod agent;
mod alarm;
mod aliases;
mod archive;
mod archive_columns;
mod artifact;
mod audit;
mod backup;
mod ca;
mod cert;
mod chaos;
mod chart;
mod check;
pub mod cluster;
mod compliance;
mod configuration;
mod confirmation;
pub mod console;
mod cost;
mod dashboard;
mod dead_letters;
mod decoder;
mod default_target;
mod delivery;
pub mod demo;
mod destination;
pub mod dev_profile;
mod device;
mod edge;
mod enrollment;
mod erase;
mod feed;
mod group;
mod help_topics;
mod job;
mod launcher;
mod log;
mod login;
mod manual;
mod messages;
mod model;
mod near_names;
mod nodes;
pub mod output;
mod pages;
#[cfg(feature = "planted")]
pub mod planted;
mod policy;
mod probe;
mod profile;
mod remote_cluster;
mod retention;
mod root_key;
mod route;
mod rule;
mod sample;
mod saved_login;
mod secret_input;
mod settings;
mod sim;
mod slo;
mod sql;
mod stamp;
mod start;
mod suggested_commands;
mod support;
mod table;
mod tenant;
#[cfg(test)]
mod tests;
mod token;
mod usage;
mod value_parsers;

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::OnceLock;

use clap::{error::ErrorKind, ArgMatches, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use node_bench::BenchOutput;
use node_formats::csv::output as csv;

use failure::{CliError, Exit};
use output::{Format, OutputMode};

pub use node_command::{failure, shell};
pub use start::{DevArgs, NodeArgs, NodeEntryPoints};

const EXAMPLES: &str = "Examples:\n  holdfast demo                                   three nodes, a kill -9, a \
     verdict\n  holdfast dev                                    a single development node\n  holdfast cluster up \
     --nodes 3 --dir /tmp/hf     three nodes, as real processes\n  holdfast status --dir /tmp/hf                   \
     node status and health issues\n  holdfast node --config node.toml                one production node\n\n\
     Exit codes: 0 success, 1 a verdict found a violation, 64 usage, 65 bad input, 69 unavailable,\n\
     70 internal error, 74 disk, 75 harness failure.";

#[cfg(not(feature = "planted"))]
const VERSION: &str = env!("CARGO_PKG_VERSION");
#[cfg(feature = "planted")]
const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " with planted bugs: for drills only, never for real data"
);

#[derive(Parser, Debug)]
#[command(name = "holdfast", version = VERSION, about = "A self-hosted IoT platform for telemetry, device twins, \
     commands, firmware updates and alarms", after_help = EXAMPLES, subcommand_required = true,
     arg_required_else_help = false)]
struct Cli {
    /// Output format
    #[arg(long, value_enum, global = true, default_value = "table")]
    output: Format,
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Subcommand, Debug)]
enum CliCommand {
    /// Run a demo: three local nodes, a simulated fleet, a kill -9, and a data loss check
    Demo(demo::DemoArgs),
    /// Measure speed, memory, failover and restart on this machine
    Bench(node_bench::BenchArgs),
    /// Run a single node for development
    Dev(DevArgs),
    /// Run one node of a cluster
    Node(NodeArgs),
    /// Show the health of the cluster; the same as `cluster status`
    #[command(
        after_help = "Examples:\n  holdfast status --dir /tmp/hf\n  holdfast status --url http://127.0.0.1:8080 \
             --token \"$TOKEN\" --output json"
    )]
    Status(cluster::StatusArgs),
    /// Run and operate a cluster
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast cluster up --nodes 3 --dir /tmp/hf --detach\n  holdfast status --dir /tmp/hf"
    )]
    Cluster(cluster::ClusterCommand),
    /// Print a sign-in link for the web console, which every node serves
    Console(console::ConsoleArgs),
    /// Register, show and change devices
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast device create lamp-1 --dir /tmp/hf\n  holdfast device twin lamp-1 --dir /tmp/hf"
    )]
    Device(device::DeviceCommand),
    /// Run jobs that change, call or update many devices, and track each device's result
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast job run --where \"tags.site = 'north'\" --desired '{\"interval\": 30}' \
             --watch\n  holdfast job list"
    )]
    Job(job::JobCommand),
    /// Maintain settings on all devices that match an expression
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast configuration put north.toml\n  holdfast configuration explain pump-1"
    )]
    Configuration(configuration::ConfigurationCommand),
    /// Read the ordered feeds of device telemetry and changes
    #[command(subcommand, after_help = "Example:\n  holdfast feed tail --dir /tmp/hf")]
    Feed(feed::FeedCommand),
    /// Show consumer group lag and reset offsets
    #[command(subcommand, after_help = "Example:\n  holdfast group list --dir /tmp/hf")]
    Group(group::GroupCommand),
    /// Forward feed records to webhooks, Kafka and MQTT brokers
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast route put hot.toml\n  holdfast route list --dir /tmp/hf"
    )]
    Route(route::RouteCommand),
    /// Query telemetry, rollups, devices, alarms and jobs with SQL
    Sql(sql::SqlArgs),
    /// Show and maintain the Parquet archive of telemetry
    #[command(subcommand, after_help = "Example:\n  holdfast archive status --dir /tmp/hf")]
    Archive(archive::ArchiveCommand),
    /// Show and change the settings of the cluster and its tenants
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast settings set retention.telemetry_age 30d"
    )]
    Settings(settings::SettingsCommand),
    /// Set how long archived telemetry and its rollups are kept
    #[command(subcommand, after_help = "Example:\n  holdfast retention put vibration.toml")]
    Retention(retention::RetentionCommand),
    /// Erase a device's data from every storage tier, and verify it
    #[command(subcommand, after_help = "Example:\n  holdfast erase create --device car-7 --wait")]
    Erase(erase::EraseCommand),
    /// Manage rules that monitor devices, raise alarms and run actions
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast rule test hot-pump.toml --from -7d\n  holdfast rule put hot-pump.toml"
    )]
    Rule(rule::RuleCommand),
    /// Manage lookup tables for rules
    #[command(subcommand, after_help = "Example:\n  holdfast table put limits limits.csv")]
    Table(table::TableCommand),
    /// Manage device models (DTDL): units, types, properties and commands
    #[command(subcommand, after_help = "Example:\n  holdfast model put models/")]
    Model(model::ModelCommand),
    /// Manage decoders for CBOR, SenML, Protobuf, text and line protocol
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast decoder put sensors --where \"stream = 'cbor'\" --format cbor"
    )]
    Decoder(decoder::DecoderCommand),
    /// Manage profiles, which map the topics of existing devices
    #[command(subcommand, after_help = "Example:\n  holdfast profile list")]
    Profile(profile::ProfileCommand),
    /// Show the metered usage of all tenants or of one, and find chatty devices
    #[command(after_help = "Example:\n  holdfast usage --from -30d --by tenant --output csv")]
    Usage(usage::UsageArgs),
    /// Forecast capacity and cost, compared with Azure IoT Hub and AWS IoT Core
    #[command(
        after_help = "Example:\n  holdfast cost --from -7d --devices 1000000 --growth 5% --months 24 --bench bench.json"
    )]
    Cost(Box<cost::CostArgs>),
    /// Manage service level objectives
    #[command(subcommand, after_help = "Example:\n  holdfast slo put ingest.toml")]
    Slo(slo::SloCommand),
    /// Aggregate telemetry by device, group and time, as the console's charts do
    Chart(chart::ChartArgs),
    /// Manage the console's saved dashboards
    #[command(subcommand, after_help = "Example:\n  holdfast dashboard list")]
    Dashboard(dashboard::DashboardCommand),
    /// List, acknowledge, snooze and clear alarms
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast alarm list\n  holdfast alarm ack hot-pump:pump-7 --note \"on my way\""
    )]
    Alarm(alarm::AlarmCommand),
    /// Manage pending and dead-lettered alarm notifications
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast delivery list --state dead\n  holdfast delivery replay 3:pump-7"
    )]
    Delivery(delivery::DeliveryCommand),
    /// List and test the webhooks, mail servers and brokers that rules and routes use
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast destination list\n  holdfast destination test pager"
    )]
    Destination(destination::DestinationCommand),
    /// Manage enrollments for device self-registration
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast enrollment create meters --dir /tmp/hf"
    )]
    Enrollment(enrollment::EnrollmentCommand),
    /// Create and manage tenants, whose devices are isolated from each other
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast tenant create acme --host acme.example.com --dir /tmp/hf\n  holdfast \
             tenant list --dir /tmp/hf"
    )]
    Tenant(tenant::TenantCommand),
    /// Link clusters in different regions, so that tenants can be replicated between them
    #[command(subcommand, after_help = "Example:\n  holdfast stamp status --dir /tmp/hf")]
    Stamp(stamp::StampCommand),
    /// Run nodes on site that keep working without their uplink
    #[command(subcommand, after_help = "Example:\n  holdfast edge list --dir /tmp/hf")]
    Edge(edge::EdgeCliCommand),
    /// Create, list and revoke API tokens
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast token create --name dashboard --role viewer --dir /tmp/hf\n  holdfast \
             token list --dir /tmp/hf"
    )]
    Token(token::ApiTokenCommand),
    /// Manage shared access policies for Azure IoT Hub applications
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast policy create iothubowner --dir /tmp/hf\n  holdfast policy list --dir /tmp/hf"
    )]
    Policy(policy::PolicyCommand),
    /// Store and distribute firmware images
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast artifact create pump-2.4.1.bin --dir /tmp/hf\n  holdfast artifact list \
             --dir /tmp/hf"
    )]
    Artifact(artifact::ArtifactCommand),
    /// Read and verify the audit log
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast audit list --dir /tmp/hf\n  holdfast audit verify --dir /tmp/hf"
    )]
    Audit(audit::AuditCommand),
    /// Create, list, verify and restore backups
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast backup create --dir /tmp/hf\n  holdfast backup verify --config \
             /etc/holdfast/node.toml"
    )]
    Backup(backup::BackupCommand),
    /// Simulate device fleets and verify what the cluster stored
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast sim init fleet.toml\n  holdfast sim run fleet.toml --dir /tmp/hf"
    )]
    Sim(sim::SimCommand),
    /// Run failure drills: inject faults, heal them, check invariants
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast chaos run leader-churn\n  holdfast chaos list"
    )]
    Chaos(chaos::ChaosCommand),
    /// Generate load and inject faults on other hosts
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast agent init --dir agents --name host-1 --name load-1"
    )]
    Agent(agent::HostAgentCommand),
    /// Work with configuration files
    #[command(subcommand, after_help = "Example:\n  holdfast config check /etc/holdfast/node.toml")]
    Config(check::ConfigCommand),
    /// Run a small CA, issue and show certificates
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast cert init --dir ca --cluster plant-7\n  holdfast cert issue --dir ca \
             --node 1 --name node1.example.com"
    )]
    Cert(cert::CertCommand),
    /// Manage the CA that issues and renews device certificates over EST
    #[command(subcommand, after_help = "Example:\n  holdfast ca create --tenant acme")]
    Ca(ca::DeviceCaCommand),
    /// Keep the root key encrypted by a KMS
    #[command(subcommand, after_help = "Example:\n  holdfast root-key status --config node.toml")]
    RootKey(root_key::RootKeyCommand),
    /// Collect evidence of security controls for an auditor
    #[command(subcommand, after_help = "Example:\n  holdfast compliance report --out evidence")]
    Compliance(compliance::ComplianceCommand),
    /// Sign in with single sign-on
    Login(login::LoginArgs),
    /// Revoke the token that `login` saved
    #[command(after_help = "Example:\n  holdfast logout --url https://holdfast.example.com:8443")]
    Logout(device::ClusterTarget),
    /// Read the logs of running nodes and change their log level
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast log level --dir /tmp/hf --filter debug --for 10m"
    )]
    Log(log::LogCommand),
    /// Write a support archive: status, logs, metrics, no secrets
    SupportBundle(support::SupportArgs),
    /// Check whether a node is live or ready, for health checks
    Probe(probe::ProbeArgs),
    /// Print completions for a shell
    Completions(pages::CompletionsArgs),
    /// Write man pages, one per command
    Man(pages::ManArgs),
    /// Print the version; the same as --version
    #[command(after_help = "Example:\n  holdfast version")]
    Version,
}

/// Runs the CLI and returns its exit code (see [`Exit`]).
pub fn run(arguments: impl IntoIterator<Item = OsString>, program: NodeEntryPoints) -> ExitCode {
    node_command::progress::install(output::PROGRESS);
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let cli = match parse(&arguments) {
        Ok(cli) => cli,
        Err(mut error) => {
            let replaced = near_names::unknown_command(&command(), &arguments, &mut error);
            return replaced.map_or_else(|| usage(error), |failure| fail(&failure));
        }
    };
    match dispatch(cli, program) {
        Ok(exit_code) => ExitCode::from(exit_code),
        Err(failure) => fail(&default_target::mention_dev_nodes(failure)),
    }
}

fn fail(failure: &CliError) -> ExitCode {
    output::warn(&failure.to_string());
    code(failure.exit)
}

fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let mut matches = command().try_get_matches_from(arguments)?;
    let (name, leaf) = leaf_command(&matches);
    let dev_node = default_target::dev_node_for(&name, leaf);
    suggested_commands::remember(name, leaf);
    if let Some(dir) = dev_node {
        default_target::select_in_environment(&dir);
        matches = command().try_get_matches_from(arguments)?;
    }
    Cli::from_arg_matches(&matches)
}

/// The name of the selected command, such as `device list`, and its arguments.
fn leaf_command(mut matches: &ArgMatches) -> (String, &ArgMatches) {
    let mut names = Vec::new();
    while let Some((name, arguments)) = matches.subcommand() {
        names.push(name);
        matches = arguments;
    }
    (names.join(" "), matches)
}

/// Builds the full command tree, including the long help texts.
fn command() -> clap::Command {
    static LINES: OnceLock<String> = OnceLock::new();
    let lines = LINES.get_or_init(|| {
        // Scripts parse the first line, so it must not change.
        let mut lines = vec![VERSION.to_owned()];
        lines.extend(node_base::version::commit().map(|commit| format!("commit {commit}")));
        lines.extend(node_base::version::build_warning().map(str::to_owned));
        lines.join("\n")
    });
    let command = Cli::command().version(lines.as_str());
    help_topics::apply(aliases::add_verb_aliases(manual::complete(command)))
}

/// Runs a command. Returns the exit code of commands that determine their own, otherwise success.
fn dispatch(cli: Cli, program: NodeEntryPoints) -> Result<u8, CliError> {
    let format = cli.output;
    let output = match &cli.command {
        // These commands decide per subcommand whether CSV output is supported.
        CliCommand::Job(_)
        | CliCommand::Device(_)
        | CliCommand::Usage(_)
        | CliCommand::Sql(_)
        | CliCommand::Chart(_) => OutputMode::default(),
        _ => format.plain()?,
    };
    match cli.command {
        CliCommand::Demo(args) => return block_on(async { Ok(demo::run(args).await) }),
        CliCommand::Bench(args) => {
            let output = match output {
                OutputMode::Table => BenchOutput::Table,
                OutputMode::Json => BenchOutput::Json,
            };
            return block_on(async { Ok(node_bench::run(args, output, &launcher::CurrentBinaryLauncher).await) });
        }
        CliCommand::Sim(command) => return sim::run(command, output),
        CliCommand::Chaos(command) => return chaos::run(command, output),
        CliCommand::Agent(command) => agent::run(command, output),
        CliCommand::Dev(args) => (program.dev)(&args, output),
        CliCommand::Node(args) => (program.node)(&args),
        CliCommand::Status(args) => block_on(cluster::run(cluster::ClusterCommand::Status(args), output)),
        CliCommand::Cluster(command) => block_on(cluster::run(command, output)),
        CliCommand::Console(args) => block_on(console::run(args, output)),
        CliCommand::Device(command) => block_on(device::run(command, format)),
        CliCommand::Job(command) => return block_on(job::run(command, format)),
        CliCommand::Configuration(command) => block_on(configuration::run(command, output)),
        CliCommand::Feed(command) => block_on(feed::run(command, output)),
        CliCommand::Group(command) => block_on(group::run(command, output)),
        CliCommand::Route(command) => block_on(route::run(command, output)),
        CliCommand::Sql(args) => block_on(sql::run(args, format)),
        CliCommand::Archive(command) => block_on(archive::run(command, output)),
        CliCommand::Settings(command) => block_on(settings::run(command, output)),
        CliCommand::Retention(command) => block_on(retention::run(command, output)),
        CliCommand::Erase(command) => block_on(erase::run(command, output)),
        CliCommand::Rule(command) => block_on(rule::run(command, output)),
        CliCommand::Model(command) => block_on(model::run(command, output)),
        CliCommand::Usage(args) => block_on(usage::run(args, format)),
        CliCommand::Cost(args) => block_on(cost::run(*args, output)),
        CliCommand::Chart(args) => block_on(chart::run(args, format)),
        CliCommand::Dashboard(command) => block_on(dashboard::run(command, output)),
        CliCommand::Slo(command) => block_on(slo::run(command, output)),
        CliCommand::Decoder(command) => block_on(decoder::run(command, output)),
        CliCommand::Profile(command) => block_on(profile::run(command, output)),
        CliCommand::Table(command) => block_on(table::run(command, output)),
        CliCommand::Alarm(command) => block_on(alarm::run(command, output)),
        CliCommand::Delivery(command) => block_on(delivery::run(command, output)),
        CliCommand::Destination(command) => block_on(destination::run(command, output)),
        CliCommand::Enrollment(command) => block_on(enrollment::run(command, output)),
        CliCommand::Artifact(command) => block_on(artifact::run(command, output)),
        CliCommand::Ca(command) => block_on(ca::run(command, output)),
        CliCommand::RootKey(command) => block_on(root_key::run(command, output)),
        CliCommand::Compliance(command) => block_on(compliance::run(command, output)),
        CliCommand::Login(args) => block_on(login::login(args, output)),
        CliCommand::Logout(target) => block_on(login::logout(target, output)),
        CliCommand::Audit(command) => block_on(audit::run(command, output)),
        CliCommand::Backup(command) => block_on(backup::run(command, output)),
        CliCommand::Tenant(command) => block_on(tenant::run(command, output)),
        CliCommand::Stamp(command) => block_on(stamp::run(command, output)),
        CliCommand::Edge(command) => block_on(edge::run(command, output)),
        CliCommand::Token(command) => block_on(token::run(command, output)),
        CliCommand::Policy(command) => block_on(policy::run(command, output)),
        CliCommand::Config(command) => check::run(command, output),
        CliCommand::Cert(command) => cert::run(command, output),
        CliCommand::Log(command) => block_on(log::run(command, output)),
        CliCommand::SupportBundle(args) => block_on(support::run(args, output)),
        CliCommand::Probe(args) => block_on(probe::run(args, output)),
        CliCommand::Completions(args) => {
            pages::completions(&args, command());
            Ok(())
        }
        CliCommand::Man(args) => pages::man(&args, command(), output),
        CliCommand::Version => {
            let version = serde_json::json!({ "version": VERSION, "commit": node_base::version::commit() });
            output.print(&version, || output::text(&command().render_version()));
            Ok(())
        }
    }?;
    Ok(Exit::Success as u8)
}

/// Runs an async command to completion on the current thread.
fn block_on<T>(command: impl std::future::Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| CliError::new(Exit::Internal, "failed to start the async runtime").because(error))?;
    // Without the box, the runtime would be compiled again for every command.
    runtime.block_on(futures::FutureExt::boxed_local(command))
}

/// Prints a clap message. `--help` and `--version` exit with success, everything else with a usage error.
fn usage(mut error: clap::Error) -> ExitCode {
    value_parsers::shorten(&mut error);
    let _ = error.print();
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => code(Exit::Success),
        _ => code(Exit::Usage),
    }
}

fn code(exit: Exit) -> ExitCode {
    ExitCode::from(exit as u8)
}
