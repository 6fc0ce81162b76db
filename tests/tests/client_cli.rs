#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Runs the binary with invalid arguments, files and directories. Each case must exit with the documented code and an
//! error that names the cause.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use holdfast_tests::clients::dev::{binary, exit_and_output, expect_exit, free_ports, holdfast, DevCluster};
use holdfast_tests::clients::{tools, wait_until};
use tempfile::TempDir;

const USAGE: i32 = 64;
const BAD_INPUT: i32 = 65;
const UNAVAILABLE: i32 = 69;
const DISK: i32 = 74;

/// A single node's directory with a valid configuration for tests to modify.
struct SingleNodeDir {
    dir: TempDir,
    base: u16,
}

impl SingleNodeDir {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("data")).unwrap();
        Self {
            dir,
            base: free_ports(3),
        }
    }

    fn text(&self) -> String {
        let base = self.base;
        let [mqtt, http, peer] = [base, base + 1, base + 2].map(|port| format!("127.0.0.1:{port}"));
        format!(
            "[node]\nid = 1\ndata_dir = \"data\"\n\n[cluster]\nid = \"lone\"\nsecret = \"0123456789abcdef\"\n\
             shards = 2\nreplication = 1\nmembers = [\n  \
             {{ id = 1, peer = \"{peer}\", mqtt = \"{mqtt}\", http = \"{http}\" }},\n]\n\n[listen]\n\
             mqtt = \"{mqtt}\"\nhttp = \"{http}\"\npeer = \"{peer}\"\n\n[security]\nmode = \"development\"\n\
             operator_token = \"0123456789abcdef\"\n"
        )
    }

    fn write(&self, text: &str) -> PathBuf {
        let file = self.dir.path().join("node.toml");
        fs::write(&file, text).unwrap();
        file
    }

    /// Runs the node, which must exit without being stopped.
    fn run_to_failure(&self, text: &str) -> (i32, String) {
        let file = self.write(text);
        exit_and_output(&holdfast(&["node".as_ref(), "--config".as_ref(), file.as_os_str()]))
    }
}

fn check(result: (i32, String), code: i32, parts: &[&str]) {
    let (got, printed) = result;
    assert_eq!(got, code, "{printed}");
    for part in parts {
        assert!(printed.contains(part), "{part:?} not found in: {printed}");
    }
    assert!(!printed.contains("panicked"), "{printed}");
}

#[test]
fn typos_exit_with_64_and_a_suggestion() {
    for (args, parts) in [
        (&["clutser", "up"][..], &["clutser", "cluster"][..]),
        (&["cluster", "statu"], &["status"]),
        (&["cluster", "up", "--node", "3"], &["--nodes"]),
        (&["cluster", "up", "--nodes", "0", "--dir", "x"], &["0"]),
        (&["device", "gett", "x"], &["get"]),
        (&["node"], &["--config"]),
        (&["dev", "--base-port", "70000"], &["70000"]),
        (&["--output", "xml", "cluster", "status"], &["json"]),
        (&[], &["Usage"]),
    ] {
        check(exit_and_output(&holdfast(args)), USAGE, parts);
    }
}

/// DESIGN.md §7.1: every command has an example.
#[test]
fn help_of_every_command_has_an_example() {
    for args in [
        &["--help"][..],
        &["cluster", "--help"],
        &["cluster", "up", "--help"],
        &["node", "--help"],
    ] {
        check(exit_and_output(&holdfast(args)), 0, &["xample"]);
    }
}

