//! `cluster age` and `cluster up --aged`: give a new local cluster the history of an old one, for tests.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use actors::id::ShardMap;
use cluster::config::ClusterConfig;
use cluster::services::aging::{write_history, AgingError, SyntheticHistory};
use cluster::storage::reserve::disk_free;
use node_api::query::{DeviceListItems, DeviceListParams};
use node_command::failure::{CliError, Exit};
use node_command::progress::{self, ProgressLine};
use node_config::NodeBootstrapInfo;

use crate::directory::{ClusterDirectory, LocalClusterPlan, NodeEntry};
use crate::{add, process, stop, up};

/// Exists in the cluster's directory while its replicas may differ.
const UNFINISHED_FILE: &str = "aging-unfinished";
/// A new cluster commits a few entries by itself, which a stop can leave unapplied on some replicas.
const STOPS_MAX: u32 = 5;
/// Free space that must remain for logs and compactions.
const HEADROOM_BYTES: u64 = 2_000_000_000;

/// Adds `bytes` of history per node to a running cluster without devices.
pub async fn age(dir: &Path, bytes: u64) -> Result<SyntheticHistory, CliError> {
    let mut directory = ClusterDirectory::open(dir)?;
    let mut progress = ProgressLine::new();
    let programs = directory
        .file
        .nodes
        .iter()
        .map(running_program)
        .collect::<Result<Vec<_>, _>>()?;
    let devices = add::any_node(&directory)?
        .list_devices(DeviceListParams::default(), 1)
        .await?;
    if !matches!(devices.body.items, DeviceListItems::Devices(items) if items.is_empty()) {
        return Err(cli_error(AgingError::HasDevices));
    }
    check_space(&directory.path, directory.file.nodes.len() as u64, bytes)?;
    let history = stop_and_age(&mut directory, &programs, bytes, &mut progress).await?;
    up::start_all(&mut directory, &programs, &mut progress).await?;
    Ok(history)
}

/// Creates an aged cluster and leaves it stopped.
pub async fn create(path: &Path, plan: LocalClusterPlan, wants_archive: bool, bytes: u64) -> Result<(), CliError> {
    let mut progress = ProgressLine::new();
    if ClusterDirectory::find(path)?.is_some() {
        return Err(
            CliError::new(Exit::BadInput, format!("{} already contains a cluster", path.display()))
                .advise("omit --aged to start it, or choose another directory"),
        );
    }
    check_space(path, plan.nodes.into(), bytes)?;
    let lock = ClusterDirectory::lock(path)?;
    let mut directory = ClusterDirectory::plan_new(path, plan)?.with_sql(wants_archive);
    drop(lock);
    up::start_all(&mut directory, &[], &mut progress).await?;
    stop_and_age(&mut directory, &[], bytes, &mut progress).await.map(drop)
}

/// Fails if the cluster in `path` has a partial history.
pub fn ensure_finished(path: &Path) -> Result<(), CliError> {
    if !path.join(UNFINISHED_FILE).exists() {
        return Ok(());
    }
    Err(CliError::new(
        Exit::BadInput,
        format!("the cluster in {} has an incomplete history", path.display()),
    )
    .because("aging it was interrupted, so its replicas may differ")
    .advise("delete the directory and create the cluster again"))
}

fn running_program(node: &NodeEntry) -> Result<PathBuf, CliError> {
    let program =
        process::running(node).and_then(|running| fs::canonicalize(format!("/proc/{}/exe", running.pid)).ok());
    program.ok_or_else(|| {
        CliError::new(
            Exit::Unavailable,
            format!("node {} is not running, or its binary was replaced", node.id),
        )
        .advise("start or restart it, then try again")
    })
}

