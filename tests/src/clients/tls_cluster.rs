//! Three nodes from `cluster init --production` that, like nodes on other hosts, are reachable only over TLS. The test
//! itself listens at their advertised plaintext addresses, to detect any client that connects there.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use chaos::launcher::SupervisedNode;
use chaos::process::ChildGuard;
use serde_json::Value;
use tempfile::TempDir;

use super::dev::{binary, exit_and_output, free_ports};
use super::eventually;
use super::http::TestHttpClient;

pub struct TlsOnlyCluster {
    nodes: Vec<Option<SupervisedNode>>,
    plaintext_listeners: Vec<TcpListener>,
    /// Additional variables for every command.
    pub environment: Vec<(&'static str, std::ffi::OsString)>,
    base: u16,
    dir: TempDir,
}

impl TlsOnlyCluster {
    /// Generates the cluster in `plant` and waits until it is ready.
    pub fn start() -> Self {
        let mut cluster = Self {
            nodes: vec![None, None, None],
            plaintext_listeners: Vec::new(),
            environment: Vec::new(),
            base: free_ports(30),
            dir: tempfile::tempdir().expect("a temporary directory"),
        };
        let hosts = "--node 127.0.0.1 --node 127.0.0.2 --node 127.0.0.3";
        cluster.expect(0, &format!("cluster init --production --dir plant --shards 2 {hosts}"));
        for id in 1..=3 {
            cluster.move_listeners(id);
            cluster.start_node(id);
        }
        eventually("the cluster is healthy", || {
            let is_ready = |id| {
                let probe = format!("probe ready --url http://{}", cluster.http_address(id));
                cluster.command(&probe).output().is_ok_and(|run| run.status.success())
            };
            (1..=3).all(is_ready).then_some(())
        });
        cluster
    }

    fn port(&self, id: u16, offset: u16) -> u16 {
        self.base + 10 * (id - 1) + offset
    }

    fn http_address(&self, id: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 9], self.port(id, 1)))
    }

    /// Advertises every node as `localhost`, and binds its plaintext listeners to another loopback address.
    fn move_listeners(&mut self, id: u16) {
        let file = self.path(&format!("plant/node-{id}/node.toml"));
        let mut text = fs::read_to_string(&file).expect("the generated file");
        for node in 1..=3 {
            for (standard, offset) in [(1883, 0), (8080, 1), (7400, 2), (8883, 4), (8443, 5)] {
                let (old, port) = (format!("127.0.0.{node}:{standard}\""), self.port(node, offset));
                let bound = if offset < 2 { "127.0.0.9" } else { "127.0.0.1" };
                text = text.replace(&format!("{old},"), &format!("localhost:{port}\","));
                text = text.replace(&old, &format!("{bound}:{port}\""));
            }
        }
        fs::write(file, text).expect("written");
        for offset in [0, 1] {
            let listener = TcpListener::bind(("127.0.0.1", self.port(id, offset))).expect("a free port");
            listener.set_nonblocking(true).expect("a socket");
            self.plaintext_listeners.push(listener);
        }
    }

    pub fn start_node(&mut self, id: u16) {
        let log = self.path(&format!("node-{id}.log"));
        let mut node = self.command(&format!("node --config plant/node-{id}/node.toml"));
        let node = node.env("HOLDFAST_CHAOS_ALLOW_DRILLS", "true");
        let child = SupervisedNode::spawn(node.stdout(Stdio::null()), &log);
        self.nodes[usize::from(id) - 1] = Some(child.expect("the binary starts"));
    }

    pub fn kill_node(&mut self, id: u16) {
        self.nodes[usize::from(id) - 1] = None;
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn token(&self) -> String {
        fs::read_to_string(self.path("plant/token")).expect("the token")
    }

    /// The arguments that select the cluster by URL.
    pub fn url_arguments(&self, token: &str) -> String {
        let port = self.port(2, 5);
        format!("--url https://localhost:{port} --ca plant/ca/ca.pem --token {token}")
    }

    pub fn http(&self) -> TestHttpClient {
        TestHttpClient::new(self.http_address(1), &self.token())
    }

    pub fn devices(&self) -> Vec<Value> {
        let list = || self.http().get("/api/v1/devices?limit=1000").json();
        eventually("the devices are listed", || list()["items"].as_array().cloned())
    }

    /// A `holdfast` command in the test's directory, with its own journals.
    pub fn command(&self, arguments: &str) -> Command {
        // Under `nohup`, the program would inherit that SIGHUP is ignored.
        let mut command = Command::new("/usr/bin/env");
        command.arg("--default-signal=HUP").arg(binary());
        command.args(arguments.split(' ')).current_dir(self.dir.path());
        command.envs(self.environment.clone());
        command.env("HOLDFAST_WARDEN_STATE", self.path("state/chaos"));
        command
    }

    pub fn spawn(&self, arguments: &str) -> ChildGuard {
        let child = self
            .command(arguments)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        ChildGuard(child.expect("the binary starts"))
    }

    /// Runs a command and returns its output.
    ///
    /// # Panics
    /// If the exit code differs, or any client has connected in plain text.
    pub fn expect(&self, exit: i32, arguments: &str) -> String {
        let (code, output) = exit_and_output(&self.command(arguments).output().expect("the binary starts"));
        assert_eq!(code, exit, "{arguments}:\n{output}");
        for listener in &self.plaintext_listeners {
            assert!(listener.accept().is_err(), "{arguments}: connected in plain text");
        }
        output
    }
}
