//! `holdfast backup restore`: a new cluster out of a backup, or one device back into a running one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use actors::device::RootId;
use actors::time::Timestamp;
use clap::Args;
use node_backup::restore::Restored;
use node_base::{clock, stamp};
use serde_json::json;

use super::anew::{root_key, root_key_file, Anew};
use super::generation::Generation;
use super::moment::{unrestored, watched, Moment};
use super::this_node::{self, ThisNode};
use super::{devices, mib, pause};
use crate::cluster::DEFAULT_BASE_PORT;
use crate::device::Target;
use crate::failure::{Exit, Failure};
use crate::output::{self, Output, Progress};
use crate::typed;

const DEVELOPMENT_DEFAULTS: &str = "warning: this local cluster has development defaults, not the former \
    configuration: security.mode = \"development\", devices register themselves, no backup is made, and the default \
    retention deletes older telemetry. Edit node-*/node.toml before the first start, or restore production nodes with \
    --this-node (docs/backup.md)";

#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    #[command(flatten)]
    moment: Moment,
    #[command(flatten)]
    devices: devices::Selection,
    /// Number of nodes of the new cluster
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    nodes: u16,
    /// First port of the new cluster; node i uses base + 10(i-1) and the nine above
    #[arg(long, value_name = "P", default_value_t = DEFAULT_BASE_PORT)]
    base_port: u16,
    /// Into the data directory of the node that --config describes, instead of a new local cluster: run it on every
    /// machine with the same --to, then start the nodes
    #[arg(long, conflicts_with_all = ["device", "devices", "condition", "nodes", "base_port", "root_key_file"])]
    this_node: bool,
    /// File with the root key of the former cluster [default: where its nodes had it, if it is still there]
    #[arg(long, value_name = "FILE", value_parser = typed::path())]
    root_key_file: Option<PathBuf>,
    /// Go on without: devices with keys need new ones
    #[arg(long, conflicts_with = "root_key_file")]
    without_root_key: bool,
    #[command(flatten)]
    target: Target,
}

pub async fn run(args: RestoreArgs, output: Output) -> Result<(), Failure> {
    if !args.devices.is_empty() {
        let source = (&args.moment, args.root_key_file.as_deref());
        return devices::run(&args.devices, source, &args.target, output).await;
    }
    if args.devices.allow_unrelated_backup {
        return Err(
            Failure::new(Exit::Usage, "--allow-unrelated-backup applies to a restore of devices")
                .advise("select them with --device, --devices or --where"),
        );
    }
    if args.target.url.is_some() && std::env::var_os("HOLDFAST_URL").is_none() {
        return Err(Failure::new(Exit::Usage, "--url names a running cluster")
            .because("a restore makes a new one")
            .advise("name its directory with --dir, or the --device that is to come back"));
    }
    if args.this_node {
        return this_one(&args, output).await;
    }
    let began = Instant::now();
    let dir = &args.target.dir;
    let (order, node) = args.moment.resolve(&args.target, (args.nodes, false)).await?;
    let file = root_key_file(args.root_key_file.as_deref(), node.as_ref());
    if !args.without_root_key {
        // Before anything is read for nothing.
        root_key(&order.root().await.map_err(unrestored)?, file, &order).await?;
    }
    let anew = Anew::begin(dir)?;
    let mut progress = Progress::new();
    let read = Arc::default();
    let restored = watched(order.restore(&anew.work(), &read), &read, &mut progress).await?;
    let key = match args.without_root_key {
        true => None,
        false => root_key(&restored.roots, file, &order).await?,
    };
    progress.say("writing the new nodes' data");
    let done = Done::of(&restored, began);
    let nodes = (args.nodes, args.base_port);
    let directory = blocking(move || anew.finish(restored, nodes, (key, clock::now()))).await?;
    drop(progress);
    done.tell(
        output,
        &directory.path,
        &format!(
            "start the new cluster with `holdfast cluster up --dir {}`",
            directory.path.display()
        ),
    );
    output::warn(DEVELOPMENT_DEFAULTS);
    Ok(())
}

async fn this_one(args: &RestoreArgs, output: Output) -> Result<(), Failure> {
    let began = Instant::now();
    let config = this_node::config(args.moment.config())?;
    let (order, keyring) = args.moment.order(&args.target, (1, false)).await?;
    let has = |roots: &BTreeSet<RootId>| {
        let has = |root: &RootId| keyring.as_ref().is_some_and(|keyring| keyring.has(*root));
        match roots.iter().find(|root| !has(root)) {
            Some(missing) if !args.without_root_key => Err(Failure::new(
                Exit::BadInput,
                format!("this node does not have the root key {missing}"),
            )
            .because("keys in the backup are wrapped by it")
            .advise("add it to the file that security.root_key_file names; or restore with --without-root-key")),
            missing => Ok(missing.is_none()),
        }
    };
    has(&order.root().await.map_err(unrestored)?)?;
    let node = ThisNode::begin(config, &order, args.moment.is_relative())?;
    let mut progress = Progress::new();
    let read = Arc::default();
    let restored = watched(order.restore(&node.work(), &read), &read, &mut progress).await?;
    let keeps_root = has(&restored.roots)?;
    let generation = Generation::of(node.config(), &order, &restored.groups).await?;
    let next = match generation.joins {
        true => "start the node: it joins the nodes that are running",
        false => "start the node; the cluster serves once a majority is restored and running",
    };
    progress.say("writing the node's data");
    let done = Done::of(&restored, began);
    let dir = blocking(move || node.finish(restored, generation, (keeps_root, clock::now()))).await?;
    drop(progress);
    let next = format!(
        "restored backup {} into {}\n{next}",
        order.history.folder,
        dir.display()
    );
    done.tell(output, &dir, &next);
    Ok(())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Failure> + Send + 'static) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Failure::new(Exit::Internal, "the restore ended early").because(error))?
}

/// What was restored, for the last line.
struct Done {
    at: Timestamp,
    devices: u64,
    rows: u64,
    began: Instant,
    access: node_backup::restore::AccessReport,
    warnings: Vec<String>,
}

impl Done {
    fn of(restored: &Restored, began: Instant) -> Self {
        for warning in &restored.warnings {
            output::warn(&format!("warning: {warning}"));
        }
        Self {
            at: restored.at,
            devices: restored.groups.iter().map(|group| group.devices).sum(),
            rows: restored.rows_bytes,
            began,
            access: restored.access.clone(),
            warnings: restored.warnings.clone(),
        }
    }

    fn tell(&self, output: Output, dir: &Path, next: &str) {
        let (at, secs) = (stamp::text(self.at), self.began.elapsed().as_secs_f64());
        match output {
            Output::Json => output::json(&json!({
                "dir": dir, "restored_to": at, "devices": self.devices, "rows_bytes": self.rows, "seconds": secs,
                "paused": true, "access": pause::access_json(&self.access), "warnings": self.warnings,
            })),
            Output::Table => output::line(&format!(
                "{} devices as of {at}, {} of rows in {secs:.0} s\n{}\n{next}",
                self.devices,
                mib(self.rows),
                pause::notice(&self.access)
            )),
        }
    }
}
