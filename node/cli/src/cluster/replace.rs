//! Arguments and output of `cluster replace`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use node_local::access::ClusterAccess;
use node_local::install::{install, InstallPlan};
use node_local::replace;
use serde_json::json;

use super::rebalance::CONTINUES_HINT;
use crate::device::ClusterTarget;
use crate::failure::CliError;
use crate::output::{self, OutputMode};
use crate::value_parsers;

/// The new node is ready only when it has copied its replicas.
const READY_DEADLINE: Duration = Duration::from_secs(24 * 3_600);

#[derive(Args, Clone, Debug)]
pub struct ReplaceArgs {
    /// Node id, starting at 1
    #[arg(value_name = "ID")]
    id: u64,
    /// Host name or IP address of the new machine; its files in DIR are updated [default: the address is unchanged]
    #[arg(long = "node", value_name = "HOST")]
    host: Option<String>,
    /// Install this Debian package and the files over SSH, and start the node [default: you start it]
    #[arg(long, value_name = "FILE", requires = "host", value_parser = value_parsers::path())]
    package: Option<PathBuf>,
    /// User on the host: root, or one with sudo without a password [default: from your SSH configuration]
    #[arg(long, value_name = "USER", requires = "package")]
    ssh_user: Option<String>,
    /// Do not wait for the host to rejoin
    #[arg(long, conflicts_with = "package")]
    no_wait: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(args: &ReplaceArgs, output: OutputMode) -> Result<(), CliError> {
    let target: &ClusterAccess = &args.target;
    let pending = replace::begin(target, args.id, args.host.as_deref()).await?;
    if args.package.is_some() {
        let plan = InstallPlan {
            target,
            hosts: args.host.as_slice(),
            package: args.package.as_deref(),
            ssh_user: args.ssh_user.as_deref(),
            start: true,
            wait: READY_DEADLINE,
        };
        install(&plan).await?;
    } else if let Some(dir) = &pending.node_dir {
        output::warn(&format!(
            "copy {} to the new machine, and start the node there",
            dir.display()
        ));
    } else {
        output::warn("start the host with an empty data directory");
    }
    let done = !args.no_wait && pending.finish().await?;
    let (id, new) = (args.id, pending.node);
    let text = if done {
        format!("node {id} was replaced by node {new}")
    } else {
        format!("node {id} is being replaced by node {new}: {CONTINUES_HINT}")
    };
    let document = json!({ "node": id, "replaced_by": new, "dir": pending.node_dir, "done": done });
    output.print(&document, || output::line(&text));
    Ok(())
}
