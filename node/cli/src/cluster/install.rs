//! Arguments and output of `cluster install`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use node_local::install::{install, InstallPlan};
use serde_json::json;

use crate::device::ClusterTarget;
use crate::failure::CliError;
use crate::output::{self, OutputMode};
use crate::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct ClusterInstallArgs {
    /// Install only this host; may be repeated [default: every host in DIR]
    #[arg(long = "node", value_name = "HOST")]
    hosts: Vec<String>,
    /// Debian package to install on new hosts [default: Holdfast is already installed]
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    package: Option<PathBuf>,
    /// User on the hosts: root, or one with sudo without a password [default: from your SSH configuration]
    #[arg(long, value_name = "USER")]
    ssh_user: Option<String>,
    /// Do not start the nodes, for example before a restore
    #[arg(long)]
    no_start: bool,
    /// Time for the nodes to become ready
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = actors::wire::duration::parse)]
    wait: Duration,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(args: &ClusterInstallArgs, output: OutputMode) -> Result<(), CliError> {
    let plan = InstallPlan {
        target: &args.target,
        hosts: &args.hosts,
        package: args.package.as_deref(),
        ssh_user: args.ssh_user.as_deref(),
        start: !args.no_start,
        wait: args.wait,
    };
    let hosts = install(&plan).await?;
    if output == OutputMode::Json {
        let nodes = hosts
            .iter()
            .map(|it| json!({ "host": it.host, "dir": it.dir, "copied": it.copied }));
        output::json(&json!({ "nodes": nodes.collect::<Vec<_>>(), "started": plan.start }));
        return Ok(());
    }
    for host in hosts {
        let files = if host.copied {
            "installed"
        } else {
            "already installed, files and version unchanged"
        };
        let state = if plan.start { "; the node is ready" } else { "" };
        output::line(&format!("{}: {files}{state}", host.host));
    }
    Ok(())
}
