//! The cluster under drill, as whoever breaks and mends it needs it: how to reach each node, and on
//! a local cluster where its directory is and which program starts its nodes.
//!
//! Pids change whenever a node starts, so they are read from `cluster.json` when they are needed.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub use actors::wire::cluster::{LocalClusterFile, NodeEntry};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::process::{ProcessError, ProcessHandle};

/// Variables that may speak of another cluster than the one in the directory.
const CLUSTER_SELECTION_VARS: [&str; 3] = ["HOLDFAST_URL", "HOLDFAST_TOKEN", "HOLDFAST_TENANT"];
/// `cluster start`, `up` and `repair` have shorter deadlines of their own, but for repairs.
const COMMAND_DEADLINE: Duration = Duration::from_secs(180);
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetCluster {
    /// `holdfast` itself.
    pub program: PathBuf,
    /// An older version, with which the cluster began.
    #[serde(default)]
    pub former: Option<PathBuf>,
    /// Directory of a local cluster; `None`: known by address only.
    pub dir: Option<PathBuf>,
    /// Variables for nodes that are started.
    pub env: Vec<(String, String)>,
    pub token: String,
    pub nodes: Vec<TargetNode>,
    /// Where the preloaded library keeps what was synced, if the nodes run under it.
    pub mirror: Option<PathBuf>,
    /// Where the clocks of the nodes are, if a preloaded library gives them one each.
    #[serde(default)]
    pub clocks: Option<PathBuf>,
    /// Where it backs up to, if it is a drill's own that may be lost.
    #[serde(default)]
    pub depot: Option<PathBuf>,
    /// A small file system of the drill's own, if there is one.
    pub disk: Option<PathBuf>,
    /// The nodes have an address each, in a network namespace of the drill's own.
    #[serde(default)]
    pub has_network: bool,
    /// The cluster's id; empty while it is not known. Nothing is done to another one that has taken
    /// its place.
    #[serde(default)]
    pub cluster: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetNode {
    pub id: u64,
    /// `ip:port`.
    pub http: String,
    pub mqtt: String,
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
    #[error("holdfast {command}: {reason}")]
    Command { command: String, reason: String },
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

/// # Errors
/// It is missing, or is none.
pub fn cluster_file(dir: &Path) -> Result<LocalClusterFile, TargetClusterError> {
    let path = dir.join("cluster.json");
    let bytes = fs::read(&path).map_err(|error| TargetClusterError::file(&path, error))?;
    serde_json::from_slice(&bytes).map_err(|error| TargetClusterError::file(&path, std::io::Error::other(error)))
}

impl TargetCluster {
    /// A local cluster, from its directory.
    ///
    /// # Errors
    /// There is none.
    pub fn local(program: &Path, dir: &Path, env: Vec<(String, String)>) -> Result<Self, TargetClusterError> {
        let dir = std::path::absolute(dir).map_err(|error| TargetClusterError::file(dir, error))?;
        let file = cluster_file(&dir)?;
        Ok(Self {
            program: program.to_owned(),
            former: None,
            env,
            token: file.token,
            nodes: file.nodes.iter().map(TargetNode::from).collect(),
            dir: Some(dir),
            mirror: None,
            clocks: None,
            depot: None,
            disk: None,
            has_network: false,
            cluster: file.cluster_id,
        })
    }

    /// `cluster.json` as it is now.
    ///
    /// # Errors
    /// It is gone, or another cluster's.
    fn file(&self) -> Result<LocalClusterFile, TargetClusterError> {
        let dir = self.directory()?;
        let file = cluster_file(dir)?;
        match self.cluster.is_empty() || self.cluster == file.cluster_id {
            true => Ok(file),
            false => Err(TargetClusterError::Unknown(format!(
                "another cluster is in {} now",
                dir.display()
            ))),
        }
    }

    /// Whether its directory is gone, or another cluster's by now.
    pub fn is_replaced(&self) -> bool {
        let Some(dir) = &self.dir else { return false };
        match cluster_file(dir) {
            Ok(file) => !self.cluster.is_empty() && self.cluster != file.cluster_id,
            Err(_) => !dir.join("cluster.json").exists(),
        }
    }

    /// Whether both mean one cluster.
    pub fn is_same(&self, other: &TargetCluster) -> bool {
        match self.cluster.is_empty() || other.cluster.is_empty() {
            true => self.dir.is_some() && self.dir == other.dir,
            false => self.cluster == other.cluster,
        }
    }

    /// Its directory or an address, for people.
    pub fn location(&self) -> String {
        let address = || {
            self.nodes
                .first()
                .map_or("a cluster".to_owned(), |node| format!("http://{}", node.http))
        };
        self.dir.as_ref().map_or_else(address, |dir| dir.display().to_string())
    }

    /// # Errors
    /// It is known by address only.
    pub fn directory(&self) -> Result<&Path, TargetClusterError> {
        let dir = self.dir.as_deref();
        dir.ok_or_else(|| {
            TargetClusterError::Unknown("this cluster is known by address only: its processes are out of reach".into())
        })
    }

    /// As `cluster.json` has it now.
    ///
    /// # Errors
    /// There is no such node.
    pub fn entry(&self, id: u64) -> Result<NodeEntry, TargetClusterError> {
        let file = self.file()?;
        let found = file.nodes.into_iter().find(|node| node.id == id);
        found.ok_or_else(|| TargetClusterError::Unknown(format!("there is no node {id}")))
    }

    /// Everybody who is in the cluster now.
    pub fn current_nodes(&self) -> Vec<TargetNode> {
        match self.file() {
            Ok(file) => file.nodes.iter().map(TargetNode::from).collect(),
            Err(_) => self.nodes.clone(),
        }
    }

    /// # Errors
    /// There is no such node.
    pub fn node(&self, id: u64) -> Result<TargetNode, TargetClusterError> {
        let found = self.current_nodes().into_iter().find(|node| node.id == id);
        found.ok_or_else(|| TargetClusterError::Unknown(format!("there is no node {id}")))
    }

    /// The process that runs a node now.
    ///
    /// # Errors
    /// None does, or it is not on this host.
    pub fn process(&self, id: u64) -> Result<ProcessHandle, TargetClusterError> {
        let entry = self.entry(id)?;
        let not_running = || TargetClusterError::Unknown(format!("node {id} does not run"));
        let process = ProcessHandle::from_pid(entry.pid.ok_or_else(not_running)?)
            .map_err(|source| TargetClusterError::Process { node: id, source })?;
        // A pid alone may be somebody else's by now.
        let is_same = match entry.pid_started {
            Some(at) => at == process.started_ticks(),
            None => process.has_argument(&entry.config),
        };
        let same = is_same && process.is_alive();
        same.then_some(process).ok_or_else(not_running)
    }

    /// Runs `holdfast ARGUMENTS --dir DIR`, one at a time: they hold the directory's lock.
    ///
    /// # Errors
    /// It did not end well, with what it said.
    pub fn command(&self, arguments: &[&str]) -> Result<String, TargetClusterError> {
        static COMMAND_LOCK: std::sync::Mutex<()> = std::sync::Mutex::new(());
        let _guard = COMMAND_LOCK.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        self.command_concurrent(arguments)
    }

    /// As [`TargetCluster::command`], beside whatever else runs.
    ///
    /// # Errors
    /// As [`TargetCluster::command`].
    pub fn command_concurrent(&self, arguments: &[&str]) -> Result<String, TargetClusterError> {
        // Where none is yet, the command makes it.
        if !self.cluster.is_empty() {
            self.file()?;
        }
        self.command_at(self.directory()?, arguments)
    }

    /// As [`TargetCluster::command_concurrent`], with another `--dir`.
    ///
    /// # Errors
    /// As [`TargetCluster::command`].
    pub fn command_at(&self, dir: &Path, arguments: &[&str]) -> Result<String, TargetClusterError> {
        let failed = |reason: String| TargetClusterError::Command {
            command: arguments.join(" "),
            reason,
        };
        let log = std::env::temp_dir().join(format!(
            "holdfast-chaos-{}-{:?}.log",
            std::process::id(),
            std::thread::current().id()
        ));
        // Undoing must not fail for want of room for a log.
        let output = File::create(&log).or_else(|_| File::options().write(true).open("/dev/null"));
        let output = output.map_err(|error| TargetClusterError::file(&log, error))?;
        let errors = output
            .try_clone()
            .map_err(|error| TargetClusterError::file(&log, error))?;
        let mut command = Command::new(&self.program);
        command
            .args(arguments)
            .arg("--dir")
            .arg(dir)
            .envs(self.env.iter().map(|(name, value)| (name, value)));
        for name in CLUSTER_SELECTION_VARS {
            command.env_remove(name);
        }
        let child = command.stdin(Stdio::null()).stdout(output).stderr(errors).spawn();
        let mut child = child.map_err(|error| failed(error.to_string()))?;
        let deadline = Instant::now() + COMMAND_DEADLINE;
        let status = loop {
            match child.try_wait() {
                Ok(Some(status)) => break Some(status),
                Ok(None) if Instant::now() < deadline => std::thread::sleep(POLL),
                _ => {
                    let _ = child.kill();
                    let _ = child.wait();
                    break None;
                }
            }
        };
        let text = fs::read_to_string(&log).unwrap_or_default();
        let _ = fs::remove_file(&log);
        match status {
            Some(status) if status.success() => Ok(text),
            Some(status) => Err(failed(format!("{status}\n{}", tail(&text)))),
            None => Err(failed(format!("did not end within {COMMAND_DEADLINE:?}"))),
        }
    }
}

impl From<&NodeEntry> for TargetNode {
    fn from(entry: &NodeEntry) -> Self {
        Self {
            id: entry.id,
            http: entry.http.to_string(),
            mqtt: entry.mqtt.to_string(),
            zone: entry.zone.clone(),
        }
    }
}

fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(12)..].join("\n")
}