fn check_space(path: &Path, nodes: u64, bytes: u64) -> Result<(), CliError> {
    let existing = path.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    let free = disk_free(existing).map_err(|error| CliError::disk("failed to read the free disk space", &error))?;
    // Keys, and expired messages that are not trimmed yet, add up to a quarter.
    let needed = nodes * (bytes + bytes / 4) + HEADROOM_BYTES;
    if free >= needed {
        return Ok(());
    }
    let [needed, free] = [needed, free].map(|bytes| bytes as f64 / 1e9);
    Err(
        CliError::new(Exit::Disk, format!("not enough disk space in {}", existing.display()))
            .because(format!(
                "the aged cluster needs {needed:.1} GB, and {free:.1} GB are free"
            ))
            .advise("choose a smaller size or another disk"),
    )
}

/// If nothing could be written, the cluster is running again when this fails.
async fn stop_and_age(
    directory: &mut ClusterDirectory,
    programs: &[PathBuf],
    bytes: u64,
    progress: &mut ProgressLine,
) -> Result<SyntheticHistory, CliError> {
    let shards = directory.file.shards;
    let mut stops = 0;
    let nodes = directory
        .file
        .nodes
        .iter()
        .map(|node| config(node, shards))
        .collect::<Result<Vec<_>, _>>()?;
    let unique_bytes = bytes * nodes.len() as u64 / u64::from(directory.file.replication.max(1));
    loop {
        let client = add::any_node(directory)?;
        for shard in ShardMap::new(shards).shards() {
            // A digest makes every replica write its buffered rows, which a shutdown leaves to the log.
            client
                .get(&format!("/api/v1/cluster/shards/{}/digest", shard.0))
                .await?;
        }
        stop::stop_all(directory, progress).await?;
        stops += 1;
        let history = SyntheticHistory {
            devices: unique_bytes.div_ceil(SyntheticHistory::DEVICE_BYTES),
            retention: nodes[0].policy.retention().limits.telemetry_age,
            now: node_base::clock::now(),
        };
        let lock = ClusterDirectory::lock(&directory.path)?;
        let Err(error) = write(&directory.path, &nodes, &history, progress) else {
            return Ok(history);
        };
        drop(lock);
        if ensure_finished(&directory.path).is_ok() {
            up::start_all(directory, programs, progress).await?;
        }
        if stops == STOPS_MAX || !matches!(error, AgingError::Unsettled(_)) {
            return Err(cli_error(error));
        }
    }
}

fn write(
    path: &Path,
    nodes: &[ClusterConfig],
    history: &SyntheticHistory,
    progress: &mut ProgressLine,
) -> Result<(), AgingError> {
    let marker = path.join(UNFINISHED_FILE);
    let started = Instant::now();
    write_history(nodes, history, &mut |devices| {
        progress.set_status(&format!("writing history: {} %", devices * 10 / history.devices * 10));
        match devices {
            0 => fs::write(&marker, ""),
            _ => Ok(()),
        }
    })?;
    let messages = history.messages();
    let devices = history.devices;
    let secs = started.elapsed().as_secs();
    progress.note(&format!("wrote {messages} messages of {devices} devices in {secs} s"));
    progress.note(&format!(
        "they span the retention period of {}",
        simulator::scenario::HumanDuration(history.retention)
    ));
    Ok(fs::remove_file(marker)?)
}

fn config(node: &NodeEntry, shards: u16) -> Result<ClusterConfig, CliError> {
    let invalid = |error| {
        CliError::new(
            Exit::BadInput,
            format!("the configuration of node {} is invalid", node.id),
        )
        .because(error)
    };
    let config = crate::environment::load_local(&node.config, &[]).map_err(invalid)?;
    if config.backup.url.is_some() && node.id == 1 {
        progress::warn("warning: backups lack the history until you run `holdfast backup create`");
    }
    Ok(config.cluster_config(
        NodeBootstrapInfo {
            id: node.id,
            shards,
            fresh_uuid: None,
        },
        None,
    ))
}

fn cli_error(error: AgingError) -> CliError {
    let exit = match error {
        AgingError::HasDevices => Exit::BadInput,
        AgingError::Unsettled(_) => Exit::Unavailable,
        AgingError::Io(_) => Exit::Disk,
    };
    CliError::new(exit, "failed to age the cluster")
        .because(error)
        .advise("create a new one with `holdfast cluster up --aged SIZE --dir DIR`")
}
