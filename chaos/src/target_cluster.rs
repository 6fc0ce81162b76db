//! The cluster under test, as needed to inject and heal faults: the address of each node and, for a local cluster, its
//! directory and the binary that starts its nodes.
//!
//! PIDs change whenever a node starts, so they are read from `cluster.json` on demand.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub use actor_types::wire::cluster::{LocalClusterFile, NodeEntry};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use simulator::clients::http::{BlockingHttpClient, HttpReply};
use simulator::target::discovery::client_builder;

use crate::host_agent::node::ManagedNode;
use crate::launcher::{LaunchError, NodeLauncher};
use crate::process::{ProcessError, ProcessHandle};

/// Environment variables that may refer to a cluster other than the one in the directory.
const CLUSTER_SELECTION_VARS: [&str; 3] = ["HOLDFAST_URL", "HOLDFAST_TOKEN", "HOLDFAST_TENANT"];
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetCluster {
    /// The `holdfast` binary.
    pub program: PathBuf,
    /// An older binary that the cluster was started with.
    #[serde(default, rename = "former")]
    pub old_binary: Option<PathBuf>,
    /// Directory of a local cluster; `None` if the cluster is known only by address.
    pub dir: Option<PathBuf>,
    /// Environment variables for starting nodes.
    pub env: Vec<(String, String)>,
    pub token: String,
    /// The trusted root certificates. If set, all connections to the nodes use TLS.
    #[serde(default)]
    pub ca: Option<PathBuf>,
    /// The pods of the nodes, if the cluster runs on Kubernetes.
    #[serde(default)]
    pub kubernetes: Option<crate::kubernetes::KubernetesTarget>,
    pub nodes: Vec<TargetNode>,
    /// Directory of the power-cut library's mirrors, if it is preloaded.
    pub mirror: Option<PathBuf>,
    /// Directory of the per-node clock offsets, if the clock library is preloaded.
    #[serde(default)]
    pub clocks: Option<PathBuf>,
    /// The backup store directory, if the drill started the cluster and may destroy it.
    #[serde(default, rename = "depot")]
    pub backup_dir: Option<PathBuf>,
    /// The drill's small file system, if it has one.
    pub disk: Option<PathBuf>,
    /// Whether each node has its own address in the drill's network namespace.
    #[serde(default)]
    pub has_network: bool,
    /// Set inside `holdfast agent`: the node on its host, which is the only one that it controls.
    #[serde(default)]
    pub managed: Option<ManagedNode>,
    /// The cluster ID; empty until it is known. Prevents acting on a different cluster that has replaced this one.
    #[serde(default)]
    pub cluster: String,
    /// The test run that owns the drains of new faults and lists the others, if the cluster records one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test_run: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetNode {
    pub id: u64,
    /// `host:port`, or `https://host:port`.
    pub http: String,
    /// `host:port`.
    pub mqtt: String,
    /// `host:port` of MQTT over WebSocket, if the node has that listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ws: Option<String>,
    pub zone: String,
}

