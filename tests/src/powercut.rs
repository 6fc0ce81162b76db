//! Simulates a power failure of a local cluster: afterwards, a node's directory contains only what it had fsynced. Uses
//! the same preloaded library and procedure as the drills (`chaos::powercut`).

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

pub use chaos::powercut::{PowerCutLoss, ShimCounters, UnsyncedDataModel};

use crate::harness::TestCluster;

pub struct PowerCut {
    files: TempDir,
    env: Vec<(String, String)>,
    /// The data directory survives even if its parent was never synced.
    keeps_data_dir: bool,
}

impl PowerCut {
    /// Compiles the shim.
    pub fn prepare() -> Self {
        let files = tempfile::Builder::new()
            .prefix("holdfast-power-")
            .tempdir()
            .expect("a temporary directory");
        let env = chaos::powercut::prepare(files.path()).unwrap_or_else(|error| panic!("{error}"));
        Self {
            files,
            env,
            keeps_data_dir: true,
        }
    }

    /// Treats the data directory like any other entry: it is lost unless its parent directory was synced.
    #[must_use]
    pub fn require_data_dir_sync(mut self) -> Self {
        self.keeps_data_dir = false;
        self
    }

    /// Environment variables that run a node under the shim.
    pub fn env(&self) -> Vec<(String, String)> {
        self.env.clone()
    }

    /// Starts a cluster under the shim.
    pub fn cluster(&self, nodes: u16, env: &[(&str, &str)]) -> TestCluster {
        let shim = self.env.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        TestCluster::up_with(nodes, &shim.chain(env.iter().copied()).collect::<Vec<_>>())
    }

    fn mirror(&self, node: u64) -> PathBuf {
        chaos::powercut::mirror(self.files.path(), node)
    }

    /// Operations that a node's shim has counted so far.
    pub fn counted(&self, node: u64) -> ShimCounters {
        let counted = chaos::powercut::read_counters(&self.mirror(node));
        counted.unwrap_or_else(|error| panic!("node {node} does not run under the shim: {error}"))
    }

    /// Asserts that the shim saw writes and syncs, and no operation that it cannot track.
    pub fn assert_tracked(&self, node: u64) {
        let counted = self.counted(node);
        let problems = fs::read_to_string(self.mirror(node).join("problems")).unwrap_or_default();
        assert_eq!(counted.problems, 0, "node {node}: {problems}");
        let worked = counted.writes > 0 && counted.file_syncs > 0 && counted.dir_syncs > 0 && counted.bytes > 0;
        assert!(
            worked,
            "the shim of node {node} recorded too few operations: {counted:?}"
        );
    }

    /// Cuts the power of every node. All nodes must be stopped.
    pub fn cut(&self, cluster: &TestCluster, unsynced: UnsyncedDataModel) -> PowerCutLoss {
        assert!(
            cluster.running().is_empty(),
            "all nodes must be stopped before the power cut"
        );
        let mut lost = PowerCutLoss::default();
        for id in cluster.ids() {
            self.assert_tracked(id);
            lost.add(self.cut_node(id, &cluster.node(id).dir, unsynced));
        }
        lost
    }

    fn cut_node(&self, id: u64, dir: &Path, unsynced: UnsyncedDataModel) -> PowerCutLoss {
        let cut = chaos::powercut::cut(id, &self.mirror(id), dir, unsynced, self.keeps_data_dir);
        cut.unwrap_or_else(|error| panic!("{error}"))
    }
}
