//! Tests the files of a local cluster: the format that external tools rely on, their permissions, and that nodes accept
//! them.
#![allow(clippy::disallowed_methods)] // real files and processes

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use node_local::directory::{ClusterDirectory, LocalClusterPlan};
use node_local::process::{find_by_pid, running};
use serde_json::Value;

use crate::common::{eventually, holdfast, holdfast_with, run, text};

fn create_cluster(path: &Path, nodes: u16) -> ClusterDirectory {
    let plan = LocalClusterPlan::new(18_830).with_nodes(nodes).with_shards(16);
    let directory = ClusterDirectory::plan_new(path, plan).expect("a plan");
    // Do not take the lock: a process forked by a concurrent test would inherit it and block commands.
    fs::create_dir(path).expect("made");
    directory.save().expect("saved");
    directory.write_node_files().expect("written");
    directory
}

#[test]
fn cluster_json_format_is_stable() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("c");
    create_cluster(&path, 3);
    let file = path.join("cluster.json");
    let read: Value = serde_json::from_slice(&fs::read(&file).expect("read")).expect("JSON");
    assert_eq!(
        (&read["shards"], &read["replication"]),
        (&Value::from(16), &Value::from(3))
    );
    assert!(read["token"].as_str().is_some_and(|token| token.len() >= 32));
    let second = &read["nodes"][1];
    let below = |name: &str| Value::from(path.join("node-2").join(name).to_str());
    for (key, expected) in [
        ("id", Value::from(2)),
        ("pid", Value::Null),
        ("mqtt", Value::from("127.0.0.1:18840")),
        ("http", Value::from("127.0.0.1:18841")),
        ("peer", Value::from("127.0.0.1:18842")),
        ("ws", Value::from("127.0.0.1:18843")),
        ("dir", Value::from(path.join("node-2").to_str())),
        ("config", below("node.toml")),
        ("log", below("node.log")),
    ] {
        assert_eq!(second[key], expected, "{key}");
    }
    assert_eq!(read["nodes"].as_array().map(Vec::len), Some(3));
}

#[test]
fn secrets_are_readable_only_by_owner() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("c");
    create_cluster(&path, 2);
    for name in [
        "cluster.json",
        "secret",
        "token",
        "node-1/node.toml",
        "node-2/node.toml",
    ] {
        let mode = fs::metadata(path.join(name)).expect(name).permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
}

#[test]
fn the_nodes_accept_their_files_and_agree() {
    for (nodes, replication) in [(1, 1), (2, 1), (3, 3), (4, 3), (5, 3)] {
        let dir = tempfile::tempdir().expect("temp dir");
        let directory = create_cluster(&dir.path().join("c"), nodes);
        assert_eq!(directory.file.replication, replication, "{nodes} nodes");
        for node in &directory.file.nodes {
            let file = fs::read_to_string(&node.config).expect("read");
            let (config, _) = node_config::parse(&node.config, &file, BTreeMap::new()).expect("accepted");
            assert_eq!(config.node.id, Some(node.id));
            assert_eq!(config.cluster.id, directory.file.cluster_id);
            assert_eq!(config.cluster.members.len(), usize::from(nodes));
            assert_eq!(
                config.security.operator_token.expect("given").0,
                directory.file.token.as_bytes()
            );
            assert_eq!((config.listen.mqtt, config.listen.peer), (node.mqtt, node.peer));
            assert_eq!(config.node.data_dir, node.data_dir());
            assert!(config.devices.auto_register);
        }
    }
}

/// If the file remained, it would later bootstrap a second cluster from an empty directory.
#[test]
fn init_creates_the_bootstrap_file() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("c");
    holdfast_with(&["cluster", "init", "--dir", text(&path)]).assert_exit(0, &[]);
    let config = ClusterDirectory::open(&path).expect("a cluster").file.nodes[0]
        .config
        .clone();
    let file = fs::read_to_string(&config).expect("read");
    let (config, _) = node_config::parse(&config, &file, BTreeMap::new()).expect("accepted");
    assert!(config.cluster.bootstrap_file.expect("named").exists());
}

#[test]
fn edited_config_is_kept_and_lost_secret_is_an_error() {
    let dir = tempfile::tempdir().expect("temp dir");
    let directory = create_cluster(&dir.path().join("c"), 1);
    let config = &directory.file.nodes[0].config;
    fs::write(config, "# mine").expect("written");
    directory.write_node_files().expect("written");
    assert_eq!(fs::read_to_string(config).expect("read"), "# mine");
    fs::create_dir(directory.file.nodes[0].data_dir()).expect("the node was started once");
    fs::remove_file(directory.path.join("secret")).expect("removed");
    let error = directory.write_node_files().expect_err("refused");
    assert!(error.to_string().contains("secret is missing"), "{error}");
}

#[test]
fn nodes_ports_and_shards_are_immutable() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("c");
    create_cluster(&path, 3);
    for (option, value) in [("--nodes", "5"), ("--base-port", "20000"), ("--shards", "8")] {
        let result = holdfast_with(&["cluster", "up", "--dir", text(&path), option, value]);
        result.assert_exit(65, &[option, "fixed when a cluster is created"]);
    }
}

