//! Runs a local cluster of real processes through up, status, stop, start, drain, kill, up and down, and checks that
//! acknowledged data survives.
#![allow(clippy::disallowed_methods)] // real processes

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;
use serde_json::{json, Value};

use crate::common::{eventually, free_base_port, holdfast, run, text, CliRunResult};

struct LifecycleFixture {
    // Declared before the directory, so that the nodes stop before it is removed.
    down: ClusterShutdownGuard,
    dir: tempfile::TempDir,
}

/// Stops the nodes even if the test fails.
struct ClusterShutdownGuard(std::path::PathBuf);

impl Drop for ClusterShutdownGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in 1..=3 {
                let log = self.0.join(format!("node-{node}/node.log"));
                let log = fs::read_to_string(log).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                eprintln!(
                    "log of node {node} ends with\n{}",
                    lines[lines.len().saturating_sub(20)..].join("\n")
                );
            }
        }
        let _ = holdfast().args(["cluster", "down", "--dir", text(&self.0)]).output();
    }
}

impl LifecycleFixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("temp dir");
        let down = ClusterShutdownGuard(dir.path().join("c"));
        Self { down, dir }
    }

    fn path(&self) -> &Path {
        assert!(self.dir.path().exists());
        &self.down.0
    }

    fn cluster(&self, arguments: &[&str]) -> CliRunResult {
        run(holdfast()
            .arg("cluster")
            .args(arguments)
            .args(["--dir", text(self.path())]))
    }

    fn device(&self, arguments: &[&str]) -> CliRunResult {
        run(holdfast()
            .arg("device")
            .args(arguments)
            .args(["--dir", text(self.path())]))
    }

    fn pids(&self) -> Vec<Pid> {
        let file = fs::read(self.path().join("cluster.json")).expect("cluster.json");
        let file: Value = serde_json::from_slice(&file).expect("JSON");
        let nodes = file["nodes"].as_array().expect("nodes").iter();
        let pid = |node: &Value| node["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
        nodes.filter_map(pid).map(Pid::from_raw).collect()
    }

    /// Items missing from a support bundle, ignoring `/proc` files, which some kernels lack.
    fn missing_in_a_bundle(&self) -> Value {
        let file = self.dir.path().join("bundle.tar.gz");
        let mut command = holdfast();
        command.args(["support-bundle", "--output", "json", "--dir", text(self.path())]);
        let created = run(command.arg("--file").arg(&file)).assert_exit(0, &[]);
        let created: Value = serde_json::from_str(&created.stdout).expect("JSON");
        let missing = created["missing"].as_array().expect("a list").iter();
        let is_ours = |entry: &&Value| !entry["what"].as_str().is_some_and(|what| what.contains("/process/"));
        missing.filter(is_ours).cloned().collect()
    }

    fn status(&self, code: i32) -> Value {
        let result = self.cluster(&["status", "--output", "json"]).assert_exit(code, &[]);
        serde_json::from_str(&result.stdout).expect("JSON")
    }
}