/// How a request to one node ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// Nobody listens: nothing was done.
    #[error("{0} does not listen")]
    Closed(String),
    #[error("status {0}: {1}")]
    Status(u16, String),
    /// It may have been done.
    #[error("no answer: {0}")]
    Unknown(String),
}

/// Requests to particular nodes, one at a time. Every thread has its own.
pub struct NodeHttpClient {
    client: reqwest::Client,
    runtime: tokio::runtime::Runtime,
    token: String,
}

impl NodeHttpClient {
    /// # Errors
    /// The system gives no runtime or no client.
    pub fn new(token: &str) -> Result<Self, TargetClusterError> {
        let failed = |reason: String| TargetClusterError::Unknown(format!("no HTTP client: {reason}"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let client = reqwest::Client::builder()
            .no_proxy()
            .connect_timeout(Duration::from_secs(2))
            .build();
        Ok(Self {
            client: client.map_err(|error| failed(error.to_string()))?,
            runtime: runtime.map_err(|error| failed(error.to_string()))?,
            token: token.to_owned(),
        })
    }

    /// For another thread.
    ///
    /// # Errors
    /// As [`NodeHttpClient::new`].
    pub fn try_clone(&self) -> Result<Self, TargetClusterError> {
        Self::new(&self.token)
    }

    /// One request, not tried again. `Null` when there was no body.
    ///
    /// # Errors
    /// See [`HttpError`].
    pub fn call(
        &self,
        method: &str,
        node: &str,
        path: &str,
        body: Option<&Value>,
        deadline: Duration,
    ) -> Result<Value, HttpError> {
        let method = reqwest::Method::from_bytes(method.as_bytes()).map_err(|e| HttpError::Unknown(e.to_string()))?;
        let base = if node.starts_with("http") {
            node.to_owned()
        } else {
            format!("http://{node}")
        };
        let mut request = self
            .client
            .request(method, format!("{base}{path}"))
            .bearer_auth(&self.token);
        if let Some(body) = body {
            request = request.json(body);
        }
        self.runtime.block_on(async {
            let response = request
                .timeout(deadline)
                .send()
                .await
                .map_err(|error| match error.is_connect() {
                    true => HttpError::Closed(node.to_owned()),
                    false => HttpError::Unknown(error.to_string()),
                })?;
            let status = response.status().as_u16();
            let text = response
                .text()
                .await
                .map_err(|error| HttpError::Unknown(error.to_string()))?;
            match status {
                200..=299 => Ok(serde_json::from_str(&text).unwrap_or(Value::Null)),
                _ => Err(HttpError::Status(status, detail(&text))),
            }
        })
    }

    /// # Errors
    /// See [`HttpError`]; an answer of another shape is `Unknown`.
    pub fn get<T: DeserializeOwned>(&self, node: &str, path: &str) -> Result<T, HttpError> {
        let value = self.call("GET", node, path, None, REQUEST_DEADLINE)?;
        serde_json::from_value(value).map_err(|error| HttpError::Unknown(error.to_string()))
    }

    /// # Errors
    /// See [`HttpError`].
    pub fn post(&self, node: &str, path: &str) -> Result<Value, HttpError> {
        self.call("POST", node, path, None, REQUEST_DEADLINE)
    }

    /// Text instead of JSON, such as `/metrics`.
    ///
    /// # Errors
    /// See [`HttpError`].
    pub fn text(&self, node: &str, path: &str) -> Result<String, HttpError> {
        let request = self.client.get(format!("http://{node}{path}")).bearer_auth(&self.token);
        let response = async {
            request
                .timeout(REQUEST_DEADLINE)
                .send()
                .await?
                .error_for_status()?
                .text()
                .await
        };
        self.runtime
            .block_on(response)
            .map_err(|error| HttpError::Unknown(error.to_string()))
    }
}

/// What a problem document says, or the beginning of anything else.
fn detail(text: &str) -> String {
    let problem: Option<Value> = serde_json::from_str(text).ok();
    let message = problem.as_ref().and_then(|problem| {
        let detail = problem.get("detail").or_else(|| problem.get("title"));
        detail?.as_str()
    });
    message.unwrap_or(text).chars().take(300).collect()
}
