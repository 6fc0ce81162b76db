//! `holdfast backup restore`: restores a backup to a new cluster or node, or restores devices in a running cluster.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use actors::device::RootId;
use actors::time::Timestamp;
use clap::Args;
use cluster::data_keys::EncryptionMode;
use node_backup::restore::RestoredBackupState;
use node_base::{clock, rfc3339};
use serde_json::json;

use super::generation::RestoreGeneration;
use super::restore_target::{root_key, root_key_file, RestoreTarget};
use super::source::{restore_failure, with_progress, RestoreSource, RestoreSourceArgs};
use super::this_node::{self, NodeRestore};
use super::{devices, mib, pause};
use crate::cluster::DEFAULT_BASE_PORT;
use crate::device::ClusterTarget;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};
use crate::value_parsers;

const DEVELOPMENT_DEFAULTS: &str = "warning: this local cluster uses development defaults, not the original \
     configuration: security.mode = \"development\", devices register themselves, backups are disabled, and the \
     default retention deletes older telemetry. Edit node-*/node.toml before the first start, or restore production \
     nodes with --this-node (docs/backup.md)";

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
        let dir = summary.dir.display();
        let next = format!("start the new cluster with `holdfast cluster up --dir {dir}`");
        print_summary(&summary, &next, output);
        output::warn(DEVELOPMENT_DEFAULTS);
    }
    Ok(())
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
        OutputMode::Table => output::line(&format!(
            "{} devices restored as of {at}, {} of data in {secs:.0} s\n{}\n{next}",
            summary.devices,
            mib(summary.rows),
            pause::post_restore_message(&summary.access)
        )),
    }
}

pub struct RestoreOptions {
    /// Applies only to a new local cluster, like `base_port`.
    pub nodes: u16,
    pub base_port: u16,
    /// `None` keeps the number of shards in the backup.
    pub shards: Option<u16>,
    pub without_root_key: bool,
}

/// Restores a backup to a new local cluster in `source.dir`.
pub async fn restore_cluster(source: &RestoreSource<'_>, options: &RestoreOptions) -> Result<RestoreSummary, CliError> {
    let start = Instant::now();
    let (mut request, node) = source.resolve(false, None).await?;
    request.nodes = options.nodes;
    check_shards(options.shards, &request).await?;
    let file = root_key_file(source.root_key_file, node.as_ref());
    let request = super::keys::prepare(request, (source.root_key_file, node.as_ref())).await?;
    if options.without_root_key && request.encryption.root().is_some() {
        return Err(CliError::new(
            Exit::Usage,
            "the backup is encrypted, so the new cluster needs its root key",
        )
        .advise("omit --without-root-key"));
    }
    if !options.without_root_key {
        // Fail before reading the backup if the root key is missing.
        root_key(&request.root().await.map_err(restore_failure)?, file, &request).await?;
    }
    let restore_target = RestoreTarget::prepare(source.dir)?;
    let mut progress = ProgressLine::new();
    let read = Arc::default();
    let restored = with_progress(request.restore(&restore_target.work_dir(), &read), &read, &mut progress).await?;
    let restored = reshard(restored, options.shards, &mut progress).await?;
    let key = match options.without_root_key {
        true => None,
        false => root_key(&restored.roots, file, &request).await?,
    };
    progress.set_status("writing the new nodes' data");
    let mut summary = RestoreSummary::new(&restored, &request.history.folder, start);
    let nodes = (options.nodes, options.base_port);
    let kms = node.and_then(|config| config.security.kms);
    let directory = blocking(move || restore_target.finish(restored, nodes, (key, kms, clock::now()))).await?;
    summary.dir = directory.path;
    Ok(summary)
}

