//! The commands that run a node. Here is what they can be told; a node itself has parts that no other
//! command needs, so that the program brings them along.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::failure::CliError;
use super::output::OutputMode;

/// What the program does at these commands. Each returns when the node has ended.
#[derive(Clone, Copy)]
pub struct NodeEntryPoints {
    pub node: fn(&NodeArgs) -> Result<(), CliError>,
    pub dev: fn(&DevArgs, OutputMode) -> Result<(), CliError>,
}

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Example:\n  holdfast node --config /etc/holdfast/node.toml\n\nEvery key is explained in deploy/config/node.toml and overridden by HOLDFAST_SECTION_KEY.\nSIGTERM stops gracefully within node.stop_deadline; a second one ends at once."
)]
pub struct NodeArgs {
    /// The node's configuration file
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Exit at once when standard input is closed; for the scratch node of a restore drill
    #[arg(long, hide = true)]
    pub exit_with_stdin: bool,
}

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Example:\n  holdfast dev\n  holdfast dev --data ./holdfast-dev --base-port 20000\n\nWithout --data everything is gone when it ends."
)]
pub struct DevArgs {
    /// Keep the data in this directory
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// MQTT on base port +0, HTTP on +1, peers on +2, WebSocket on +3; over TLS MQTT on +4, HTTPS on
    /// +5, WebSocket on +6 [default: 18830]
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(1..=65_526))]
    pub base_port: Option<u16>,
    /// Address for devices instead, such as 127.0.0.1:1883
    #[arg(long, value_name = "ADDRESS")]
    pub mqtt: Option<SocketAddr>,
    /// Address for operators instead, such as 127.0.0.1:8080
    #[arg(long, value_name = "ADDRESS")]
    pub http: Option<SocketAddr>,
    /// Allow drills to inject faults (`holdfast chaos`)
    #[arg(long)]
    pub allow_drills: bool,
}
