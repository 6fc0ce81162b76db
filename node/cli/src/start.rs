//! Arguments of the commands that run a node. The binary supplies the implementations, so that this crate does not
//! depend on the server.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::failure::CliError;
use super::output::OutputMode;

/// Entry points for these commands. Each returns when the node has stopped.
#[derive(Clone, Copy)]
pub struct NodeEntryPoints {
    pub node: fn(&NodeArgs) -> Result<(), CliError>,
    pub dev: fn(&DevArgs, OutputMode) -> Result<(), CliError>,
}

#[derive(clap::Args, Debug)]
#[command(after_help = "Example:\n  holdfast node --config /etc/holdfast/node.toml\n\n\
         Every key is documented in deploy/config/node.toml and can be overridden by HOLDFAST_SECTION_KEY.\n\
         SIGTERM shuts down gracefully within node.stop_deadline; a second SIGTERM exits immediately.")]
pub struct NodeArgs {
    /// Node configuration file
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Exit immediately when standard input is closed; for the scratch node of a restore drill
    #[arg(long, hide = true)]
    pub exit_with_stdin: bool,
}

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Example:\n  holdfast dev\n  holdfast dev --data ./holdfast-dev --base-port 20000\n  holdfast dev --profile generic\n\n\
         Without --data, all data is deleted on exit."
)]
pub struct DevArgs {
    /// Keep the data in this directory
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Base port: MQTT on +0, HTTP on +1, peers on +2, WebSocket on +3; with TLS, MQTT on +4, HTTPS on +5, WebSocket on
    /// +6; Kafka on +7, AMQP on +8, and PostgreSQL on the free port that is printed [default: 18830]
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(1..=65_526))]
    pub base_port: Option<u16>,
    /// Override the MQTT listen address, such as 127.0.0.1:1883
    #[arg(long, value_name = "ADDRESS")]
    pub mqtt: Option<SocketAddr>,
    /// Override the HTTP listen address, such as 127.0.0.1:8080
    #[arg(long, value_name = "ADDRESS")]
    pub http: Option<SocketAddr>,
    /// Register every unknown MQTT client with this profile, whatever its client id and login, and print what it
    /// publishes; generic stores everything
    #[arg(long, value_name = "NAME", value_parser = crate::value_parsers::trimmed)]
    pub profile: Option<String>,
    /// Allow drills to inject faults (`holdfast chaos`)
    #[arg(long)]
    pub allow_drills: bool,
    /// Do not archive telemetry; applies to a new data directory
    #[arg(long)]
    pub no_archive: bool,
}
