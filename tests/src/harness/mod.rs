//! A local cluster of real processes for one test. It is started with the product binary, observed through its HTTP
//! API, disrupted with signals, and removed however the test ends.
//!
//! The harness treats the product as a black box. Every wait is for a condition and has a deadline. Harness failures
//! panic with their reason, because the test cannot continue without its cluster.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use actors::wire::cluster::{LocalClusterFile, NodeEntry};
use chaos::launcher::{
    log_tail, LaunchError, LaunchFailure, NewCluster, NodeLauncher, SupervisedNode, TemporaryCluster,
};
use chaos::process::ProcessHandle;
use chaos::target_cluster::cluster_file;
use nix::sys::signal::Signal;
use reqwest::{Method, RequestBuilder};
use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde_json::Value;
use simulator::clients::http::{BlockingHttpClient, HttpReply};
use tempfile::TempDir;
pub use test_wait::{as_soon_as, eventually, eventually_exceeds, eventually_true};

use crate::clients::dev::free_ports;
use crate::clients::http::TestHttpClient;

/// The default of `cluster up`.
pub const DEFAULT_SHARDS: u16 = 16;
/// The environment variable that enables fault leases.
pub const ALLOW_DRILLS: (&str, &str) = ("HOLDFAST_CHAOS_ALLOW_DRILLS", "true");
/// Leaves ports for nodes that are added later.
const PORTS_PER_CLUSTER: u16 = 100;

/// Only one cluster runs at a time in a test binary, because clusters compete for CPU.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// Number of repetitions of a test matrix: the variable `name` if it is set, otherwise `soak` under `make soak`
/// (HOLDFAST_SOAK=1), otherwise `quick`. No case is skipped.
pub fn count(name: &str, quick: u64, soak: u64) -> u64 {
    if let Ok(text) = std::env::var(name) {
        return text
            .parse()
            .unwrap_or_else(|_| panic!("{name} is {text:?}, not a number"));
    }
    if is_soak() {
        soak
    } else {
        quick
    }
}

/// Whether this is `make soak`, which runs one job at a time on the optimized build. Only then may a test assert speed.
pub fn is_soak() -> bool {
    std::env::var("HOLDFAST_SOAK").as_deref() == Ok("1")
}

/// Number of shards of a test cluster. With 4, each of three nodes still leads one, at a fraction of the CPU time.
pub fn shard_count(nodes: u16) -> u16 {
    if nodes <= 3 && !is_soak() {
        4
    } else {
        DEFAULT_SHARDS
    }
}

/// The binary under test.
pub fn program() -> PathBuf {
    if let Some(path) = std::env::var_os("HOLDFAST_BIN") {
        let path = PathBuf::from(path);
        assert!(
            path.is_file(),
            "HOLDFAST_BIN points to {}, which is not a file; `make build` creates it",
            path.display()
        );
        return path;
    }
    let here = std::env::current_exe().expect("a running program has a path");
    let beside = here
        .parent()
        .and_then(Path::parent)
        .expect("cargo keeps tests in target/release/deps");
    let path = beside.join("holdfast");
    assert!(
        path.is_file(),
        "{} is missing: run `make build`, or set HOLDFAST_BIN to the binary",
        path.display()
    );
    path
}

/// One node's response to `GET /api/v1/cluster`.
#[derive(Clone, Debug, Deserialize)]
pub struct HarnessClusterStatus {
    pub nodes: Vec<HarnessNodeStatus>,
    pub shards: Vec<HarnessShardStatus>,
    pub catalog: HarnessShardStatus,
    pub replication: u8,
    /// Replicas that are being moved.
    pub rebalance: Option<HarnessRebalanceStatus>,
    pub moves: Vec<Value>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct HarnessRebalanceStatus {
    pub replicas_total: u32,
    pub replicas_done: u32,
}

#[derive(Clone, Debug, Deserialize)]
pub struct HarnessNodeStatus {
    pub id: u64,
    pub state: String,
    pub leads: u32,
    pub fault: Option<String>,
    pub repaired: Option<String>,
    pub replicas: u32,
}

#[derive(Clone, Debug, Deserialize)]
pub struct HarnessShardStatus {
    pub id: u16,
    pub leader: Option<u64>,
    pub term: u64,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    pub target: Vec<u64>,
    pub applied: u64,
    pub committed: u64,
    pub fault: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
struct HarnessShardDigest {
    replicas: Vec<HarnessReplicaDigest>,
}

#[derive(Clone, Debug, Deserialize)]
struct HarnessReplicaDigest {
    node: u64,
    applied: Option<u64>,
    digest: Option<String>,
    error: Option<String>,
}

pub struct TestCluster {
    pub file: LocalClusterFile,
    supervised: Vec<SupervisedNode>,
    nodes: TemporaryCluster,
    http: BlockingHttpClient,
    _exclusive: MutexGuard<'static, ()>,
}

impl TestCluster {
    /// Starts `nodes` nodes and waits until every shard has a leader.
    pub fn up(nodes: u16) -> Self {
        Self::up_with(nodes, &[])
    }

