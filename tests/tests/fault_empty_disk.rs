#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // tests run in real time
#![allow(clippy::unwrap_used, clippy::panic)] // a failed step fails the test
//! Hosts of a production cluster, with peer TLS and encryption, lose their disks. The simulation adds load, and crashes
//! during the rejoin.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use chaos::process::ChildGuard;
use holdfast_tests::clients::dev::{binary, exit_and_output, free_ports};
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::harness::eventually;
use reqwest::Method;

const DEVICE: &str = "/api/v1/devices/lamp-1";
const HOST_FILE: &str = "node.host";
const DEADLINE: Duration = Duration::from_secs(60);

/// Host N has the files `node-N` and, unless it was moved, the address 127.0.0.N.
struct ProductionHosts {
    running: BTreeMap<u8, ChildGuard>,
    dir: tempfile::TempDir,
    port: u16,
}

impl ProductionHosts {
    fn up() -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_ports(10));
        let mut hosts = Self {
            running: BTreeMap::new(),
            dir,
            port,
        };
        let nodes = "--node 127.0.0.1 --node 127.0.0.2 --node 127.0.0.3";
        let init = format!("cluster init --production --shards 2 --dir . --base-port {port} {nodes}");
        assert_eq!(hosts.run(&init).0, 0);
        (1..=3).for_each(|host| hosts.start(host));
        hosts.await_nodes(1, &[1, 2, 3]);
        hosts.http(1).put(DEVICE, "{}").expect(201);
        hosts
    }

    fn path(&self, host: u8, name: &str) -> PathBuf {
        self.dir.path().join(format!("node-{host}/{name}"))
    }

    fn token(&self) -> String {
        fs::read_to_string(self.dir.path().join("token")).unwrap()
    }

    fn http(&self, address: u8) -> TestHttpClient {
        TestHttpClient::new(([127, 0, 0, address], self.port + 1).into(), &self.token())
    }

    fn run(&self, words: &str) -> (i32, String) {
        let mut command = Command::new(binary());
        command.args(words.split(' ')).current_dir(self.dir.path());
        exit_and_output(&command.output().unwrap())
    }

    fn run_via(&self, address: u8, words: &str) -> (i32, String) {
        let (port, token) = (self.port + 1, self.token());
        self.run(&format!(
            "{words} --url http://127.0.0.{address}:{port} --token {token}"
        ))
    }

    /// Kills the host's process, if it has one, and starts another.
    fn start(&mut self, host: u8) {
        self.running.remove(&host);
        let mut command = Command::new(binary());
        command.args(["node", "--config"]).arg(self.path(host, "node.toml"));
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        self.running.insert(host, ChildGuard(child.unwrap()));
    }

    /// Kills the host's process, and keeps its disk under `name`.
    fn unmount(&mut self, host: u8, name: &str) {
        self.running.remove(&host);
        fs::rename(self.path(host, "data"), self.path(host, name)).unwrap();
    }

    fn start_with(&mut self, host: u8, name: &str) {
        fs::rename(self.path(host, name), self.path(host, "data")).unwrap();
        self.start(host);
    }

    #[track_caller]
    fn await_unready(&self, address: u8, reason: &str) {
        eventually(reason, DEADLINE, || {
            let reply = self.http(address).try_send(Method::GET, "/readyz", &[], Vec::new());
            let text = reply
                .filter(|it| it.status == 503)
                .ok_or("ready or down")?
                .json()
                .to_string();
            text.contains(reason).then_some(()).ok_or(text)
        });
    }

    #[track_caller]
    fn await_status(&self, address: u8, part: &str) {
        eventually(part, DEADLINE, || {
            let (code, text) = self.run_via(address, "status");
            (code != 0 && text.contains(part)).then_some(()).ok_or(text)
        });
    }

    /// Waits until the cluster is healthy and has exactly these nodes.
    #[track_caller]
    fn await_nodes(&self, address: u8, ids: &[u64]) {
        eventually(&format!("the nodes are {ids:?}"), DEADLINE, || {
            let (0, text) = self.run_via(address, "status") else {
                return Err(self.run_via(address, "status").1);
            };
            let view = self.http(address).get("/api/v1/cluster").json();
            let ready = view["nodes"].as_array().unwrap().iter();
            let ready = ready.map(|node| node["id"].as_u64().filter(|_| node["ready"] == true));
            ready.eq(ids.iter().copied().map(Some)).then_some(()).ok_or(text)
        });
    }
}

#[track_caller]
fn succeeds((code, output): (i32, String)) -> String {
    assert_eq!(code, 0, "{output}");
    output
}

