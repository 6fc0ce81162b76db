//! `--this-node`: restores one node of an already provisioned cluster into its configured data directory.
//!
//! The command runs on every machine with the same restore point. Each node derives the same state independently; a
//! node with a different state cannot join.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use actors::time::Timestamp;
use cluster::services::backup::{RestoredCluster, RestoredNode};
use cluster::storage::identity::{is_volume_metadata, RESTORE_IN_PROGRESS};
use cluster::storage::restore_marker::RestoreMarker;
use node_backup::current_name;
use node_backup::restore::{BackupRestoreRequest, RestoredBackupState};
use node_base::lock::{self, DataLock, LockError};
use node_command::failure::{CliError, Exit};
use node_config::NodeConfig;

use super::generation::RestoreGeneration;
use super::ownership::FileOwner;
use super::restore_target::{clear_marker, remove};

/// Entries that a restore writes. They are deleted when an interrupted restore is repeated.
const RESTORED: [&str; 6] = ["keys", "keys.tmp", "identity", "log", "state", "images"];
const LOCKS: [&str; 2] = [lock::NAME, "lock"];

pub struct NodeRestore {
    config: NodeConfig,
    /// The node's user, if root runs the restore.
    pub owner: Option<FileOwner>,
    /// Keeps the node and other restores out of the directory.
    _lock: DataLock,
}

impl NodeRestore {
    /// Locks and marks the data directory. `is_relative` is whether the restore point is relative to now.
    pub fn prepare(config: NodeConfig, request: &BackupRestoreRequest, is_relative: bool) -> Result<Self, CliError> {
        let dir = config.node.data_dir.clone();
        let disk = |error: io::Error| CliError::disk(format!("failed to write to {}", dir.display()), &error);
        if config.cluster.members.is_empty() {
            return Err(CliError::new(
                Exit::BadInput,
                "this node joins an existing cluster and has nothing to restore",
            )
            .because(format!("{} has no cluster.members", config.file.display()))
            .advise("restore the initial members of the cluster, then start this node with an empty data directory"));
        }
        if config.cluster.members.len() > 1 && (request.to.is_none() || is_relative) {
            return Err(CliError::new(Exit::Usage, "the restore point is missing or relative")
                .because("all machines must restore to the same point in time")
                .advise(
                    "pass the same absolute --to TIME on every machine; `holdfast backup list` shows the \
                     restorable times",
                ));
        }
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)
            .map_err(disk)?;
        let lock = lock::acquire(&dir).map_err(|error| match error {
            LockError::Held { pid } => in_use(&dir, pid),
            LockError::Disk(error) => disk(error),
        })?;
        // Check again: a node may have run since the first check.
        ensure_no_data(&dir)?;
        let node = Self {
            owner: FileOwner::of(&dir),
            config,
            _lock: lock,
        };
        clear_marker(&dir).map_err(disk)?;
        for name in RESTORED.iter().chain(&[current_name::FILE]) {
            remove(&dir.join(name)).map_err(disk)?;
        }
        node.assign_files().map_err(disk)?;
        Ok(node)
    }

    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    pub fn work_dir(&self) -> PathBuf {
        self.config.node.data_dir.join(RESTORE_IN_PROGRESS)
    }

    /// Writes the node's data and returns its directory.
    pub fn finish(
        self,
        restored: RestoredBackupState,
        generation: RestoreGeneration,
        (has_root_key, now): (bool, Timestamp),
    ) -> Result<PathBuf, CliError> {
        let (section, dir) = (&self.config.cluster, self.config.node.data_dir.clone());
        if section.shards != restored.shard_count {
            let summary = format!("the backup has {} shards", restored.shard_count);
            return Err(CliError::new(Exit::BadInput, summary)
                .because(format!("{} specifies {}", self.config.file.display(), section.shards))
                .advise(format!(
                    "set cluster.shards = {} on every node, or reshard with --shards",
                    restored.shard_count
                )));
        }
        let own = |id: u64| (self.config.node.id == Some(id)).then(|| dir.clone());
        let nodes = section.members.iter().map(|member| RestoredNode {
            data_dir: own(member.id),
            member: member.clone(),
        });
        let new_cluster = RestoredCluster {
            cluster_id: section.id.clone(),
            shards: section.shards,
            nodes: nodes.collect(),
            now,
            salt: generation.salt,
            has_root_key,
        };
        let disk = |error: io::Error| CliError::disk("failed to write the node's data".to_owned(), &error);
        new_cluster
            .create_data_dirs(restored.restoration, &restored.groups)
            .map_err(disk)?;
        self.assign_files().map_err(disk)?;
        Ok(dir)
    }

    fn assign_files(&self) -> io::Result<()> {
        let Some(owner) = self.owner else { return Ok(()) };
        let dir = self.config.node.data_dir.canonicalize()?;
        for name in RESTORED.iter().chain(&LOCKS).chain(&[RESTORE_IN_PROGRESS]) {
            owner.assign_all(&dir.join(name))?;
        }
        owner.assign(&dir)
    }
}

impl Drop for NodeRestore {
    fn drop(&mut self) {
        // After a failure, this lets the node's user repeat the restore. The original failure is the one reported.
        let _ = self.assign_files();
    }
}

/// Checks that the directory contains no data, without modifying it.
fn ensure_no_data(dir: &Path) -> Result<(), CliError> {
    let disk = |error: io::Error| CliError::disk(format!("cannot read {}", dir.display()), &error);
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(disk)?,
    };
    let is_interrupted = RestoreMarker::read(dir) == RestoreMarker::Unfinished;
    for entry in entries {
        let entry = entry.map_err(disk)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_harmless = is_volume_metadata(&entry.file_name())
            || LOCKS.contains(&name.as_str())
            || [".tmp", ".toml", ".log"].iter().any(|suffix| name.ends_with(suffix));
        let is_leftover = is_interrupted && RESTORED.contains(&name.as_str());
        if !is_harmless && !is_leftover {
            return Err(
                CliError::new(Exit::BadInput, format!("{} already contains data", dir.display()))
                    .because(format!("found {}", entry.path().display()))
                    .advise("a restore never overwrites data: start the node with this data, or move it away first"),
            );
        }
    }
    Ok(())
}

fn in_use(dir: &Path, pid: Option<u32>) -> CliError {
    let holder = pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"));
    CliError::new(Exit::BadInput, format!("{} is in use by {holder}", dir.display()))
        .because("a restore never overwrites the data of a running node")
        .advise("to replace that data, stop the node and move the directory away first")
}

/// Loads the `--config` file as the service would.
pub fn config(file: Option<&Path>) -> Result<NodeConfig, CliError> {
    let file = file.ok_or_else(|| {
        CliError::new(Exit::Usage, "no node configuration was given")
            .advise("pass this node's configuration with --config FILE")
    })?;
    let config = crate::systemd::load_config(file).map_err(crate::environment::bad_config)?;
    let dir = &config.node.data_dir;
    if let Some(pid) = lock::holder(dir) {
        return Err(in_use(dir, Some(pid)));
    }
    ensure_no_data(dir)?;
    Ok(config)
}