    /// Like [`Self::up`], for tests in which each node must lead several shards.
    pub fn up_with_default_shards(nodes: u16) -> Self {
        Self::up_with_shards(nodes, DEFAULT_SHARDS, &[])
    }

    /// Like [`Self::up`], with environment variables for the nodes.
    pub fn up_with(nodes: u16, env: &[(&str, &str)]) -> Self {
        Self::up_with_shards(nodes, shard_count(nodes), env)
    }

    pub fn up_with_shards(nodes: u16, shards: u16, env: &[(&str, &str)]) -> Self {
        let exclusive = ONE_AT_A_TIME.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let root = TempDir::with_prefix("holdfast-test-").expect("a temporary directory");
        let dir = root.path().canonicalize().expect("the directory was just created");
        let launcher = NodeLauncher::new(Command::new(program()).envs(env.iter().copied()), &dir.join("cluster"));
        // Nodes are killed and paused, which would leave dead connections in a pool.
        let builder = reqwest::Client::builder().pool_max_idle_per_host(0);
        let mut cluster = Self {
            file: LocalClusterFile::default(),
            supervised: Vec::new(),
            nodes: TemporaryCluster { launcher, root },
            http: BlockingHttpClient::new(builder.timeout(Duration::from_secs(20)), None).expect("an HTTP client"),
            _exclusive: exclusive,
        };
        let new = NewCluster {
            nodes,
            shards: Some(shards),
            base_port: free_ports(PORTS_PER_CLUSTER),
            options: &[],
        };
        cluster.launch(|launcher| launcher.create(&new, None));
        cluster
    }

    fn launch(&mut self, action: impl FnOnce(&NodeLauncher) -> Result<(), LaunchError>) {
        let result = action(&self.nodes.launcher);
        self.reload();
        result.unwrap_or_else(|error| self.fail(&error.to_string()));
    }

    fn fail(&self, reason: &str) {
        let logs: Vec<String> = self.ids().into_iter().map(|id| self.log_tail(id)).collect();
        panic!("{reason}\n{}", logs.join("\n"));
    }

    pub fn dir(&self) -> &Path {
        &self.nodes.launcher.dir
    }

    pub fn ids(&self) -> Vec<u64> {
        self.file.nodes.iter().map(|node| node.id).collect()
    }

    pub fn mqtt(&self) -> Vec<SocketAddr> {
        self.file.nodes.iter().map(|node| node.mqtt).collect()
    }

    pub fn http(&self) -> Vec<SocketAddr> {
        self.file.nodes.iter().map(|node| node.http).collect()
    }

    pub fn node(&self, id: u64) -> &NodeEntry {
        self.file
            .nodes
            .iter()
            .find(|node| node.id == id)
            .unwrap_or_else(|| panic!("there is no node {id}"))
    }

    pub fn runtime(&self) -> &tokio::runtime::Runtime {
        &self.http.runtime
    }

    pub fn process(&self, id: u64) -> ProcessHandle {
        let pid = self.node(id).pid.unwrap_or_else(|| panic!("node {id} has no process"));
        ProcessHandle::from_pid(pid).unwrap_or_else(|error| panic!("node {id}: {error}\n{}", self.log_tail(id)))
    }