#[test]
fn two_empty_hosts_wait_until_a_disk_returns() {
    let mut hosts = ProductionHosts::up();
    hosts.running.clear();
    hosts.unmount(1, "old");
    hosts.unmount(2, "old");
    // As on new machines.
    (1..=2).for_each(|host| fs::remove_file(hosts.path(host, HOST_FILE)).unwrap());
    // The second start finds directories that have an identity.
    for _ in 0..2 {
        (1..=2).for_each(|host| hosts.start(host));
        (1..=2).for_each(|host| hosts.await_unready(host, "waiting for nodes 3:"));
    }
    // The third disk is lost too, and only its host remembers the cluster.
    hosts.unmount(3, "old");
    hosts.start(3);
    (1..=3).for_each(|host| hosts.await_unready(host, "had another data directory"));
    hosts.unmount(3, "empty");
    hosts.start_with(3, "old");
    (1..=2).for_each(|host| hosts.await_unready(host, "has no majority without nodes"));
    hosts.await_status(3, "empty disk");

    hosts.unmount(2, "empty");
    hosts.start_with(2, "old");
    hosts.await_nodes(1, &[2, 3, 1_000_001]);
    hosts.http(1).get(DEVICE).expect(200);
    assert!(succeeds(hosts.run_via(3, "audit list")).contains("rejoin with an empty disk"));

    hosts.unmount(1, "new");
    hosts.start_with(1, "old");
    hosts.await_unready(1, "which node 1000001 has replaced");
    hosts.await_status(3, "old data directory of node 1");
    hosts.unmount(1, "old");
    succeeds(hosts.run("cert issue --dir ca --out node-1 --node 1 --ip 127.0.0.1"));
    hosts.start_with(1, "new");
    hosts.await_nodes(1, &[2, 3, 1_000_001]);
    succeeds(hosts.run_via(1, "cluster drain 1"));
    hosts.await_unready(1, "draining");

    hosts.unmount(1, "new");
    hosts.start(1);
    hosts.await_nodes(1, &[2, 3, 2_000_001]);
}

#[test]
fn moved_and_removed_hosts_rejoin_only_on_request() {
    let mut hosts = ProductionHosts::up();
    // A duplicate of host 2 at another address.
    fs::create_dir(hosts.path(9, "")).unwrap();
    let entries = fs::read_dir(hosts.path(2, "")).unwrap().flatten();
    for file in entries.filter(|entry| entry.path().is_file()) {
        fs::copy(file.path(), hosts.path(9, "").join(file.file_name())).unwrap();
    }
    let config = fs::read_to_string(hosts.path(9, "node.toml")).unwrap();
    fs::write(hosts.path(9, "node.toml"), config.replace("127.0.0.2", "127.0.0.9")).unwrap();
    hosts.start(9);
    hosts.await_unready(9, "node 2 had another data directory");
    let replace = "cluster replace 2 --dir . --node 127.0.0.5 --no-wait";
    assert!(hosts.run(replace).1.contains("node 2 is still running"));

    hosts.unmount(2, "old");
    hosts.await_status(1, "node 2");
    succeeds(hosts.run(replace));
    hosts.start(2);
    hosts.await_nodes(5, &[1, 3, 1_000_002]);
    hosts.running.remove(&9);

    succeeds(hosts.run("cluster invite --dir . --node 127.0.0.4"));
    hosts.start(4);
    hosts.await_nodes(4, &[1, 3, 4, 1_000_002]);
    hosts.unmount(4, "old");
    fs::write(hosts.path(4, "join-token"), "hfj-1-2-0123456789abcdef").unwrap();
    // The members call the old address, so nothing expects this process.
    let config = fs::read_to_string(hosts.path(4, "node.toml")).unwrap();
    fs::write(hosts.path(4, "node.toml"), config.replace("127.0.0.4", "127.0.0.8")).unwrap();
    hosts.start(4);
    hosts.await_unready(8, "node 4 had another data directory");
    fs::write(hosts.path(4, "node.toml"), config).unwrap();
    hosts.start(4);
    hosts.await_nodes(4, &[1, 3, 1_000_002, 1_000_004]);

    succeeds(hosts.run_via(1, "cluster remove 3"));
    hosts.unmount(3, "old");
    hosts.start(3);
    hosts.await_unready(3, "holdfast cluster replace 3");
    hosts.await_nodes(1, &[1, 1_000_002, 1_000_004]);
    succeeds(hosts.run_via(1, "cluster replace 3"));
    hosts.await_nodes(3, &[1, 1_000_002, 1_000_003, 1_000_004]);
    hosts.http(3).get(DEVICE).expect(200);
}
