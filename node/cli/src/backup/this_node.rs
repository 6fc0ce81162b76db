//! Restores a node of a cluster whose machines are set up already: into the data directory of its configuration.
//!
//! The same is done on every machine, for the same moment. Each comes to the same state by itself, and nodes that came
//! to another one do not join.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use actors::time::Timestamp;
use cluster::backup::{RestoredCluster, RestoredNode};
use cluster::storage::identity::{is_volume_metadata, RESTORE_IN_PROGRESS};
use cluster::storage::restore_marker::RestoreMarker;
use node_backup::current_name;
use node_backup::restore::{BackupRestoreRequest, RestoredBackupState};
use node_base::config::NodeConfig;
use node_base::lock::{self, DataLock, LockError};

use super::generation::RestoreGeneration;
use super::ownership::FileOwner;
use super::restore_target::{clear_marker, remove};
use crate::failure::{CliError, Exit};

/// What a restore writes. It deletes them when it repeats an interrupted run.
const RESTORED: [&str; 3] = ["identity", "log", "state"];
const LOCKS: [&str; 2] = [lock::NAME, "lock"];

pub struct NodeRestore {
    config: NodeConfig,
    /// The node's user, if root runs the restore.
    owner: Option<FileOwner>,
    /// Keeps the node and other restores out of the directory.
    _lock: DataLock,
}

impl NodeRestore {
    /// Locks and marks the data directory. `is_relative`: the time was given as a distance from now.
    ///
    /// # Errors
    /// The directory is in use or holds data, or the configuration names no founders.
    pub fn prepare(config: NodeConfig, request: &BackupRestoreRequest, is_relative: bool) -> Result<Self, CliError> {
        let dir = config.node.data_dir.clone();
        let disk = |error: io::Error| CliError::disk(format!("cannot write into {}", dir.display()), &error);
        if config.cluster.members.is_empty() {
            return Err(
                CliError::new(Exit::BadInput, "this node joins others, and has nothing to restore")
                    .because(format!("{} has no cluster.members", config.file.display()))
                    .advise("restore the nodes that are listed there; then start this one with an empty directory"),
            );
        }
        if config.cluster.members.len() > 1 && (request.to.is_none() || is_relative) {
            return Err(CliError::new(Exit::Usage, "the moment is missing, or relative")
                .because("all machines have to return to the same one")
                .advise("write the same absolute --to TIME everywhere; `holdfast backup list` shows which there are"));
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
        // Again: a node may have run since the first check.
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

    /// # Errors
    /// The disk refuses, or the configuration does not fit the backup.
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
                .because(format!("{} says {}", self.config.file.display(), section.shards))
                .advise(format!("write cluster.shards = {} on every node", restored.shard_count)));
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
        let disk = |error: io::Error| CliError::disk("the node's data cannot be written".to_owned(), &error);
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
        // After a failure, so that the node's user can repeat the restore. The failure itself is reported.
        let _ = self.assign_files();
    }
}

/// Changes nothing.
///
/// # Errors
/// The directory holds anything but the files of an interrupted restore (65).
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
                CliError::new(Exit::BadInput, format!("{} holds data already", dir.display()))
                    .because(format!("there is {}", entry.path().display()))
                    .advise("a restore never overwrites data: start the node with it, or move all of it away first"),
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

/// The configuration that `--config` names, as the service reads it.
///
/// # Errors
/// There is none, it is refused, or its data directory is in use or holds data.
pub fn config(file: Option<&Path>) -> Result<NodeConfig, CliError> {
    let file = file.ok_or_else(|| {
        CliError::new(Exit::Usage, "no node is named").advise("write --config FILE, the configuration of this node")
    })?;
    let config = crate::systemd::load_config(file).map_err(crate::check::bad_config)?;
    let dir = &config.node.data_dir;
    if let Some(pid) = lock::holder(dir) {
        return Err(in_use(dir, Some(pid)));
    }
    ensure_no_data(dir)?;
    Ok(config)
}