    /// Nodes whose process is running.
    pub fn running(&self) -> Vec<u64> {
        let is_running = |node: &&NodeEntry| {
            node.pid
                .and_then(|pid| ProcessHandle::from_pid(pid).ok())
                .is_some_and(|p| p.is_alive())
        };
        self.file.nodes.iter().filter(is_running).map(|node| node.id).collect()
    }

    /// Panics with their log tails if any nodes have exited.
    #[track_caller]
    pub fn assert_all_running(&self) {
        let running = self.running();
        let exited = self.ids().into_iter().filter(|id| !running.contains(id));
        let logs: Vec<String> = exited.map(|id| self.log_tail(id)).collect();
        assert!(logs.is_empty(), "a node has exited\n{}", logs.join("\n"));
    }

    /// Sends SIGKILL and waits until the process has exited.
    pub fn kill(&self, id: u64) {
        self.process(id)
            .kill()
            .unwrap_or_else(|error| panic!("failed to kill node {id}: {error}"));
    }

    /// Sends SIGKILL to all running nodes, then waits for them to exit.
    pub fn kill_all(&self) {
        let processes: Vec<ProcessHandle> = self.running().into_iter().map(|id| self.process(id)).collect();
        for process in &processes {
            process
                .signal(Signal::SIGKILL)
                .unwrap_or_else(|error| panic!("kill: {error}"));
        }
        for process in &processes {
            eventually_true("a killed process exits", Duration::from_secs(20), || {
                !process.is_alive()
            });
        }
    }

    pub fn pause(&self, id: u64) {
        self.process(id)
            .signal(Signal::SIGSTOP)
            .unwrap_or_else(|error| panic!("SIGSTOP of node {id}: {error}"));
    }

    pub fn resume(&self, id: u64) {
        self.process(id)
            .signal(Signal::SIGCONT)
            .unwrap_or_else(|error| panic!("SIGCONT of node {id}: {error}"));
    }

    /// Restarts a node and waits until it responds.
    pub fn start(&mut self, id: u64) {
        self.launch(|launcher| launcher.start(id));
    }

    /// Starts all stopped nodes and waits until every shard has a leader.
    pub fn start_all(&mut self) {
        self.launch(NodeLauncher::start_all);
    }

    /// Like [`Self::start_all`], for a cluster that may legitimately fail to start.
    pub fn try_start_all(&mut self) -> Result<(), String> {
        let started = self.try_command(&["cluster", "up", "--detach"]);
        self.reload();
        started
    }

    /// Stops a node gracefully.
    pub fn stop(&mut self, id: u64) {
        self.command(&["cluster", "stop", &id.to_string()]);
        self.reload();
    }

    /// Runs a CLI command against this cluster.
    pub fn command(&self, arguments: &[&str]) {
        self.try_command(arguments).unwrap_or_else(|reason| self.fail(&reason));
    }

    /// Like [`Self::command`], and returns its standard output.
    pub fn command_output(&self, arguments: &[&str]) -> String {
        self.command(arguments);
        fs::read_to_string(self.dir().with_extension("out")).unwrap_or_default()
    }

    /// Like [`Self::command`], and returns its JSON output.
    pub fn run_json(&self, arguments: &[&str]) -> Value {
        let output = self.command_output(&[arguments, &["--output", "json"]].concat());
        serde_json::from_str(&output).unwrap_or_else(|error| panic!("{arguments:?}: {error}: {output}"))
    }

    /// Starts a node directly from its configuration, as a supervisor would. It is killed with the cluster.
    pub fn supervise(&mut self, config: &Path) {
        let mut command = self.nodes.launcher.command();
        command.args(["node", "--config"]).arg(config).stdout(Stdio::null());
        let node = SupervisedNode::spawn(&mut command, &config.with_file_name("node.log"));
        self.supervised.push(node.expect("the binary starts"));
    }

