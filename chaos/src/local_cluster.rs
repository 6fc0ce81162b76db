//! Temporary local cluster for one command (`demo`, `bench`): real node processes in a temporary directory.
//!
//! It adds the typed API client, and the queries that use it, to a cluster of the launcher.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use actor_types::wire::cluster::{LocalClusterFile, NodeEntry};
use node_api::client::ApiClient;
use tempfile::TempDir;

use crate::harness::{ClusterLauncher, HarnessError, Interrupt};
use crate::launcher::{NewCluster, NodeLauncher, TemporaryCluster};
use crate::ports::PortReservation;
use crate::process::ProcessHandle;
use crate::target_cluster::{aged_retention, cluster_file};

const REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// A running cluster. Dropping it kills the nodes.
pub struct LocalCluster {
    pub file: LocalClusterFile,
    nodes: TemporaryCluster,
    _ports: PortReservation,
    clients: Vec<ApiClient>,
    runtime: tokio::runtime::Runtime,
}

/// Options for the cluster to start.
#[derive(Clone, Debug, Default)]
pub struct LocalClusterOptions {
    pub nodes: u16,
    /// `None` selects the default of a local cluster.
    pub shards: Option<u16>,
    /// Whether the cluster has an archive, provided that the worker is installed.
    pub archive: bool,
    /// `None` selects free ports.
    pub base_port: Option<u16>,
    /// Do not delete the directory.
    pub keep: bool,
    /// Parent directory; `None` selects the system's temporary directory.
    pub parent: Option<PathBuf>,
    /// Additional environment variables for the nodes.
    pub env: Vec<(&'static str, String)>,
    /// Bytes of history per node to start with.
    pub aged: Option<u64>,
    /// Makes it an edge: the upstream URL and the token.
    pub edge_of: Option<(String, String)>,
}

impl LocalCluster {
    /// Starts the nodes and waits until every shard has a leader.
    pub fn up(
        launcher: &'static dyn ClusterLauncher,
        plan: LocalClusterOptions,
        interrupt: &Interrupt,
    ) -> Result<Self, HarnessError> {
        let ports = PortReservation::for_cluster(plan.base_port, plan.nodes)?;
        Self::up_on(ports, launcher, plan, interrupt)
    }

    /// Like [`Self::up`], for a caller that needs to know the ports first.
    pub fn up_on(
        ports: PortReservation,
        launcher: &'static dyn ClusterLauncher,
        plan: LocalClusterOptions,
        interrupt: &Interrupt,
    ) -> Result<Self, HarnessError> {
        // Cleanup identifies the nodes by the absolute paths in their command lines.
        let parent = std::path::absolute(plan.parent.unwrap_or_else(std::env::temp_dir))
            .map_err(|e| HarnessError::new("failed to resolve the cluster directory", e))?;
        let context = format!("failed to create a temporary directory in {}", parent.display());
        let mut root = TempDir::with_prefix_in("holdfast-", parent).map_err(|e| HarnessError::new(context, e))?;
        root.disable_cleanup(plan.keep);
        let dir = root.path().to_owned();
        let base_port = ports.base;
        let launcher_of = |binary: &dyn ClusterLauncher| {
            let env = plan.aged.and(aged_retention()).into_iter().chain(plan.env.clone());
            let mut launcher = NodeLauncher::new(binary.command().envs(env), &dir.join("cluster"));
            launcher.is_interrupted = interrupt.0.clone();
            launcher
        };
        let mut cluster = Self {
            file: LocalClusterFile::default(),
            nodes: TemporaryCluster {
                launcher: launcher_of(launcher),
                root,
            },
            _ports: ports,
            clients: Vec::new(),
            runtime: runtime()?,
        };
        if let Some((url, token)) = &plan.edge_of {
            let file = dir.join("edge-token");
            fs::write(&file, token).map_err(|error| HarnessError::new(file.display(), error))?;
            cluster.command(&[
                "edge",
                "init",
                "--upstream",
                url,
                "--token-file",
                &file.to_string_lossy(),
                "--base-port",
                &base_port.to_string(),
            ])?;
        }
        let no_archive = (!plan.archive && launcher.supports_archive()).then_some("--no-archive");
        let new = NewCluster {
            nodes: plan.nodes,
            shards: plan.shards,
            base_port,
            options: no_archive.as_slice(),
        };
        cluster.nodes.launcher.create(&new, None)?;
        if let Some(bytes) = plan.aged {
            launcher_of(launcher.current().unwrap_or(launcher)).run(&["cluster", "age", &bytes.to_string()])?;
        }
        cluster.reload()?;
        Ok(cluster)
    }

