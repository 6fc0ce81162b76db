//! Starts clusters of the binary under test for one test and stops them with it.
//!
//! Only processes started here are killed, identified by pid and start time. Directories are temporary.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, Weak};

use chaos::launcher::{log_tail, NewCluster, NodeLauncher, TemporaryCluster};
use chaos::process::ProcessHandle;
use serde::Deserialize;
use tempfile::TempDir;

use super::http::TestHttpClient;
pub use crate::harness::program as binary;

/// Runs the binary to completion.
///
/// # Panics
/// If it cannot be started.
pub fn holdfast<S: AsRef<std::ffi::OsStr>>(args: &[S]) -> Output {
    Command::new(binary()).args(args).output().expect("the binary starts")
}

/// Exit code, and stdout and stderr combined.
pub fn exit_and_output(output: &Output) -> (i32, String) {
    let text = [&output.stdout[..], &output.stderr[..]].concat();
    (
        output.status.code().unwrap_or(-1),
        String::from_utf8_lossy(&text).into_owned(),
    )
}

/// Asserts the exit code, and returns stdout and stderr combined.
#[track_caller]
pub fn expect_exit(output: &Output, expected: i32) -> String {
    let (code, text) = exit_and_output(output);
    assert_eq!(code, expected, "{text}");
    text
}

/// Runs a command that must succeed, and returns stdout and stderr combined.
#[track_caller]
pub fn holdfast_ok(args: &[&str]) -> String {
    let (code, text) = exit_and_output(&holdfast(args));
    assert_eq!(code, 0, "{args:?}: {text}");
    text
}

/// Creates a certificate authority in `dir`.
pub fn init_ca(cluster: &str, dir: &Path) {
    holdfast_ok(&["cert", "init", "--cluster", cluster, "--dir", &dir.to_string_lossy()]);
}

/// Below the kernel's ephemeral port range.
const PORTS: Range<u16> = 20_000..32_000;

/// Returns a base port from which `count` ports are currently free. `make test` gives each test binary its own range
/// (`TESTS_PORTS`) to avoid conflicts.
///
/// # Panics
/// If the range has no free block.
pub fn free_ports(count: u16) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let own = std::env::var("TESTS_PORTS").ok().and_then(|text| {
        let (first, last) = text.split_once('-')?;
        Some(first.parse().ok()?..last.parse().ok()?)
    });
    let range = own.unwrap_or(PORTS);
    // Ports are reused only after the whole range has been allocated, regardless of the block sizes.
    let range_len = range.len() / 10 * 10;
    let start = std::process::id() as usize % 1_000 * 10;
    for _ in 0..1_000 {
        let offset = NEXT.fetch_add(count.next_multiple_of(10), Ordering::Relaxed);
        let position = (start + usize::from(offset)) % range_len;
        if position + usize::from(count) > range_len {
            continue;
        }
        let base = range.start + position as u16;
        if (base..base + count).all(can_bind) {
            return base;
        }
    }
    panic!("no {count} free ports in {range:?}");
}

/// Does not listen: a process that another thread is spawning holds a copy of the socket until it calls exec, and would
/// accept connections in place of the server under test.
fn can_bind(port: u16) -> bool {
    let socket = tokio::net::TcpSocket::new_v4().expect("a descriptor is available");
    socket
        .set_reuseaddr(true)
        .and_then(|()| socket.bind(([127, 0, 0, 1], port).into()))
        .is_ok()
}

/// One node as `cluster.json` describes it.
#[derive(Clone, Debug, Deserialize)]
pub struct DevClusterNode {
    pub id: u64,
    pub pid: Option<i32>,
    pub pid_started: Option<u64>,
    pub mqtt: SocketAddr,
    pub http: SocketAddr,
    pub peer: SocketAddr,
    pub ws: SocketAddr,
    pub mqtts: SocketAddr,
    pub https: SocketAddr,
    pub wss: SocketAddr,
    pub kafka: Option<SocketAddr>,
    pub amqp: Option<SocketAddr>,
    pub postgres: Option<SocketAddr>,
    pub dir: PathBuf,
    pub config: PathBuf,
    pub log: PathBuf,
}

