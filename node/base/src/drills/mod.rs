//! Drills that a node starts for an operator: `holdfast chaos run`, as a process of its own.
//!
//! The drill may kill the node that started it, so the node remembers nothing. All that is known of a run lies in its
//! [`folder`], and the nodes of a local cluster share those. What a drill does is the `chaos` crate's.

mod folder;
mod process;

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use actors::wire::cluster::LocalClusterFile;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use folder::RunDirectory;
pub use folder::{DrillRun, RunDetail, RunState};
pub use process::builtin_drills;

/// Runs that are kept; beyond, the oldest is deleted.
const RETAINED_RUNS_MAX: usize = 10;
/// With fewer nodes, one fault takes the majority.
const NODES_MIN: usize = 3;

/// A drill that ships with the program.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ShippedDrill {
    pub name: String,
    pub title: String,
    pub teaches: String,
    /// It changes no file, certificate or member, so it may run on a cluster that stays.
    pub anywhere: bool,
}

/// Which cluster a drill breaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DrillTarget {
    /// One that the drill starts on the node's machine, and removes afterwards.
    #[default]
    Own,
    /// The local cluster of the node.
    This,
}

/// Which drill somebody wants, and how.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = DrillWish)]
pub struct DrillRequest {
    /// The name of a drill that ships.
    pub drill: String,
    /// Default: `own`.
    #[serde(default)]
    pub on: DrillTarget,
    /// The phase of faults shrinks to 12 s.
    #[serde(default)]
    pub brief: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum DrillStartError {
    #[error("no drill of this name ships with the program")]
    Unknown,
    #[error("this drill needs a cluster of its own")]
    NeedsOwnCluster,
    #[error("only a cluster of `holdfast cluster up` with at least three nodes is drilled from within")]
    NotLocal,
    #[error("run {0} has not ended, and drills run one at a time")]
    Busy(u64),
    #[error(transparent)]
    System(#[from] io::Error),
}

/// The runs that a node knows of. Every method reads or writes the disk.
#[derive(Clone, Debug)]
pub struct DrillRunStore {
    dir: PathBuf,
    /// The directory of the node's cluster, if a drill can work on it.
    cluster: Option<PathBuf>,
}

impl DrillRunStore {
    /// Of the node that works in this directory.
    pub fn for_data_dir(data_dir: &Path) -> Self {
        let local = local_cluster(data_dir);
        Self {
            dir: local.as_ref().map_or(data_dir, |(dir, _)| dir.as_path()).join("drills"),
            cluster: local.filter(|(_, nodes)| *nodes >= NODES_MIN).map(|(dir, _)| dir),
        }
    }

    /// Whether [`DrillTarget::This`] is within reach.
    pub fn can_target_this_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// The newest first.
    pub fn list(&self) -> Vec<DrillRun> {
        self.folders().iter().filter_map(RunDirectory::run).collect()
    }

    pub fn get(&self, id: u64) -> Option<RunDetail> {
        RunDirectory::at(&self.dir, id).detail()
    }

    /// Returns once the drill's process is there. `by`: who asks, for people to read.
    ///
    /// # Errors
    /// Nothing was started.
    pub fn start(&self, request: DrillRequest, by: String) -> Result<DrillRun, DrillStartError> {
        let drill = builtin_drills()?.iter().find(|drill| drill.name == request.drill);
        let drill = drill.ok_or(DrillStartError::Unknown)?;
        let cluster = match request.on {
            DrillTarget::Own => None,
            DrillTarget::This if !drill.anywhere => return Err(DrillStartError::NeedsOwnCluster),
            DrillTarget::This => Some(self.cluster.as_deref().ok_or(DrillStartError::NotLocal)?),
        };
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        // Two that ask at the same moment, also at two nodes, see each other.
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

    /// Asks the drill to undo its faults and to end, as Ctrl-C does. `None`: there is no such run.
    ///
    /// # Errors
    /// The drill could not be told.
    pub fn stop(&self, id: u64) -> io::Result<Option<DrillRun>> {
        let folder = RunDirectory::at(&self.dir, id);
        process::stop(&folder)?;
        Ok(folder.run())
    }

    /// The newest first.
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

/// Directory and number of nodes of the local cluster whose node works in `DIR/node-N/data`.
fn local_cluster(data_dir: &Path) -> Option<(PathBuf, usize)> {
    let data_dir = data_dir.canonicalize().ok()?;
    let dir = data_dir.parent()?.parent()?;
    let file: LocalClusterFile = serde_json::from_slice(&fs::read(dir.join("cluster.json")).ok()?).ok()?;
    let mut data_dirs = file.nodes.iter().filter_map(|node| node.data_dir().canonicalize().ok());
    let is_member = data_dirs.any(|path| path == data_dir);
    is_member.then(|| (dir.to_owned(), file.nodes.len()))
}
