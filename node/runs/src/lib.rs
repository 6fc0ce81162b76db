//! Runs drills and load tests on an operator's request as separate processes, and reads their progress.
//!
//! A drill may kill the node that started it, so the node keeps no run state in memory. All state is in the run's
//! directory, which the nodes of a local cluster share. The drills themselves are implemented in the `chaos` crate.
#![allow(clippy::disallowed_methods)] // child processes need real time

mod folder;
mod process;
mod timeline;

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use actors::wire::cluster::LocalClusterFile;
use node_api::drills::{DrillRequest, DrillRun, DrillTarget, LoadTestRequest, RunDetail, RunKind};

use folder::{RunDirectory, RunMetadata};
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
    #[error("a load test has 1 to 5,000 devices, 1 to 20,000 messages per second, and lasts 5 to 600 s")]
    LoadOutOfRange,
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
        let (folder, files) = self.create_run(true)?;
        Ok(process::start(
            &folder,
            files,
            RunMetadata::new(RunKind::Drill, request, by),
            cluster,
        )?)
    }

    /// Like [`Self::start`], for a load test of the local cluster.
    ///
    /// # Errors
    /// No load test was started.
    pub fn start_load_test(&self, request: LoadTestRequest, by: String) -> Result<DrillRun, DrillStartError> {
        let LoadTestRequest {
            devices,
            rate,
            duration_secs,
        } = request;
        if !((1..=5_000).contains(&devices) && (1..=20_000).contains(&rate) && (5..=600).contains(&duration_secs)) {
            return Err(DrillStartError::LoadOutOfRange);
        }
        let cluster = self.cluster.as_deref().ok_or(DrillStartError::NotLocal)?;
        let (folder, files) = self.create_run(true)?;
        let name = format!("{devices} devices, {rate} messages per second");
        let scenario = format!(
            include_str!("load_test.toml.in"),
            name = name,
            devices = devices,
            rate = rate,
            ramp_secs = devices.div_ceil(200).max(2),
            duration_secs = duration_secs
        );
        fs::write(folder.path.join(process::SCENARIO_FILE), scenario)?;
        Ok(process::start(
            &folder,
            files,
            RunMetadata::new(RunKind::LoadTest, on_this_cluster(name), by),
            Some(cluster),
        )?)
    }

    /// Lists a run of this process in the console of the local cluster at `cluster`, which is its directory or its
    /// `cluster.json`. The run is in progress until the returned file is closed.
    ///
    /// Returns `None` if it is no local cluster of this user, or if a node has started the run and lists it already.
    pub fn register(cluster: &Path, kind: RunKind, name: &str, out: &Path) -> Option<File> {
        let cluster = cluster.canonicalize().ok()?;
        let cluster = if cluster.is_file() { cluster.parent()? } else { &cluster };
        let (store, out) = (
            Self {
                dir: cluster.join("drills"),
                cluster: None,
            },
            std::path::absolute(out).ok()?,
        );
        // The nodes could not use a directory that root has created.
        let is_own = cluster.join("cluster.json").metadata().ok()?.uid() == fs::metadata("/proc/self").ok()?.uid();
        if !is_own || out.starts_with(&store.dir) {
            return None;
        }
        // An earlier run with the same output directory would show the results of this one.
        let has_same_out = |folder: &&RunDirectory| {
            folder.run_metadata().is_some_and(|it| folder.out(&it) == out) && !folder.is_running()
        };
        let (folder, (running, _)) = store.create_run(false).ok()?;
        store
            .folders()
            .iter()
            .filter(has_same_out)
            .try_for_each(RunDirectory::remove)
            .ok()?;
        let metadata = RunMetadata::new(kind, on_this_cluster(name.to_owned()), "command line".to_owned());
        folder
            .write_metadata(&RunMetadata {
                external_out: Some(out),
                ..metadata
            })
            .ok()?;
        Some(running)
    }

    /// `report.html`, once the run has written it.
    pub fn report(&self, id: u64) -> Option<String> {
        RunDirectory::at(&self.dir, id).report()
    }

    /// Creates the directory of the next run. An exclusive run does not start beside another one that a node started.
    fn create_run(&self, is_exclusive: bool) -> Result<(RunDirectory, (File, File)), DrillStartError> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        // The directory lock serializes concurrent requests, including those on other nodes.
        let lock_file = File::open(&self.dir)?;
        lock_file.lock()?;
        let folders = self.folders();
        let conflicts = |folder: &&RunDirectory| {
            is_exclusive && folder.is_running() && folder.run_metadata().is_none_or(|it| it.external_out.is_none())
        };
        if let Some(other) = folders.iter().find(conflicts) {
            return Err(DrillStartError::Busy(other.id));
        }
        folders
            .iter()
            .skip(RETAINED_RUNS_MAX - 1)
            .filter(|folder| !folder.is_running())
            .try_for_each(RunDirectory::remove)?;
        let folder = RunDirectory::at(&self.dir, folders.first().map_or(1, |newest| newest.id + 1));
        let files = folder.create()?;
        Ok((folder, files))
    }

    /// Asks the drill to revert its faults and exit, like Ctrl-C. Returns `None` if the run does not exist.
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

fn on_this_cluster(name: String) -> DrillRequest {
    DrillRequest {
        drill: name,
        on: DrillTarget::This,
        brief: false,
    }
}

#[cfg(test)]
mod tests {
    use node_api::drills::RunState;

    use super::*;

    #[test]
    fn a_registered_run_is_neither_stopped_nor_evicted_and_its_files_stay() {
        let dir = tempfile::tempdir().unwrap();
        let register =
            |name: &str| DrillRunStore::register(dir.path(), RunKind::LoadTest, name, &dir.path().join(name));
        assert!(register("soak").is_none(), "the directory is not a cluster");
        fs::write(dir.path().join("cluster.json"), "{}").unwrap();
        fs::create_dir(dir.path().join("0")).unwrap();
        let store = DrillRunStore {
            dir: dir.path().join("drills"),
            cluster: None,
        };
        let _running = register("soak").unwrap();
        (0..20).for_each(|run| drop(register(&run.to_string())));
        assert_eq!(store.list().len(), RETAINED_RUNS_MAX + 1);
        assert_eq!(store.stop(1).unwrap().unwrap().state, RunState::Running);
        assert!(dir.path().join("0").exists() && store.create_run(true).is_ok());
    }
}