#[derive(Clone, Debug, Deserialize)]
pub struct DevClusterFile {
    pub nodes: Vec<DevClusterNode>,
    /// CA certificate for clients of the TLS listeners.
    pub ca: PathBuf,
    pub token: String,
    pub shards: u16,
    pub replication: u8,
}

/// A running local cluster in a temporary directory.
pub struct DevCluster {
    nodes: TemporaryCluster,
}

impl DevCluster {
    /// Starts `nodes` nodes and returns when every shard has a leader.
    ///
    /// # Panics
    /// If they fail to start.
    pub fn up(nodes: u16) -> Self {
        Self::up_with(nodes, &[])
    }

    /// Like [`Self::up`], with environment variables for the nodes.
    pub fn up_with(nodes: u16, env: &[(&str, &str)]) -> Self {
        let shards = crate::harness::shard_count(nodes).to_string();
        Self::up_with_options(nodes, &["--shards", &shards], env)
    }

    /// Like [`Self::up_with`], with additional `cluster up` options.
    pub fn up_with_options(nodes: u16, options: &[&str], env: &[(&str, &str)]) -> Self {
        Self::up_with_spare_ports((nodes, 0), options, env)
    }

    /// Also reserves the ports of `spare` nodes that the test adds later.
    pub fn up_with_spare_ports((nodes, spare): (u16, u16), options: &[&str], env: &[(&str, &str)]) -> Self {
        let root = TempDir::with_prefix("holdfast-client-").expect("a temporary directory");
        let cluster = Self::own(root, env);
        let base_port = || free_ports((nodes + spare) * 10);
        let new = NewCluster {
            nodes,
            shards: None,
            base_port: base_port(),
            options,
        };
        let created = cluster.nodes.launcher.create(&new, (0..4).map(|_| base_port()));
        created.unwrap_or_else(|error| panic!("{error}"));
        cluster
    }

    /// Starts the existing cluster in a directory, with environment variables for the nodes.
    ///
    /// # Panics
    /// If it fails to start.
    pub fn start_in(dir: TempDir, env: &[(&str, &str)]) -> Self {
        let cluster = Self::own(dir, env);
        let started = cluster.nodes.launcher.start_all();
        started.unwrap_or_else(|error| panic!("{error}"));
        cluster
    }

    fn own(root: TempDir, env: &[(&str, &str)]) -> Self {
        let launcher = NodeLauncher::new(Command::new(binary()).envs(env.iter().copied()), root.path());
        let nodes = TemporaryCluster { launcher, root };
        Self { nodes }
    }

    /// A cluster shared by the tests of one file while any of them is running.
    #[track_caller]
    pub fn shared(nodes: u16) -> Arc<Self> {
        static SHARED: Mutex<BTreeMap<&str, Weak<DevCluster>>> = Mutex::new(BTreeMap::new());
        let file = std::panic::Location::caller().file();
        let mut shared = SHARED.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if let Some(running) = shared.get(file).and_then(Weak::upgrade) {
            return running;
        }
        let started = Arc::new(Self::up(nodes));
        shared.insert(file, Arc::downgrade(&started));
        started
    }

    pub fn path(&self) -> &Path {
        self.nodes.root.path()
    }

    /// Runs `holdfast cluster COMMAND … --dir`.
    pub fn run(&self, args: &[&str]) -> (i32, String) {
        self.cli(&[&["cluster"], args].concat())
    }

    /// Runs `holdfast ARGUMENTS --dir`.
    pub fn cli(&self, args: &[&str]) -> (i32, String) {
        exit_and_output(&self.output(args))
    }