    pub fn try_command(&self, arguments: &[&str]) -> Result<(), String> {
        let out = self.dir().with_extension("out");
        let stdout = File::create(&out).expect("the test's directory can be written");
        let launcher = &self.nodes.launcher;
        let result = launcher.run_with(arguments, |it| it.env("HOLDFAST_DIR", self.dir()).stdout(stdout));
        result.map(drop).map_err(|error| match &error.cause {
            LaunchFailure::Exited { status, output } => {
                let stdout = fs::read_to_string(&out).unwrap_or_default();
                format!("holdfast {}: {status}\n{stdout}{output}", error.command)
            }
            LaunchFailure::TimedOut(_) => error.to_string(),
            _ => panic!("{error}"),
        })
    }

    /// Reads `cluster.json` again, because pids change.
    pub fn reload(&mut self) {
        if self.dir().join("cluster.json").exists() {
            self.file = cluster_file(self.dir()).expect("a valid cluster.json");
        }
    }

    /// A client for node `id` with the operator's token.
    pub fn api(&self, id: u64) -> TestHttpClient {
        TestHttpClient::new(self.node(id).http, &self.file.token)
    }

    /// Installs a fault lease that outlasts the test.
    pub fn install_lease(&self, id: u64, name: &str, fault: &Value) {
        let lease = serde_json::json!({ "fault": fault, "ttl_ms": 600_000 }).to_string();
        let path = format!("/api/v1/chaos/leases/{name}");
        self.api(id).put(&path, lease).expect(200);
    }

    pub fn delete_lease(&self, id: u64, name: &str) {
        self.api(id).delete(&format!("/api/v1/chaos/leases/{name}")).expect(204);
    }

    /// A request to node `id` without a token.
    pub fn request(&self, id: u64, method: Method, path: &str, body: Option<&Value>) -> RequestBuilder {
        let url = format!("http://{}{path}", self.node(id).http);
        self.http.request(method, &url, body)
    }

    pub fn send(&self, request: RequestBuilder) -> Result<HttpReply, String> {
        self.http.send(request).map_err(|error| error.to_string())
    }

    /// Sends a request with the operator's token.
    pub fn call(&self, id: u64, method: Method, path: &str, body: Option<&Value>) -> Result<HttpReply, String> {
        self.send(self.request(id, method, path, body).bearer_auth(&self.file.token))
    }

    /// Like [`Self::call`], but fails unless the node responds with 2xx.
    pub fn call_ok(&self, id: u64, method: Method, path: &str, body: Option<&Value>) -> Result<HttpReply, String> {
        match self.call(id, method, path, body)? {
            reply if reply.is_success() => Ok(reply),
            reply => Err(format!("{path} at node {id}: {} {}", reply.status, reply.text())),
        }
    }

    pub fn get<T: DeserializeOwned>(&self, id: u64, path: &str) -> Result<T, String> {
        let reply = self.call_ok(id, Method::GET, path, None)?;
        serde_json::from_slice(&reply.body).map_err(|error| format!("node {id}: {error}"))
    }

    pub fn post(&self, id: u64, path: &str) -> Result<(), String> {
        self.call_ok(id, Method::POST, path, None).map(drop)
    }

    /// The cluster as node `id` sees it.
    pub fn status_of(&self, id: u64) -> Result<HarnessClusterStatus, String> {
        self.get(id, "/api/v1/cluster")
    }