#[derive(Debug, thiserror::Error)]
pub enum TargetClusterError {
    #[error("node {node}: {source}")]
    Process {
        node: u64,
        #[source]
        source: ProcessError,
    },
    #[error("{0}")]
    Unknown(String),
    #[error(transparent)]
    Command(#[from] LaunchError),
    #[error("{path}: {source}")]
    File {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

impl TargetClusterError {
    pub fn file(path: &Path, source: std::io::Error) -> Self {
        Self::File {
            path: path.to_owned(),
            source,
        }
    }
}

/// The environment variable that makes expiry a noticeable load on a temporary aged cluster, unless the user has set it.
pub fn aged_retention() -> Option<(&'static str, String)> {
    const NAME: &str = "HOLDFAST_RETENTION_TELEMETRY_AGE";
    std::env::var_os(NAME).is_none().then(|| (NAME, "1d".to_owned()))
}

/// Reads `cluster.json`.
pub fn cluster_file(dir: &Path) -> Result<LocalClusterFile, TargetClusterError> {
    let path = dir.join("cluster.json");
    let bytes = fs::read(&path).map_err(|error| TargetClusterError::file(&path, error))?;
    serde_json::from_slice(&bytes).map_err(|error| TargetClusterError::file(&path, std::io::Error::other(error)))
}

impl TargetCluster {
    /// Loads a local cluster from its directory.
    pub fn local(program: &Path, dir: &Path, env: Vec<(String, String)>) -> Result<Self, TargetClusterError> {
        let dir = std::path::absolute(dir).map_err(|error| TargetClusterError::file(dir, error))?;
        let file = cluster_file(&dir)?;
        Ok(Self {
            program: program.to_owned(),
            env,
            token: file.token,
            nodes: file.nodes.iter().map(TargetNode::from).collect(),
            dir: Some(dir),
            cluster: file.cluster_id,
            ..Self::default()
        })
    }

    /// Reads the current `cluster.json`.
    fn file(&self) -> Result<LocalClusterFile, TargetClusterError> {
        let dir = self.directory()?;
        let file = cluster_file(dir)?;
        if self.cluster.is_empty() || self.cluster == file.cluster_id {
            Ok(file)
        } else {
            Err(TargetClusterError::Unknown(format!(
                "{} now contains a different cluster",
                dir.display()
            )))
        }
    }

    /// Whether the cluster's directory was deleted or now belongs to another cluster.
    pub fn is_replaced(&self) -> bool {
        let Some(dir) = &self.dir else { return false };
        match cluster_file(dir) {
            Ok(file) => !self.cluster.is_empty() && self.cluster != file.cluster_id,
            Err(_) => !dir.join("cluster.json").exists(),
        }
    }

    /// Whether both refer to the same cluster.
    pub fn is_same(&self, other: &TargetCluster) -> bool {
        if self.cluster.is_empty() || other.cluster.is_empty() {
            self.dir.is_some() && self.dir == other.dir
        } else {
            self.cluster == other.cluster
        }
    }

    /// The cluster's directory or address, for messages.
    pub fn location(&self) -> String {
        let address = || {
            self.nodes
                .first()
                .map_or("a cluster".to_owned(), |node| url(&node.http, ""))
        };
        self.dir.as_ref().map_or_else(address, |dir| dir.display().to_string())
    }

    pub fn directory(&self) -> Result<&Path, TargetClusterError> {
        let dir = self.dir.as_deref();
        dir.ok_or_else(|| {
            TargetClusterError::Unknown(
                "this cluster is known only by address, so its processes cannot be controlled".into(),
            )
        })
    }

    /// The node's current entry in `cluster.json`.
    pub fn entry(&self, id: u64) -> Result<NodeEntry, TargetClusterError> {
        let file = self.file()?;
        let found = file.nodes.into_iter().find(|node| node.id == id);
        found.ok_or_else(|| TargetClusterError::Unknown(format!("there is no node {id}")))
    }

    /// The current nodes of the cluster.
    pub fn current_nodes(&self) -> Vec<TargetNode> {
        match self.file() {
            Ok(file) => file.nodes.iter().map(TargetNode::from).collect(),
            Err(_) => self.nodes.clone(),
        }
    }

    pub fn node(&self, id: u64) -> Result<TargetNode, TargetClusterError> {
        let found = self.current_nodes().into_iter().find(|node| node.id == id);
        found.ok_or_else(|| TargetClusterError::Unknown(format!("there is no node {id}")))
    }

    /// The node's current process.
    pub fn process(&self, id: u64) -> Result<ProcessHandle, TargetClusterError> {
        if let Some(node) = &self.managed {
            return Ok(node.inspect()?.process);
        }
        let entry = self.entry(id)?;
        let not_running = || TargetClusterError::Unknown(format!("node {id} is not running"));
        let process = ProcessHandle::from_pid(entry.pid.ok_or_else(not_running)?)
            .map_err(|source| TargetClusterError::Process { node: id, source })?;
        // The PID may have been reused.
        let is_same = match entry.pid_started {
            Some(at) => at == process.started_ticks(),
            None => process.has_argument(&entry.config),
        };
        let same = is_same && process.is_alive();
        same.then_some(process).ok_or_else(not_running)
    }

    /// Runs `holdfast ARGUMENTS --dir DIR`. Commands are serialized, because they lock the directory.
    pub fn command(&self, arguments: &[&str]) -> Result<String, TargetClusterError> {
        static COMMAND_LOCK: std::sync::Mutex<()> = std::sync::Mutex::new(());
        let _guard = COMMAND_LOCK.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        self.command_concurrent(arguments)
    }

    /// Like [`TargetCluster::command`], but may run concurrently with other commands.
    pub fn command_concurrent(&self, arguments: &[&str]) -> Result<String, TargetClusterError> {
        // If there is no cluster yet, the command creates it.
        if !self.cluster.is_empty() {
            self.file()?;
        }
        self.command_at(self.directory()?, arguments)
    }

    /// Like [`TargetCluster::command_concurrent`], with a different `--dir`.
    pub fn command_at(&self, dir: &Path, arguments: &[&str]) -> Result<String, TargetClusterError> {
        Ok(self.launcher(&self.program, dir).run(arguments)?)
    }

    /// A launcher with the environment of this cluster's nodes.
    pub fn launcher(&self, program: &Path, dir: &Path) -> NodeLauncher {
        let mut command = Command::new(program);
        command.envs(self.env.iter().cloned());
        for name in CLUSTER_SELECTION_VARS {
            command.env_remove(name);
        }
        NodeLauncher::new(&command, dir)
    }
}

impl From<&NodeEntry> for TargetNode {
    fn from(entry: &NodeEntry) -> Self {
        Self {
            id: entry.id,
            http: entry.http.to_string(),
            mqtt: entry.mqtt.to_string(),
            ws: Some(entry.ws.to_string()),
            zone: entry.zone.clone(),
        }
    }
}

/// The error of a request to one node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// The connection failed, so the request had no effect.
    #[error("failed to connect to {0}")]
    Closed(String),
    #[error("status {0}: {1}")]
    Status(u16, String),
    /// The request may or may not have taken effect.
    #[error("no response: {0}")]
    Unknown(String),
}

/// A blocking HTTP client for requests to specific nodes. Each thread needs its own.
pub struct NodeHttpClient {
    http: BlockingHttpClient,
    ca: Option<PathBuf>,
    tenant: Option<String>,
    /// The test run that owns the rules that this client creates.
    pub test_run: Option<String>,
}

impl NodeHttpClient {
    pub fn new(site: &TargetCluster) -> Result<Self, TargetClusterError> {
        Self::build(Some(&site.token), site.ca.as_deref())
    }

    fn build(token: Option<&str>, ca: Option<&Path>) -> Result<Self, TargetClusterError> {
        let failed = |reason: String| TargetClusterError::Unknown(format!("failed to create an HTTP client: {reason}"));
        let builder = client_builder(ca).map_err(|error| failed(error.to_string()))?;
        let http = BlockingHttpClient::new(builder.connect_timeout(Duration::from_secs(2)), token);
        Ok(Self {
            http: http.map_err(|error| failed(error.to_string()))?,
            ca: ca.map(Path::to_owned),
            tenant: None,
            test_run: None,
        })
    }

    /// Creates a client with the same token, for another thread.
    pub fn try_clone(&self) -> Result<Self, TargetClusterError> {
        self.for_tenant(self.tenant.as_deref())
    }

    /// Creates a client with the same token whose requests apply to `tenant`.
    pub fn for_tenant(&self, tenant: Option<&str>) -> Result<Self, TargetClusterError> {
        Ok(Self {
            tenant: tenant.map(str::to_owned),
            ..Self::build(self.http.token.as_deref(), self.ca.as_deref())?
        })
    }

    /// Sends one request without retries. Returns `Null` if the response has no body.
    pub fn call(
        &self,
        method: &str,
        node: &str,
        path: &str,
        body: Option<&Value>,
        deadline: Duration,
    ) -> Result<Value, HttpError> {
        let method = reqwest::Method::from_bytes(method.as_bytes()).map_err(|e| HttpError::Unknown(e.to_string()))?;
        let request = self.http.request(method, &url(node, path), body);
        Ok(self.send(node, request.timeout(deadline))?.json())
    }

    /// # Errors
    /// See [`HttpError`]. A response that cannot be deserialized is `Unknown`.
    pub fn get<T: DeserializeOwned>(&self, node: &str, path: &str) -> Result<T, HttpError> {
        let value = self.call("GET", node, path, None, REQUEST_DEADLINE)?;
        serde_json::from_value(value).map_err(|error| HttpError::Unknown(error.to_string()))
    }

    pub fn post(&self, node: &str, path: &str) -> Result<Value, HttpError> {
        self.call("POST", node, path, None, REQUEST_DEADLINE)
    }

    /// Fetches a text response, such as `/metrics`.
    pub fn text(&self, node: &str, path: &str) -> Result<String, HttpError> {
        let request = self.http.request(reqwest::Method::GET, &url(node, path), None);
        Ok(self.send(node, request.timeout(REQUEST_DEADLINE))?.text())
    }

    fn send(&self, node: &str, request: reqwest::RequestBuilder) -> Result<HttpReply, HttpError> {
        let request = match &self.tenant {
            Some(tenant) => request.header("Holdfast-Tenant", tenant),
            None => request,
        };
        let request = match &self.test_run {
            Some(run) => request.header(node_api::test_runs::TEST_RUN_HEADER, run),
            None => request,
        };
        match self.http.send(request) {
            Ok(reply) if reply.is_success() => Ok(reply),
            Ok(reply) => Err(HttpError::Status(reply.status, detail(&reply.text()))),
            Err(error) if error.is_connect() => Err(HttpError::Closed(node.to_owned())),
            Err(error) => Err(HttpError::Unknown(error.to_string())),
        }
    }
}

pub(crate) fn url(node: &str, path: &str) -> String {
    let scheme = if node.contains("://") { "" } else { "http://" };
    format!("{scheme}{node}{path}")
}

/// The `detail` or `title` of a problem document, or else the start of the body.
fn detail(text: &str) -> String {
    let problem: Option<Value> = serde_json::from_str(text).ok();
    let message = problem.as_ref().and_then(|problem| {
        let detail = problem.get("detail").or_else(|| problem.get("title"));
        detail?.as_str()
    });
    message.unwrap_or(text).chars().take(300).collect()
}
