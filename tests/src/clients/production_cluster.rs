//! Production nodes set up as an operator would: one configuration file and process each, with stdout separate from the
//! log. They are killed when the test ends.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use chaos::launcher::SupervisedNode;
use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::dev::{binary, free_ports};
use super::http::TestHttpClient;
use super::tools::{files_below, write_secret};

/// One to seven initial members of a production cluster.
pub struct ProductionCluster {
    children: Vec<Option<SupervisedNode>>,
    dir: TempDir,
    base: u16,
    starts: Vec<usize>,
}

impl ProductionCluster {
    /// Writes the configuration files. `more` is appended to each, and `security` to its `[security]` section.
    ///
    /// # Panics
    /// If a write fails.
    pub fn configure(nodes: u16, security: &str, more: &str) -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-founders-").tempdir();
        let cluster = Self {
            dir: dir.expect("a temporary directory"),
            base: free_ports(nodes * 10),
            children: (0..nodes).map(|_| None).collect(),
            starts: vec![0; usize::from(nodes)],
        };
        let member = |id: usize| {
            let [mqtt, http, peer] = cluster.ports(id);
            format!(
                "  {{ id = {id}, peer = \"{peer}\", mqtt = \"{mqtt}\", http = \"{http}\", zone = \"zone-{id}\" }},\n"
            )
        };
        let members: String = cluster.ids().map(member).collect();
        let replication = if nodes < 3 { 1 } else { 3 };
        for id in cluster.ids() {
            let [mqtt, http, peer] = cluster.ports(id);
            let text = format!(
                "[node]\nid = {id}\ndata_dir = \"data-{id}\"\nzone = \"zone-{id}\"\nworkers = 1\n\n\
                 [cluster]\nid = \"founders\"\nsecret = \"a-secret-of-this-test\"\nshards = 4\n\
                 replication = {replication}\nmembers = [\n{members}]\n\n\
                 [listen]\nmqtt = \"{mqtt}\"\nhttp = \"{http}\"\npeer = \"{peer}\"\n\n\
                 [security]\nmode = \"production\"\n{security}\n\n{more}\n"
            );
            write_secret(&cluster.config(id), &text);
        }
        cluster
    }

    fn ports(&self, id: usize) -> [SocketAddr; 3] {
        let first = self.base + 10 * (u16::try_from(id).expect("few") - 1);
        [0, 1, 2].map(|more| SocketAddr::from(([127, 0, 0, 1], first + more)))
    }

    pub fn ids(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.children.len()
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub fn config(&self, id: usize) -> PathBuf {
        self.path().join(format!("node-{id}.toml"))
    }

    pub fn data(&self, id: usize) -> PathBuf {
        self.path().join(format!("data-{id}"))
    }

    /// Starts a node with additional environment variables and returns immediately.
    ///
    /// # Panics
    /// If the binary cannot be started.
    pub fn start_with(&mut self, id: usize, variables: &[(&str, &str)]) {
        let start = self.starts[id - 1] + 1;
        self.starts[id - 1] = start;
        let file = |kind: &str| self.path().join(format!("node-{id}.{start}.{kind}"));
        let mut node = Command::new(binary());
        node.args(["node", "--config"])
            .arg(self.config(id))
            .envs(variables.iter().copied());
        node.stdout(File::create(file("out")).expect("created"));
        let child = SupervisedNode::spawn(&mut node, &file("log"));
        self.children[id - 1] = Some(child.expect("the binary starts"));
    }

    pub fn start(&mut self, id: usize) {
        self.start_with(id, &[]);
    }

    pub fn start_all(&mut self) {
        self.ids().for_each(|id| self.start(id));
    }

    /// Standard output and log of the node's latest run.
    pub fn output(&self, id: usize) -> (String, String) {
        let start = self.starts[id - 1];
        let file = |kind: &str| fs::read_to_string(self.path().join(format!("node-{id}.{start}.{kind}")));
        (file("out").unwrap_or_default(), file("log").unwrap_or_default())
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self, id: usize) {
        self.children[id - 1] = None;
    }

    /// Exit code of a node that exited on its own; `None` while it is running.
    pub fn exit_code(&mut self, id: usize) -> Option<i32> {
        let child = &mut self.children[id - 1].as_mut()?.child.0;
        child.try_wait().expect("a child of ours")?.code()
    }

    /// # Panics
    /// If the node is not running.
    pub fn signal(&self, id: usize, signal: Signal) {
        let node = self.children[id - 1].as_ref().expect("the node is running");
        let pid = Pid::from_raw(i32::try_from(node.child.0.id()).expect("a pid"));
        kill(pid, signal).expect("the node is running");
    }

    pub fn http(&self, id: usize, token: &str) -> TestHttpClient {
        TestHttpClient::new(self.ports(id)[1], token)
    }

    pub fn http_at(&self, id: usize) -> SocketAddr {
        self.ports(id)[1]
    }

    pub fn mqtt_at(&self, id: usize) -> SocketAddr {
        self.ports(id)[0]
    }

    /// The data files that contain one of the texts.
    pub fn files_with(&self, texts: &[&[u8]]) -> Vec<PathBuf> {
        let contains_any = |path: &PathBuf| {
            let bytes = fs::read(path).unwrap_or_default();
            let has = |text: &&[u8]| memchr::memmem::find(&bytes, text).is_some();
            texts.iter().any(has)
        };
        let files = self.ids().flat_map(|id| files_below(&self.data(id)));
        files.filter(contains_any).collect()
    }
}