    /// The cluster as the first responding node sees it.
    pub fn status(&self) -> Result<HarnessClusterStatus, String> {
        let mut last = "no node is running".to_owned();
        for id in self.running() {
            match self.status_of(id) {
                Ok(status) => return Ok(status),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Leader of each shard, indexed by shard id. Waits until every leader is a running node.
    pub fn leaders(&self) -> Vec<u64> {
        eventually("every shard has a leader", Duration::from_secs(60), || {
            let (status, running) = (self.status()?, self.running());
            let leader = |shard: &HarnessShardStatus| {
                let leader = shard.leader.filter(|id| running.contains(id));
                leader.ok_or_else(|| format!("shard {} is led by {:?}", shard.id, shard.leader))
            };
            let leaders: Vec<u64> = status.shards.iter().map(leader).collect::<Result<_, _>>()?;
            (leaders.len() == usize::from(self.file.shards))
                .then_some(leaders)
                .ok_or_else(|| format!("{} shards are listed", status.shards.len()))
        })
    }

    /// Waits until every shard has its preferred leader, and returns the terms.
    pub fn wait_for_preferred_leaders(&self) -> Vec<u64> {
        eventually("every shard has its preferred leader", Duration::from_secs(60), || {
            let shards = self.status()?.shards;
            let is_moving = |it: &&HarnessShardStatus| it.leader.is_none() || it.leader != it.target.first().copied();
            match shards.iter().find(is_moving) {
                Some(shard) => Err(format!("{shard:?}")),
                None => Ok(shards.iter().map(|shard| shard.term).collect()),
            }
        })
    }

    /// The node that leads the most shards.
    pub fn busiest_leader(&self) -> u64 {
        let leaders = self.leaders();
        let led = |id: &u64| leaders.iter().filter(|leader| *leader == id).count();
        self.ids().into_iter().max_by_key(led).expect("a cluster has nodes")
    }

    /// Checks that every shard has a running leader and that each node leads from one to an even share plus one.
    ///
    /// # Errors
    /// The number of leaders per node.
    pub fn leaders_are_spread(&self) -> Result<(), String> {
        let (leaders, running) = (self.status()?.shards, self.running());
        let led = |id: u64| leaders.iter().filter(|shard| shard.leader == Some(id)).count();
        let counts: BTreeMap<u64, usize> = running.iter().map(|id| (*id, led(*id))).collect();
        let share = usize::from(self.file.shards).div_ceil(running.len());
        let fair = counts.values().all(|count| (1..=share + 1).contains(count))
            && counts.values().sum::<usize>() == leaders.len();
        fair.then_some(())
            .ok_or_else(|| format!("leaders per node: {counts:?}"))
    }

    /// Asserts that all replicas of every shard have the same digest at the same index. Waits for lagging replicas;
    /// different digests at one index fail immediately.
    pub fn assert_digests_agree(&self, deadline: Duration) {
        let replicas = self.file.nodes.len().min(3);
        for shard in 0..self.file.shards {
            eventually(&format!("replicas of shard {shard} agree"), deadline, || {
                let node_id = *self.running().first().ok_or("no node is running")?;
                let path = format!("/api/v1/cluster/shards/{shard}/digest?timeout_ms=10000");
                let response: HarnessShardDigest = self.get(node_id, &path)?;
                let mut found: BTreeMap<u64, BTreeMap<String, u64>> = BTreeMap::new();
                for replica in &response.replicas {
                    match (&replica.digest, replica.applied) {
                        (Some(digest), Some(applied)) => {
                            found.entry(applied).or_default().insert(digest.clone(), replica.node);
                        }
                        _ => return Err(format!("node {} has no digest: {:?}", replica.node, replica.error)),
                    }
                }
                for (index, digests) in &found {
                    assert!(
                        digests.len() == 1,
                        "shard {shard} differs at index {index}: {response:?}"
                    );
                }
                let complete = response.replicas.len() == replicas && found.len() == 1;
                complete.then_some(()).ok_or_else(|| format!("{response:?}"))
            });
        }
    }

    /// Sum of a Prometheus counter of one node, over its labels.
    pub fn counter(&self, id: u64, name: &str) -> f64 {
        let reply = self.call(id, Method::GET, "/metrics", None);
        let page = reply.expect("the node serves its metrics").text();
        let value = |line: &str| -> Option<f64> {
            let rest = line.strip_prefix(name)?;
            rest.starts_with([' ', '{'])
                .then(|| rest.rsplit(' ').next()?.parse().ok())?
        };
        page.lines().filter_map(value).sum()
    }

    /// The end of a node's log, for failure messages.
    pub fn log_tail(&self, id: u64) -> String {
        log_tail(&self.node(id).log)
    }

    pub fn log_contains(&self, id: u64, text: &str) -> bool {
        fs::read(&self.node(id).log).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::thread::panicking() && std::env::var_os("HOLDFAST_KEEP").is_some() {
            self.nodes.root.disable_cleanup(true);
            eprintln!("kept for inspection: {}", self.nodes.root.path().display());
        }
    }
}

/// An HTTP client that bypasses proxies.
pub fn client(deadline: Duration) -> reqwest::Client {
    reqwest::Client::builder()
        .timeout(deadline)
        .no_proxy()
        .build()
        .expect("an HTTP client")
}