#[test]
fn invalid_config_exits_with_65_and_names_file_line_and_key() {
    let node_dir = SingleNodeDir::new();
    let text = node_dir.text();
    for (from, to, parts) in [
        ("id = 1\n", "id = 1\ncolour = \"red\"\n", &["node.toml:3", "colour"][..]),
        ("[listen]", "[lisen]", &["node.toml:", "lisen"]),
        ("shards = 2", "shards = 0", &["node.toml:8", "shards", "1 to 1024"]),
        ("shards = 2", "shards = 5000", &["node.toml:8", "shards"]),
        ("shards = 2", "shards = \"many\"", &["node.toml:8", "shards"]),
        ("replication = 1", "replication = 3", &["replication"]),
        ("id = 1\n", "id = 9\n", &["node.id", "9"]),
        ("secret = \"0123456789abcdef\"", "secret = \"short\"", &["secret"]),
        ("mode = \"development\"", "mode = \"open\"", &["mode"]),
        ("[node]", "[node", &["node.toml:1"]),
    ] {
        assert!(text.contains(from), "{from}");
        let changed = text.replacen(from, to, 1);
        check(node_dir.run_to_failure(&changed), BAD_INPUT, parts);
        let file = node_dir.dir.path().join("node.toml");
        let checked = exit_and_output(&holdfast(&["config".as_ref(), "check".as_ref(), file.as_os_str()]));
        check(checked, BAD_INPUT, parts);
    }
    let open = text.replace("127.0.0.1:", "0.0.0.0:");
    check(
        node_dir.run_to_failure(&open),
        BAD_INPUT,
        &["listen", "0.0.0.0", "can be reached from other machines"],
    );
    let unsafe_fsync = format!("{text}\n[storage]\nunsafe_skip_log_fsync = true\n");
    check(
        node_dir.run_to_failure(&unsafe_fsync),
        BAD_INPUT,
        &["unsafe_skip_log_fsync"],
    );
    let missing = node_dir.dir.path().join("nowhere.toml");
    let printed = exit_and_output(&holdfast(&["node".as_ref(), "--config".as_ref(), missing.as_os_str()]));
    assert!([BAD_INPUT, DISK].contains(&printed.0), "{printed:?}");
    assert!(printed.1.contains("nowhere.toml"), "{printed:?}");
}

#[test]
fn missing_parent_directory_exits_with_74() {
    let node_dir = SingleNodeDir::new();
    let text = node_dir
        .text()
        .replace("data_dir = \"data\"", "data_dir = \"no/such/place\"");
    check(node_dir.run_to_failure(&text), DISK, &["no/such/place"]);
}

#[test]
fn port_in_use_exits_with_69() {
    let node_dir = SingleNodeDir::new();
    let port = node_dir.base + 1;
    let _taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    check(
        node_dir.run_to_failure(&node_dir.text()),
        UNAVAILABLE,
        &[&port.to_string()],
    );
}

/// The node reports an unwritable data directory. Root bypasses permissions, so as root the test switches to the
/// `nobody` user.
#[test]
fn permission_denied_exits_with_74() {
    let node_dir = SingleNodeDir::new();
    let data = node_dir.dir.path().join("data");
    fs::set_permissions(&data, fs::Permissions::from_mode(0o500)).unwrap();
    let file = node_dir.write(&node_dir.text());
    let mut command = if tools::is_root() {
        for readable in [node_dir.dir.path(), &file] {
            fs::set_permissions(readable, fs::Permissions::from_mode(0o755)).unwrap();
        }
        // The binary may be in a directory that `nobody` cannot read. Use `cp`, not `fs::copy`: a process spawned
        // concurrently by another test would inherit the open write handle and prevent the copy from being executed.
        let copy = node_dir.dir.path().join("holdfast");
        let copied = Command::new("cp").arg("-p").arg(binary()).arg(&copy).output().unwrap();
        check(exit_and_output(&copied), 0, &[]);
        let mut command = Command::new(tools::require("setpriv", "util-linux"));
        command
            .args(["--reuid=65534", "--regid=65534", "--clear-groups"])
            .arg(copy);
        command
    } else {
        Command::new(binary())
    };
    let output = command.args(["node", "--config"]).arg(&file).output().unwrap();
    check(exit_and_output(&output), DISK, &["data", "ermission denied"]);
}

/// The disk is full at startup. A file size limit simulates this, because the same write fails.
#[test]
fn full_disk_at_start_exits_with_74() {
    let node_dir = SingleNodeDir::new();
    let file = node_dir.write(&node_dir.text());
    // Ignore SIGXFSZ so that the write fails with EFBIG instead of killing the process.
    let script = "trap '' XFSZ; ulimit -f 0; exec \"$0\" node --config \"$1\"";
    let mut command = Command::new("bash");
    let output = command.args(["-c", script]).arg(binary()).arg(&file).output().unwrap();
    check(exit_and_output(&output), DISK, &["error"]);
}