#[test]
fn acknowledged_data_survives_the_cluster_lifecycle() {
    let local = LifecycleFixture::new();
    let (base, listeners) = free_base_port(30);
    drop(listeners);
    let base = base.to_string();
    local
        .cluster(&["up", "--nodes", "3", "--shards", "4", "--base-port", &base, "--detach"])
        .assert_exit(0, &[]);
    let status = local.status(0);
    assert_eq!(status["healthy"], true);
    assert_eq!(
        (status.get("rebalance"), status.get("moves")),
        (Some(&Value::Null), Some(&json!([])))
    );
    let mut status = holdfast();
    status.args(["cluster", "status", "--dir", text(local.path())]);
    run(status.env("HOLDFAST_TOKEN", "another-cluster's")).assert_exit(0, &[]);
    let created = local.cluster(&["token", "create"]).assert_exit(0, &["valid until"]);
    let is_token = created.stdout.starts_with("hfj-") && created.stdout.lines().count() == 1;
    assert!(is_token, "expected only the token: {}", created.stdout);
    assert_eq!(local.missing_in_a_bundle(), json!([]));
    local.device(&["create", "lamp"]).assert_exit(0, &[]);
    local
        .device(&["twin", "lamp", "--desired", r#"{"lit":true}"#])
        .assert_exit(0, &[]);

    local.cluster(&["drain", "2"]).assert_exit(0, &[]);
    let drained = local.status(0);
    assert_eq!(
        (&drained["nodes"][1]["state"], &drained["nodes"][1]["leads"]),
        (&"draining".into(), &0.into())
    );
    local.device(&["get", "lamp"]).assert_exit(0, &[]);
    local.cluster(&["undrain", "2"]).assert_exit(0, &[]);

    local.cluster(&["stop", "1"]).assert_exit(0, &[]);
    assert_eq!(local.pids().len(), 2);
    assert_eq!(local.status(69)["nodes"][0]["state"], "stopped");
    local.device(&["get", "lamp"]).assert_exit(0, &[]);
    local.cluster(&["start", "1"]).assert_exit(0, &[]);
    assert_eq!(local.pids().len(), 3);

    for pid in local.pids() {
        kill(pid, Signal::SIGKILL).expect("killed");
    }
    local.cluster(&["up", "--detach"]).assert_exit(0, &[]);
    let twin = local.device(&["twin", "lamp", "--output", "json"]).assert_exit(0, &[]);
    let twin: Value = serde_json::from_str(&twin.stdout).expect("JSON");
    assert_eq!(twin["desired"]["lit"], true);

    let before = local.pids();
    local.cluster(&["up", "--detach"]).assert_exit(0, &[]);
    assert_eq!(local.pids(), before, "running nodes are not restarted");
    local.cluster(&["down"]).assert_exit(0, &[]);
    assert!(local.pids().is_empty());
    assert!(before.iter().all(|pid| !is_running(*pid)), "no process is left");
}

/// Ctrl-C reaches only the command, because each node has its own process group.
#[test]
fn an_interrupted_start_leaves_no_node_behind() {
    let local = LifecycleFixture::new();
    let (base, listeners) = free_base_port(30);
    drop(listeners);
    let mut up = holdfast()
        .args(["cluster", "up", "--nodes", "3", "--shards", "4"])
        .args(["--base-port", &base.to_string(), "--dir", text(local.path())])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("started");
    eventually(|| local.path().join("cluster.json").exists() && local.pids().len() == 3);
    let nodes = local.pids();
    let pid = Pid::from_raw(i32::try_from(up.id()).expect("a pid"));
    kill(pid, Signal::SIGINT).expect("asked");
    assert_eq!(up.wait().expect("ended").code(), Some(0));
    assert!(nodes.iter().all(|pid| !is_running(*pid)), "no process is left");
}

#[test]
fn a_data_directory_of_another_node_or_cluster_is_refused() {
    let local = LifecycleFixture::new();
    let (base, listeners) = free_base_port(10);
    drop(listeners);
    local
        .cluster(&[
            "up",
            "--nodes",
            "1",
            "--shards",
            "1",
            "--base-port",
            &base.to_string(),
            "--detach",
        ])
        .assert_exit(0, &[]);
    local.cluster(&["down"]).assert_exit(0, &[]);
    let config = local.path().join("node-1/node.toml");
    let other = fs::read_to_string(&config)
        .expect("read")
        .replacen("[cluster]\nid = \"", "[cluster]\nid = \"x", 1)
        // A certificate for the other cluster would be rejected before the directory is.
        .replace("peer_mode = \"require\"\npeer_ca_file = \"../ca/ca.pem\"\n", "");
    fs::write(&config, other).expect("written");
    local
        .cluster(&["start", "1"])
        .assert_exit(74, &["node 1 exited during startup", "cluster"]);
}

/// `dev` without a directory serves, prints its endpoints, stops on a signal, and cleans up.
#[test]
fn dev_serves_immediately_and_cleans_up() {
    let temporary = tempfile::tempdir().expect("temp dir");
    let (base, listeners) = free_base_port(10);
    drop(listeners);
    let mut dev = holdfast()
        .args(["dev", "--base-port", &base.to_string()])
        .env("TMPDIR", temporary.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("started");
    let mut lines = BufReader::new(dev.stdout.take().expect("piped"));
    let mut output = String::new();
    while !output.contains("mosquitto_pub") && lines.read_line(&mut output).expect("readable") > 0 {}
    assert!(output.contains(&format!("mqtt://127.0.0.1:{base}")), "{output}");
    assert!(
        output.starts_with("holdfast is starting\n  token "),
        "the token is printed first: {output}"
    );
    let data = fs::read_dir(temporary.path())
        .expect("listed")
        .next()
        .expect("its directory")
        .expect("entry")
        .path();
    run(holdfast().args(["device", "create", "d", "--dir", text(&data)])).assert_exit(0, &[]);
    let pid = Pid::from_raw(i32::try_from(dev.id()).expect("a pid"));
    kill(pid, Signal::SIGTERM).expect("asked");
    lines.read_to_string(&mut output).expect("readable");
    assert_eq!(dev.wait().expect("ended").code(), Some(0));
    assert_eq!(fs::read_dir(temporary.path()).expect("listed").count(), 0);
}

/// Scripts wait for `/readyz` and then read the token from the output.
#[test]
fn dev_prints_json_before_it_is_ready() {
    let temporary = tempfile::tempdir().expect("temp dir");
    let (data, stdout) = (temporary.path().join("data"), temporary.path().join("stdout"));
    let (base, listeners) = free_base_port(10);
    drop(listeners);
    let mut dev = holdfast()
        .args([
            "dev",
            "--output",
            "json",
            "--data",
            text(&data),
            "--base-port",
            &base.to_string(),
        ])
        .stdout(fs::File::create(&stdout).expect("created"))
        .stderr(Stdio::null())
        .spawn()
        .expect("started");
    let is_ready = || -> std::io::Result<bool> {
        let mut stream = TcpStream::connect(("127.0.0.1", base + 1))?;
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
        let mut status = String::new();
        BufReader::new(stream).read_line(&mut status)?;
        Ok(status.starts_with("HTTP/1.1 200"))
    };
    eventually(|| is_ready().unwrap_or(false) || dev.try_wait().is_ok_and(|exit| exit.is_some()));
    let printed = fs::read_to_string(&stdout).expect("readable");
    dev.kill().expect("killed");
    dev.wait().expect("ended");
    let printed: Value = serde_json::from_str(&printed).expect("the output is one JSON document");
    assert!(printed["token"].is_string(), "{printed}");
}

fn is_running(pid: Pid) -> bool {
    u32::try_from(pid.as_raw()).is_ok_and(|pid| node_local::process::find_by_pid(pid).is_some())
}
