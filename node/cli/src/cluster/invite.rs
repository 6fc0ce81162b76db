//! Arguments and output of `cluster invite`.

use clap::Args;
use node_local::directory::{is_production, ClusterDirectory, NodeEntry};
use node_local::invite::invite;
use node_local::invite_production::{self, InvitedHost};
use serde_json::json;

use super::DirArg;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct InviteArgs {
    /// Host name or IP address of the new machine, for a directory created by `cluster init --production`
    #[arg(long = "node", value_name = "HOST")]
    host: Option<String>,
    /// API token for a production cluster [default: the operator token in DIR]
    #[arg(long, value_name = "TOKEN", requires = "host", value_parser = value_parsers::token)]
    token: Option<String>,
    #[command(flatten)]
    dir: DirArg,
}

pub async fn run(args: &InviteArgs, output: OutputMode) -> Result<(), CliError> {
    let dir = &args.dir.dir;
    match (is_production(dir), &args.host) {
        (true, Some(host)) => {
            let invited = invite_production::invite(dir, host, args.token.as_deref()).await?;
            print_host(&invited, host, output);
            Ok(())
        }
        (true, None) => Err(CliError::new(Exit::Usage, "no host was given for the new machine")
            .because(format!("{} contains the files of a production cluster", dir.display()))
            .advise("add --node HOST (docs/operate/scaling.md)")),
        (false, Some(_)) => Err(CliError::new(Exit::Usage, "--node needs a production cluster")
            .because(format!("`cluster init --production` did not write {}", dir.display()))
            .advise("pass that directory with --dir, or omit --node")),
        (false, None) => {
            let directory = ClusterDirectory::open(dir)?;
            let (node, until) = invite(&directory).await?;
            print_result(&directory, &node, &until, output);
            Ok(())
        }
    }
}

fn print_result(directory: &ClusterDirectory, node: &NodeEntry, until: &str, output: OutputMode) {
    if output == OutputMode::Json {
        return output::json(&json!({
            "node": node.id, "dir": node.dir, "config": node.config, "http": node.http, "expires_at": until,
        }));
    }
    output::line(&format!(
        "node {} may join until {until}; its files are in {}\n\x20 start it    holdfast node --config {}\n\
         \x20 other host  see docs/operate/scaling.md for the network settings of both nodes\n\
         \x20 rebalance   holdfast cluster rebalance --dir {}",
        node.id,
        node.dir.display(),
        crate::shell::quote(node.config.display()),
        crate::shell::quote(directory.path.display())
    ));
    if !directory.archive_toml().is_empty() {
        output::line("  archive     on another host, archive.url must name the same bucket or shared directory");
    }
}

fn print_host(InvitedHost { id, node_dir, until }: &InvitedHost, host: &str, output: OutputMode) {
    match output {
        OutputMode::Json => output::json(&json!({
            "node": id, "host": host, "dir": node_dir, "config": node_dir.join("node.toml"), "expires_at": until,
        })),
        OutputMode::Table => output::advice(&format!(
            "node {id} may join until {until}\n\
             \x20 copy        {} to {host}, and start the node there (docs/operate/production.md)\n\
             \x20 then        holdfast cluster rebalance",
            node_dir.display()
        )),
    }
}