    pub fn dir(&self) -> &Path {
        &self.nodes.launcher.dir
    }

    pub fn mqtt(&self) -> Vec<SocketAddr> {
        self.file.nodes.iter().map(|node| node.mqtt).collect()
    }

    /// MQTT over TLS.
    pub fn mqtts(&self) -> Vec<SocketAddr> {
        self.file
            .nodes
            .iter()
            .filter_map(|node| Some(node.tls?.mqtts))
            .collect()
    }

    pub fn http(&self) -> Vec<SocketAddr> {
        self.file.nodes.iter().map(|node| node.http).collect()
    }

    pub fn runtime(&self) -> &tokio::runtime::Runtime {
        &self.runtime
    }

    /// One API client per node, in the order of `file.nodes`. Use them on [`Self::runtime`].
    pub fn clients(&self) -> &[ApiClient] {
        &self.clients
    }

    /// Creates an API client that contacts only `node`.
    pub fn new_client(&self, node: &NodeEntry, deadline: Duration) -> Result<ApiClient, HarnessError> {
        let client = ApiClient::new(vec![format!("http://{}", node.http)], &self.file.token);
        let client = client.map_err(|e| HarnessError::new(format!("node {}", node.id), e))?;
        Ok(client.with_deadline(deadline))
    }

    pub fn process(&self, id: u64) -> Result<ProcessHandle, HarnessError> {
        let node = self.node(id)?;
        let pid = node
            .pid
            .ok_or_else(|| HarnessError::Failed(format!("node {id} has no process")))?;
        ProcessHandle::from_pid(pid).map_err(|e| HarnessError::new(format!("node {id}"), e))
    }

    pub fn processes(&self) -> Result<Vec<ProcessHandle>, HarnessError> {
        self.file.nodes.iter().map(|node| self.process(node.id)).collect()
    }

    /// Restarts node `id` and waits until it is ready.
    pub fn start(&mut self, id: u64) -> Result<(), HarnessError> {
        self.nodes.launcher.start(id)?;
        self.reload()
    }

    /// Starts all stopped nodes and waits until every shard has a leader.
    pub fn start_all(&mut self) -> Result<(), HarnessError> {
        self.nodes.launcher.start_all()?;
        self.reload()
    }

    /// Returns a closure that starts node `id` from another thread. Call [`Self::reload`] afterwards.
    pub fn starter(&self, id: u64) -> impl FnOnce() -> Result<(), HarnessError> + Send + 'static {
        let launcher = self.nodes.launcher.clone();
        move || Ok(launcher.start(id)?)
    }

    /// The leader of each shard according to the first responding node; 0 if there is none.
    pub fn leaders(&self) -> Result<Vec<u64>, HarnessError> {
        let mut last = String::new();
        let is_running = |node: &NodeEntry| node.pid.is_some_and(|pid| ProcessHandle::from_pid(pid).is_ok());
        let nodes = self.file.nodes.iter().zip(&self.clients);
        for (_, client) in nodes.filter(|(node, _)| is_running(node)) {
            match self.runtime.block_on(client.cluster()) {
                Ok(status) => {
                    let mut leaders = vec![0; usize::from(self.file.shards)];
                    for shard in status.body.shards {
                        if let Some(slot) = leaders.get_mut(usize::from(shard.id)) {
                            *slot = shard.leader.unwrap_or(0);
                        }
                    }
                    return Ok(leaders);
                }
                Err(error) => last = error.to_string(),
            }
        }
        Err(HarnessError::new("failed to query shard leaders", last))
    }

    /// Sum of the terms of all shards, which increases with every election.
    pub fn terms(&self) -> Result<u64, HarnessError> {
        let mut last = String::new();
        for client in &self.clients {
            match self.runtime.block_on(client.cluster()) {
                Ok(status) => return Ok(status.body.shards.iter().map(|shard| shard.term).sum()),
                Err(error) => last = error.to_string(),
            }
        }
        Err(HarnessError::new("failed to query shard terms", last))
    }