/// Restores a backup to the data directory of the configured node.
pub async fn restore_this_node(
    source: &RestoreSource<'_>,
    options: &RestoreOptions,
) -> Result<RestoreSummary, CliError> {
    let start = Instant::now();
    let config = this_node::config(source.store.config.as_deref())?;
    let (request, _) = source.resolve(false, None).await?;
    let mut request = super::keys::prepare(request, (None, Some(&config))).await?;
    let keyring = config.security.keyring.clone();
    let encrypts = match config.storage_encryption() {
        EncryptionMode::On | EncryptionMode::OnIfNew => true,
        EncryptionMode::Off => false,
        EncryptionMode::Unchanged => request.encryption.root().is_some(),
    };
    request.encryption = keyring
        .clone()
        .filter(|_| encrypts)
        .map(node_auth::keys::Keyring::leak)
        .unwrap_or_default();
    let has = |roots: &BTreeSet<RootId>| {
        let has = |root: &RootId| keyring.as_ref().is_some_and(|keyring| keyring.has(*root));
        match roots.iter().find(|root| !has(root)) {
            Some(missing) if !options.without_root_key => Err(CliError::new(
                Exit::BadInput,
                format!("this node does not have the root key {missing}"),
            )
            .because("keys in the backup are wrapped by it")
            .advise("add it to the file in security.root_key_file, or restore with --without-root-key")),
            missing => Ok(missing.is_none()),
        }
    };
    has(&request.root().await.map_err(restore_failure)?)?;
    if let Some(shards) = options.shards.filter(|shards| *shards != config.cluster.shards) {
        let summary = format!("--shards is {shards}, but cluster.shards is {}", config.cluster.shards);
        return Err(CliError::new(Exit::BadInput, summary).advise("use the same number in both, on every node"));
    }
    check_shards(options.shards, &request).await?;
    let node = NodeRestore::prepare(config, &request, source.to.is_some_and(|time| time.is_relative))?;
    let mut progress = ProgressLine::new();
    let read = Arc::default();
    let restored = with_progress(request.restore(&node.work_dir(), &read), &read, &mut progress).await?;
    let restored = reshard(restored, options.shards, &mut progress).await?;
    let keeps_root = has(&restored.roots)?;
    let generation = RestoreGeneration::determine(node.config(), &request, &restored.groups).await?;
    progress.set_status("writing the node's data");
    let mut summary = RestoreSummary::new(&restored, &request.history.folder, start);
    summary.joins = generation.joins;
    summary.dir = blocking(move || node.finish(restored, generation, (keeps_root, clock::now()))).await?;
    Ok(summary)
}

async fn check_shards(
    shards: Option<u16>,
    request: &node_backup::restore::BackupRestoreRequest,
) -> Result<(), CliError> {
    let Some(shards) = shards else { return Ok(()) };
    let stored = request.shard_count().await.map_err(restore_failure)?;
    if shards.is_multiple_of(stored) {
        return Ok(());
    }
    let summary = format!("the backup has {stored} shards, and {shards} is not a multiple of that");
    Err(CliError::new(Exit::BadInput, summary).advise(format!(
        "use a multiple of {stored} with --shards; the number cannot be reduced"
    )))
}

async fn reshard(
    mut restored: RestoredBackupState,
    shards: Option<u16>,
    progress: &mut ProgressLine,
) -> Result<RestoredBackupState, CliError> {
    let Some(shards) = shards else { return Ok(restored) };
    progress.set_status(&format!("dividing the data between {shards} shards"));
    blocking(move || {
        restored
            .reshard(shards)
            .map_err(|error| CliError::disk("failed to divide the shards", &error))?;
        Ok(restored)
    })
    .await
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CliError> + Send + 'static,
) -> Result<T, CliError> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| CliError::new(Exit::Internal, "the restore task failed").because(error))?
}

/// Summary of a completed restore.
pub struct RestoreSummary {
    pub backup: String,
    pub dir: PathBuf,
    /// The restored node joins machines that are already running.
    pub joins: bool,
    pub at: Timestamp,
    pub devices: u64,
    pub rows: u64,
    pub start: Instant,
    pub access: node_backup::restore::AccessReport,
    pub warnings: Vec<String>,
}

impl RestoreSummary {
    fn new(restored: &RestoredBackupState, backup: &str, start: Instant) -> Self {
        for warning in &restored.warnings {
            output::warn(&format!("warning: {warning}"));
        }
        Self {
            backup: backup.to_owned(),
            dir: PathBuf::new(),
            joins: false,
            at: restored.at,
            devices: restored.groups.iter().map(|group| group.devices).sum(),
            rows: restored.rows_bytes,
            start,
            access: restored.access.clone(),
            warnings: restored.warnings.clone(),
        }
    }
}