#[test]
fn concurrent_commands_on_one_directory_are_rejected() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("c");
    create_cluster(&path, 1);
    let _lock = ClusterDirectory::lock(&path).expect("free");
    holdfast_with(&["cluster", "up", "--dir", text(&path)]).assert_exit(69, &["is locked"]);
    holdfast_with(&["cluster", "down", "--dir", text(&path)]).assert_exit(69, &["is locked"]);
}

#[test]
fn a_stopped_cluster_is_reported_as_such() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("c");
    create_cluster(&path, 3);
    let result = holdfast_with(&["cluster", "status", "--dir", text(&path), "--output", "json"]).assert_exit(69, &[]);
    let status: Value = serde_json::from_str(&result.stdout).expect("JSON");
    assert_eq!(status["healthy"], false);
    assert_eq!(status["nodes"][0]["state"], "stopped");
    assert_eq!(status["health_issues"], status["worries"]);
    let issues = status["worries"].to_string();
    assert!(issues.contains("holdfast cluster start 1 --dir"), "{issues}");
    holdfast_with(&["cluster", "stop", "1", "--dir", text(&path)]).assert_exit(0, &[]);
    holdfast_with(&["cluster", "down", "--dir", text(&path)]).assert_exit(0, &[]);
    holdfast_with(&["cluster", "stop", "4", "--dir", text(&path)]).assert_exit(64, &["there is no node 4", "1, 2, 3"]);
}

/// Spawns a stand-in process and records it as node 1 in `cluster.json`.
fn stand_in(directory: &mut ClusterDirectory, program: &str, arguments: &[&str]) -> std::process::Child {
    let child = std::process::Command::new(program)
        .args(arguments)
        .spawn()
        .expect("started");
    let process = find_by_pid(child.id()).expect("it runs");
    directory
        .record_process(1, Some((process.pid, process.started)))
        .expect("saved");
    child
}

fn recorded_pid(path: &Path) -> Option<u32> {
    ClusterDirectory::open(path).expect("a cluster").file.nodes[0].pid
}

#[test]
fn stop_terminates_process_and_clears_pid() {
    for command in [&["stop", "1"][..], &["down"]] {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("c");
        let mut directory = create_cluster(&path, 1);
        let mut child = stand_in(&mut directory, "sleep", &["600"]);
        let result = run(holdfast().arg("cluster").args(command).args(["--dir", text(&path)]));
        result.assert_exit(0, &[]);
        assert!(!child.wait().expect("ended").success(), "by a signal");
        assert_eq!(recorded_pid(&path), None);
    }
}

#[test]
fn a_paused_node_is_stopped_too() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("c");
    let mut directory = create_cluster(&path, 1);
    let mut child = stand_in(&mut directory, "sleep", &["600"]);
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id()).expect("a pid"));
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGSTOP).expect("paused");
    holdfast_with(&["cluster", "stop", "1", "--dir", text(&path)]).assert_exit(0, &[]);
    assert!(!child.wait().expect("ended").success());
}

/// A pid in `cluster.json` may have been reused; the start time distinguishes the processes.
#[test]
fn process_with_reused_pid_is_not_stopped() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("c");
    let mut directory = create_cluster(&path, 1);
    let mut unrelated = stand_in(&mut directory, "sleep", &["600"]);
    let process = find_by_pid(unrelated.id()).expect("it runs");
    directory
        .record_process(1, Some((process.pid, process.started - 1)))
        .expect("saved");
    let result = holdfast_with(&["cluster", "stop", "1", "--dir", text(&path)]).assert_exit(0, &[]);
    assert!(result.stdout.contains("is not running"), "{}", result.stdout);
    holdfast_with(&["cluster", "down", "--dir", text(&path)]).assert_exit(0, &[]);
    assert!(find_by_pid(process.pid).is_some(), "still there");
    unrelated.kill().and_then(|()| unrelated.wait()).expect("ended");
}

#[test]
fn a_running_node_is_not_started_again() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("c");
    let mut directory = create_cluster(&path, 1);
    let mut child = stand_in(&mut directory, "sleep", &["600"]);
    let result = holdfast_with(&["cluster", "start", "1", "--dir", text(&path)]).assert_exit(0, &[]);
    assert!(
        result
            .stdout
            .contains(&format!("is already running (pid {})", child.id())),
        "{}",
        result.stdout
    );
    child.kill().and_then(|()| child.wait()).expect("ended");
}

/// `cluster.json` may lack the pid after a crash between start and write; the lock identifies the process.
#[test]
fn unrecorded_node_is_found_by_its_lock() {
    let dir = tempfile::tempdir().expect("temp dir");
    let directory = create_cluster(&dir.path().join("c"), 1);
    let node = &directory.file.nodes[0];
    assert_eq!(running(node), None);
    fs::create_dir(node.data_dir()).expect("made");
    let lock = node_base::lock::acquire(&node.data_dir()).expect("free");
    assert_eq!(running(node).map(|found| found.pid), Some(std::process::id()));
    drop(lock);
    // A process forked by a concurrent test holds a copy of the lock until it calls exec.
    eventually(|| running(node).is_none());
}