/// The disk is really full at startup: a 512 KiB tmpfs in a private mount namespace, which requires root.
#[test]
fn full_file_system_at_start_exits_with_74() {
    let unshare = tools::require("unshare", "util-linux");
    let mount = "mount -t tmpfs -o size=512k holdfast-test \"$0\"";
    let node_dir = SingleNodeDir::new();
    let data = node_dir.dir.path().join("data");
    let run = |script: &str, more: &[&Path]| {
        let mut command = Command::new(&unshare);
        command
            .args(["--mount", "bash", "-c", script])
            .arg(&data)
            .args(more)
            .output()
            .unwrap()
    };
    if !run(mount, &[]).status.success() {
        // Without mount privileges, only the file size limit test above covers this case.
        eprintln!("not tested: mounting a file system is not allowed here");
        return;
    }
    let file = node_dir.write(&node_dir.text());
    let fill = format!(
        "{mount} && head -c 500000 /dev/zero > \"$0/filler\"; mkdir \"$0/node\"; exec \"$1\" node --config \"$2\""
    );
    let text = node_dir.text().replace("\"data\"", "\"data/node\"");
    fs::write(&file, text).unwrap();
    let printed = expect_exit(&run(&fill, &[&binary(), &file]), DISK);
    assert!(printed.contains("error") && !printed.contains("panicked"), "{printed}");
}

fn data_of(cluster: &DevCluster, id: usize) -> PathBuf {
    cluster.node(id).dir.join("data")
}

/// Starts node `id` directly and returns its exit code and output; the start must fail.
fn run_to_failure(cluster: &DevCluster, id: usize) -> (i32, String) {
    let config = cluster.node(id).config;
    exit_and_output(&holdfast(&["node".as_ref(), "--config".as_ref(), config.as_os_str()]))
}

fn wait_serving(cluster: &DevCluster, id: usize, device: &str) {
    wait_until("a write is acknowledged", || {
        let path = format!("/api/v1/devices/{device}");
        let response = cluster.http(id).put(&path, "");
        [200, 201].contains(&response.status)
    });
}

fn swap(a: &Path, b: &Path) {
    let aside = a.with_extension("aside");
    fs::rename(a, &aside).unwrap();
    fs::rename(b, a).unwrap();
    fs::rename(&aside, b).unwrap();
}

/// A data directory of another node or cluster is rejected with the reason, and the other nodes keep serving.
/// `fault_corruption.rs` covers corrupt and wiped directories.
#[test]
fn foreign_directories_are_refused() {
    let cluster = DevCluster::up(3);
    for n in 0..200 {
        let path = format!("/api/v1/devices/row-{n}/telemetry");
        cluster.http(1).register(&format!("row-{n}"));
        cluster
            .http(1)
            .post(&path, format!("\"{}\"", "x".repeat(1000)))
            .expect(201);
    }
    let mut keys = 0..;
    let mut others_serve = || wait_serving(&cluster, 1, &format!("still-{}", keys.next().unwrap()));

    cluster.kill(3);
    // Data directory of another cluster.
    let other = DevCluster::up(1);
    other.kill(1);
    swap(&data_of(&cluster, 3), &data_of(&other, 1));
    check(run_to_failure(&cluster, 3), DISK, &["belongs to cluster"]);
    others_serve();
    swap(&data_of(&cluster, 3), &data_of(&other, 1));

    // Data directory of another node.
    let config = fs::read_to_string(cluster.node(3).config).unwrap();
    let stolen = config.replace("data_dir = \"data\"", "data_dir = \"stolen\"");
    let from = data_of(&cluster, 2);
    let to = cluster.node(3).dir.join("stolen");
    fs::create_dir(&to).unwrap();
    fs::copy(from.join("identity"), to.join("identity")).unwrap();
    fs::write(cluster.node(3).config, stolen).unwrap();
    check(run_to_failure(&cluster, 3), DISK, &["belongs to node 2"]);
    others_serve();
    fs::write(cluster.node(3).config, config).unwrap();

    // The node starts with its own directory.
    cluster.start(3);
    cluster.assert_no_panic();
}
