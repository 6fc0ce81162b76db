//! Runs drills on an operator's request by spawning `holdfast chaos run` as a separate process.
//!
//! A drill may kill the node that started it, so the node keeps no run state in memory. All state is in the run's
//! [`folder`], which the nodes of a local cluster share. The drills themselves are implemented in the `chaos` crate.

mod folder;
mod process;

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use actors::wire::cluster::LocalClusterFile;
use node_api::drills::{DrillRequest, DrillRun, DrillTarget, RunDetail};

use folder::RunDirectory;
pub use process::builtin_drills;

/// Number of runs retained. The oldest are deleted first.
const RETAINED_RUNS_MAX: usize = 10;
/// With fewer nodes, a single fault loses quorum.
const NODES_MIN: usize = 3;

#[derive(Debug, thiserror::Error)]
pub enum DrillStartError {
    #[error("unknown drill: no built-in drill has this name")]
    Unknown,
    #[error("this drill needs a cluster of its own")]
    NeedsOwnCluster,
    #[error(
        "a node can only drill its own cluster if it was started with `holdfast cluster up` and has at least \
         three nodes"
    )]
    NotLocal,
    #[error("run {0} is still in progress; drills run one at a time")]
    Busy(u64),
    #[error(transparent)]
    System(#[from] io::Error),
}

/// The drill runs visible to a node. All methods perform blocking disk I/O.
#[derive(Clone, Debug)]
pub struct DrillRunStore {
    dir: PathBuf,
    /// Directory of the node's local cluster, if drills can target it.
    cluster: Option<PathBuf>,
}

impl DrillRunStore {
    /// Opens the runs of the node with this data directory.
    pub fn for_data_dir(data_dir: &Path) -> Self {
        let local = local_cluster(data_dir);
        Self {
            dir: local.as_ref().map_or(data_dir, |(dir, _)| dir.as_path()).join("drills"),
            cluster: local.filter(|(_, nodes)| *nodes >= NODES_MIN).map(|(dir, _)| dir),
        }
    }

    /// Whether [`DrillTarget::This`] is available.
    pub fn can_target_this_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// Lists runs, newest first.
    pub fn list(&self) -> Vec<DrillRun> {
        self.folders().iter().filter_map(RunDirectory::run).collect()
    }

    pub fn get(&self, id: u64) -> Option<RunDetail> {
        RunDirectory::at(&self.dir, id).detail()
    }

    /// Starts a drill and returns once its process is spawned. `by` is the requester's display name.
    ///
    /// # Errors
    /// No drill was started.
    pub fn start(&self, request: DrillRequest, by: String) -> Result<DrillRun, DrillStartError> {
        let drill = builtin_drills()?.iter().find(|drill| drill.name == request.drill);
        let drill = drill.ok_or(DrillStartError::Unknown)?;
        let cluster = match request.on {
            DrillTarget::Own => None,
            DrillTarget::This if !drill.anywhere => return Err(DrillStartError::NeedsOwnCluster),
            DrillTarget::This => Some(self.cluster.as_deref().ok_or(DrillStartError::NotLocal)?),
        };
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        // The directory lock serializes concurrent requests, including those on other nodes.
        let lock_file = File::open(&self.dir)?;
        lock_file.lock()?;
        let folders = self.folders();
        if let Some(other) = folders.iter().find(|folder| folder.is_running()) {
            return Err(DrillStartError::Busy(other.id));
        }
        folders
            .iter()
            .skip(RETAINED_RUNS_MAX - 1)
            .try_for_each(RunDirectory::remove)?;
        let folder = RunDirectory::at(&self.dir, folders.first().map_or(1, |newest| newest.id + 1));
        Ok(process::start(&folder, request, by, cluster)?)
    }

    /// Asks the drill to revert its faults and exit, like Ctrl-C. Returns `None` if the run does not exist.
    ///
    /// # Errors
    /// Fails if the process cannot be signalled.
    pub fn stop(&self, id: u64) -> io::Result<Option<DrillRun>> {
        let folder = RunDirectory::at(&self.dir, id);
        process::stop(&folder)?;
        Ok(folder.run())
    }

    /// Run directories, newest first.
    fn folders(&self) -> Vec<RunDirectory> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut ids: Vec<u64> = entries
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
            .collect();
        ids.sort_unstable();
        ids.into_iter()
            .rev()
            .map(|id| RunDirectory::at(&self.dir, id))
            .collect()
    }
}

/// Directory and node count of the local cluster that contains the data directory `DIR/node-N/data`.
fn local_cluster(data_dir: &Path) -> Option<(PathBuf, usize)> {
    let data_dir = data_dir.canonicalize().ok()?;
    let dir = data_dir.parent()?.parent()?;
    let file: LocalClusterFile = serde_json::from_slice(&fs::read(dir.join("cluster.json")).ok()?).ok()?;
    let mut data_dirs = file.nodes.iter().filter_map(|node| node.data_dir().canonicalize().ok());
    let is_member = data_dirs.any(|path| path == data_dir);
    is_member.then(|| (dir.to_owned(), file.nodes.len()))
}