    /// The node that leads the most shards, and their number.
    pub fn busiest_leader(&self) -> Result<(u64, usize), HarnessError> {
        let leaders = self.leaders()?;
        let count = |id: u64| leaders.iter().filter(|leader| **leader == id).count();
        let busiest = self
            .file
            .nodes
            .iter()
            .map(|node| (node.id, count(node.id)))
            .max_by_key(|(_, count)| *count);
        busiest
            .filter(|(_, count)| *count > 0)
            .ok_or_else(|| HarnessError::Failed("no shard has a leader".into()))
    }

    /// Sum of a Prometheus counter over all nodes; `None` when no node has it.
    pub fn counter(&self, name: &str) -> Option<f64> {
        let text = |client: &ApiClient| {
            let response = self.runtime.block_on(client.get("/metrics")).ok()?;
            Some(response.parse::<String>().ok()?.body)
        };
        let values: Vec<f64> = self
            .clients
            .iter()
            .filter_map(text)
            .flat_map(|text| counter_values(&text, name))
            .collect();
        (!values.is_empty()).then(|| values.iter().sum())
    }

    /// Total resident memory of all nodes, in bytes.
    pub fn resident_bytes(&self) -> Result<u64, HarnessError> {
        Ok(self.processes()?.iter().filter_map(ProcessHandle::resident_bytes).sum())
    }

    /// The sum of [`ProcessHandle::anonymous_bytes`] over all nodes.
    pub fn anonymous_bytes(&self) -> Result<u64, HarnessError> {
        Ok(self
            .processes()?
            .iter()
            .filter_map(ProcessHandle::anonymous_bytes)
            .sum())
    }

    /// Reads `cluster.json` again, because pids change.
    pub fn reload(&mut self) -> Result<(), HarnessError> {
        self.file = cluster_file(self.dir()).map_err(|error| HarnessError::Failed(error.to_string()))?;
        let clients = self
            .file
            .nodes
            .iter()
            .map(|node| self.new_client(node, REQUEST_DEADLINE));
        self.clients = clients.collect::<Result<_, _>>()?;
        Ok(())
    }

    fn node(&self, id: u64) -> Result<&NodeEntry, HarnessError> {
        let found = self.file.nodes.iter().find(|node| node.id == id);
        found.ok_or_else(|| HarnessError::Failed(format!("there is no node {id}")))
    }

    /// Runs `holdfast ARGUMENTS --dir DIR`.
    pub fn command(&self, arguments: &[&str]) -> Result<(), HarnessError> {
        Ok(self.nodes.launcher.run(arguments).map(drop)?)
    }

    /// Stops the cluster, which flushes its state, and returns the size of all state stores. Omits the logs, whose
    /// segments are preallocated.
    pub fn stop_and_measure_tables(&self) -> Result<u64, HarnessError> {
        // A digest makes every replica write its buffered rows, which a shutdown leaves to the log.
        for shard in actor_types::id::ShardMap::new(self.file.shards).shards() {
            let path = format!("/api/v1/cluster/shards/{}/digest", shard.0);
            let response = self.runtime.block_on(self.clients[0].get(&path));
            response.map_err(|error| HarnessError::new(&path, error))?;
        }
        self.command(&["cluster", "down"])?;
        let (mut bytes, failed) = (0, |error| HarnessError::new("failed to read the state stores", error));
        for node in &self.file.nodes {
            for entry in node.dir.join("data/state").read_dir().map_err(failed)? {
                let file = entry.map_err(failed)?.path();
                if file.extension().is_some_and(|it| it == "sst") {
                    bytes += file.metadata().map_err(failed)?.len();
                }
            }
        }
        Ok(bytes)
    }
}

fn runtime() -> Result<tokio::runtime::Runtime, HarnessError> {
    let built = tokio::runtime::Builder::new_current_thread().enable_all().build();
    built.map_err(|e| HarnessError::new("failed to create the async runtime", e))
}

/// Values of all series of one counter in Prometheus text format, regardless of labels.
fn counter_values(page: &str, name: &str) -> Vec<f64> {
    let value = |line: &str| {
        let rest = line.strip_prefix(name)?;
        rest.starts_with([' ', '{'])
            .then(|| rest.rsplit(' ').next()?.parse().ok())?
    };
    page.lines().filter_map(value).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// A metric whose name merely starts with the given name is not counted.
    #[test]
    fn counters_are_summed_over_labels() {
        let page = "# TYPE a_total counter\na_total{x=\"1 2\"} 3\na_total{x=\"2\"} 4.5\na_total_more 100\na_total 1\n";
        assert_eq!(counter_values(page, "a_total"), [3.0, 4.5, 1.0]);
    }
}
