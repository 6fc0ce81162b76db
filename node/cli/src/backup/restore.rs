//! Arguments and output of `holdfast backup restore`.

use std::path::PathBuf;

use clap::Args;
use cluster::catalog::tenants;
use node_base::rfc3339;
use node_local::backup::mib;
use node_local::backup::restore::{restore_cluster, restore_this_node, RestoreOptions, RestoreSummary};
use node_local::directory::DEFAULT_BASE_PORT;
use serde_json::json;

use super::source::RestoreSourceArgs;
use super::{devices, pause};
use crate::device::ClusterTarget;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;

const DEVELOPMENT_DEFAULTS: &str = "warning: this local cluster uses development defaults, not the original \
     configuration: security.mode = \"development\", devices register themselves, backups are disabled, and the \
     default retention deletes older telemetry. Edit node-*/node.toml before the first start, or restore production \
     nodes with --this-node (docs/operate/backup.md)";

#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    #[command(flatten)]
    source: RestoreSourceArgs,
    #[command(flatten)]
    devices: devices::DeviceSelectionArgs,
    /// Number of nodes of the new cluster
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    nodes: u16,
    /// Number of shards of the new cluster, a multiple of the backup's; with --this-node, equal to cluster.shards
    /// [default: as in the backup]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024), conflicts_with_all = ["device", "devices", "condition"])]
    shards: Option<u16>,
    /// Give the tenant `default` this name, so that the cluster can become the standby of another `default`; clients
    /// that name no tenant still reach it
    #[arg(long, value_name = "NAME", value_parser = new_tenant_name, conflicts_with_all = ["device", "devices", "condition"])]
    rename_default: Option<String>,
    /// First port of the new cluster; node i uses the ten ports from base + 10(i-1)
    #[arg(long, value_name = "P", default_value_t = DEFAULT_BASE_PORT)]
    base_port: u16,
    /// Restore into the data directory of the node in --config instead of a new local cluster; run it on every machine
    /// with the same --to, then start the nodes
    #[arg(long, conflicts_with_all = ["device", "devices", "condition", "nodes", "base_port", "root_key_file"])]
    this_node: bool,
    /// Root key file of the original cluster [default: the file that its nodes used, if it still exists]
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    root_key_file: Option<PathBuf>,
    /// Restore without the root key; devices with keys will need new ones
    #[arg(long, conflicts_with = "root_key_file")]
    without_root_key: bool,
    /// Do not copy the files that devices have uploaded from the original store to the new cluster's uploads.url
    #[arg(long, conflicts_with_all = ["device", "devices", "condition"])]
    without_uploads: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(args: RestoreArgs, output: OutputMode) -> Result<(), CliError> {
    let source = args.source.parse(&args.target, args.root_key_file.as_deref())?;
    if !args.devices.is_empty() {
        return devices::run(&args.devices, &source, &args.target, output).await;
    }
    if args.devices.allow_unrelated_backup {
        return Err(
            CliError::new(Exit::Usage, "--allow-unrelated-backup applies to a restore of devices")
                .advise("select them with --device, --devices or --where"),
        );
    }
    if args.target.url.is_some() && std::env::var_os("HOLDFAST_URL").is_none() {
        return Err(CliError::new(Exit::Usage, "--url refers to a running cluster")
            .because("a restore creates a new cluster")
            .advise("pass its directory with --dir, or select a device to restore with --device"));
    }
    let options = RestoreOptions {
        nodes: args.nodes,
        base_port: args.base_port,
        shards: args.shards,
        without_root_key: args.without_root_key,
        rename_default: args.rename_default.clone(),
        without_uploads: args.without_uploads,
    };
    if args.this_node {
        let summary = restore_this_node(&source, &options).await?;
        let next = if summary.joins {
            "start the node: it joins the nodes that are running"
        } else {
            "start the node; the cluster serves once a majority is restored and running"
        };
        let next = format!(
            "restored backup {} into {}\n{next}",
            summary.backup,
            summary.dir.display()
        );
        print_summary(&summary, &next, output);
    } else {
        let summary = restore_cluster(&source, &options).await?;
        let dir = crate::shell::quote(summary.dir.display());
        let next = format!("start the new cluster with `holdfast cluster up --dir {dir}`");
        print_summary(&summary, &next, output);
        output::warn(DEVELOPMENT_DEFAULTS);
    }
    Ok(())
}

fn new_tenant_name(text: &str) -> Result<String, &'static str> {
    let is_valid = tenants::is_valid_name(text) && text != tenants::DEFAULT;
    let rule = "use 1 to 32 characters from a-z, 0-9 and -, starting with a letter, and not `default`";
    is_valid.then(|| text.to_owned()).ok_or(rule)
}

fn print_summary(summary: &RestoreSummary, next: &str, output: OutputMode) {
    let at = rfc3339::text(summary.at);
    let secs = summary.start.elapsed().as_secs_f64();
    match output {
        OutputMode::Json => output::json(&json!({
            "dir": summary.dir, "restored_to": at, "devices": summary.devices, "rows_bytes": summary.rows,
            "seconds": secs, "paused": true,
            "access": pause::access_json(&summary.access), "warnings": summary.warnings,
        })),
        OutputMode::Table => output::advice(&format!(
            "{} devices restored as of {at}, {} of data in {secs:.0} s\n{}\n{next}",
            summary.devices,
            mib(summary.rows),
            pause::post_restore_message(&summary.access)
        )),
    }
}