    /// Like [`Self::cli`], for a command that must succeed.
    #[track_caller]
    pub fn cli_ok(&self, args: &[&str]) -> String {
        expect_exit(&self.output(args), 0)
    }

    /// Like [`Self::cli`], with stdout separate from stderr.
    pub fn output(&self, args: &[&str]) -> Output {
        holdfast(&[args, &["--dir", self.path().to_str().expect("a UTF-8 path")]].concat())
    }

    /// Runs `holdfast cert ARGUMENTS`, which must succeed, on the cluster's certificate authority.
    pub fn cert(&self, args: &[&str]) {
        let ca = self.path().join("ca");
        holdfast_ok(&[&["cert"], args, &["--dir", ca.to_str().expect("a UTF-8 path")]].concat());
    }

    /// Replaces the certificate files of node `id`.
    pub fn reissue_certificate(&self, id: usize) {
        let out = format!("--out={}", self.node(id).dir.display());
        let node = format!("--node={id}");
        self.cert(&["issue", &node, "--name=localhost", "--ip=127.0.0.1", &out]);
    }

    /// Runs a command that must succeed against this cluster, and returns its JSON output.
    #[track_caller]
    pub fn run_json(&self, arguments: &[&str]) -> serde_json::Value {
        let output = self.output(&[arguments, &["--output", "json"]].concat());
        expect_exit(&output, 0);
        serde_json::from_slice(&output.stdout).expect("the output is JSON")
    }

    /// # Panics
    /// If `cluster.json` cannot be read.
    pub fn file(&self) -> DevClusterFile {
        let text = std::fs::read_to_string(self.path().join("cluster.json")).expect("cluster.json");
        serde_json::from_str(&text).expect("cluster.json as documented")
    }

    /// Node `id`, starting at 1.
    pub fn node(&self, id: usize) -> DevClusterNode {
        self.file().nodes[id - 1].clone()
    }

    /// Client for the HTTP API of node `id`.
    pub fn http(&self, id: usize) -> TestHttpClient {
        let file = self.file();
        TestHttpClient::new(file.nodes[id - 1].http, &file.token)
    }

    pub fn kill(&self, id: usize) {
        let _ = self.process(id).map(|process| process.kill());
        super::eventually("the node exits", || (!self.is_running(id)).then_some(()));
    }

    fn process(&self, id: usize) -> Option<ProcessHandle> {
        let node = self.node(id);
        Some(ProcessHandle::from_parts(node.pid?.try_into().ok()?, node.pid_started?))
    }

    /// # Panics
    /// If the node fails to restart.
    pub fn start(&self, id: usize) {
        self.cli_ok(&["cluster", "start", &id.to_string()]);
    }

    /// Anonymous memory of node `id` in bytes; 0 if it is not running.
    pub fn anonymous_bytes(&self, id: usize) -> u64 {
        self.process(id).and_then(|it| it.anonymous_bytes()).unwrap_or(0)
    }

    pub fn is_running(&self, id: usize) -> bool {
        self.process(id).is_some_and(|process| process.is_alive())
    }

    pub fn log(&self, id: usize) -> String {
        let bytes = std::fs::read(self.node(id).log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Asserts that no node has logged a panic.
    ///
    /// # Panics
    /// With the log line, if one has.
    pub fn assert_no_panic(&self) {
        // Rust's default panic message, and the event of the node's panic hook in the text and JSON log formats.
        const MARKERS: [&str; 3] = ["panicked at", ": panic place=", r#""message":"panic""#];
        let is_panic = |line: &&str| MARKERS.iter().any(|marker| line.contains(marker));
        for node in self.file().nodes {
            let log = std::fs::read(&node.log).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            if let Some(line) = log.lines().find(is_panic) {
                panic!("node {}: {line}", node.id);
            }
        }
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if std::thread::panicking() && self.path().join("cluster.json").exists() {
            for node in self.file().nodes {
                eprintln!("{}", log_tail(&node.log));
            }
        }
    }
}
