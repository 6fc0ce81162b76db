//! Tests the exit codes of the real binary, and that its errors state what failed, why, and what to do.
#![allow(clippy::disallowed_methods)] // real processes

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;

use crate::common::{free_base_port, holdfast, holdfast_with, run, text};

/// A valid node configuration with `dir` as its data directory.
fn node_toml(dir: &Path, port: u16) -> String {
    let (mqtt, http, peer) = (port, port + 1, port + 2);
    format!(
        "[node]\nid = 1\ndata_dir = \"{}\"\n[cluster]\nid = \"c\"\nsecret = \"0123456789abcdef\"\nshards = 2\n\
         replication = 1\nmembers = \
         [{{ id = 1, peer = \"127.0.0.1:{peer}\", mqtt = \"127.0.0.1:{mqtt}\", http = \"127.0.0.1:{http}\" }}]\n\
         [listen]\nmqtt = \"127.0.0.1:{mqtt}\"\nhttp = \"127.0.0.1:{http}\"\npeer = \"127.0.0.1:{peer}\"\n[security]\n\
         operator_token = \"0123456789abcdef\"\n",
        text(dir)
    )
}

#[test]
fn a_mistyped_command_is_a_usage_error_with_a_suggestion() {
    holdfast_with(&["clustre", "up"]).assert_exit(64, &["similar subcommand", "'cluster'"]);
    holdfast_with(&["cluster", "up", "--node", "3"]).assert_exit(64, &["similar argument exists: '--nodes'"]);
    holdfast_with(&["cluster", "up", "--nodes", "0"]).assert_exit(64, &["1..=64"]);
    holdfast_with(&["device", "twin", "a", "--desired", "[1]"]).assert_exit(64, &["must be a JSON object"]);
    holdfast_with(&["node"]).assert_exit(64, &["--config"]);
    holdfast_with(&[]).assert_exit(64, &["Usage"]);
}

#[test]
fn help_succeeds_and_has_an_example() {
    for command in [
        &["--help"][..],
        &["cluster", "up", "--help"],
        &["node", "--help"],
        &["device", "twin", "--help"],
    ] {
        let result = holdfast_with(command).assert_exit(0, &[]);
        assert!(result.stdout.contains("Example"), "{command:?}: {}", result.stdout);
    }
}

#[test]
fn an_unknown_key_is_named_with_file_and_line() {
    let dir = tempfile::tempdir().expect("temp dir");
    let file = dir.path().join("node.toml");
    fs::write(
        &file,
        node_toml(&dir.path().join("data"), 2000).replace("shards", "shrads"),
    )
    .expect("written");
    let expected = format!("{}:7: cluster.shrads: unknown key; did you mean `shards`?", text(&file));
    holdfast_with(&["node", "--config", text(&file)]).assert_exit(65, &[&expected, "what to do"]);
    holdfast_with(&["config", "check", text(&file)]).assert_exit(65, &[&expected]);
    let result = holdfast_with(&["config", "check", text(&file), "--output", "json"]).assert_exit(65, &[]);
    let report: serde_json::Value = serde_json::from_str(&result.stdout).expect("JSON");
    assert_eq!(report["accepted"], false);
    assert_eq!(report["problems"][0]["line"], 7);
    assert!(!dir.path().join("data").exists(), "nothing was touched");
}

#[test]
fn an_override_is_named_like_a_key() {
    let dir = tempfile::tempdir().expect("temp dir");
    let file = dir.path().join("node.toml");
    fs::write(&file, node_toml(&dir.path().join("data"), 2000)).expect("written");
    let mut command = holdfast();
    command.args(["config", "check", text(&file)]);
    run(&mut command).assert_exit(0, &[]);
    run(command.env("HOLDFAST_RAFT_HEARTBEAT_MS", "1")).assert_exit(65, &["HOLDFAST_RAFT_HEARTBEAT_MS", "10 to 10000"]);
}

#[test]
fn a_missing_file_is_named() {
    holdfast_with(&["node", "--config", "/no/such/node.toml"]).assert_exit(65, &["/no/such/node.toml", "No such file"]);
}

#[test]
fn uncreatable_directory_is_a_disk_error() {
    let dir = tempfile::tempdir().expect("temp dir");
    let file = dir.path().join("node.toml");
    let below_nothing = dir.path().join("missing/data");
    fs::write(&file, node_toml(&below_nothing, 2000)).expect("written");
    holdfast_with(&["node", "--config", text(&file)]).assert_exit(74, &[text(&below_nothing), "check the path"]);
    let below_a_file = file.join("data");
    fs::write(&file, node_toml(&below_a_file, 2000)).expect("written");
    holdfast_with(&["node", "--config", text(&file)]).assert_exit(74, &[text(&below_a_file)]);
}

#[test]
fn no_permission_is_a_disk_error() {
    let dir = tempfile::tempdir().expect("temp dir");
    let set_mode = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("chmod");
    set_mode(dir.path(), 0o755);
    let locked = dir.path().join("locked");
    fs::create_dir(&locked).expect("made");
    let file = dir.path().join("node.toml");
    fs::write(&file, node_toml(&locked.join("data"), 2000)).expect("written");
    set_mode(&file, 0o644);
    set_mode(&locked, 0o500);
    // Root bypasses permissions, so the binary then runs as `nobody` from a location that this user can read.
    // `fs::copy` is avoided: a process forked by a concurrent test would inherit the copy's write descriptor, and the
    // copy could not be executed until it is closed.
    let program = dir.path().join("holdfast");
    run(std::process::Command::new("cp").args([env!("CARGO_BIN_EXE_holdfast"), text(&program)])).assert_exit(0, &[]);
    set_mode(&program, 0o755);
    let as_user = |arguments: &[&str]| {
        let mut command = std::process::Command::new(&program);
        command.args(arguments).env_clear();
        if nix::unistd::Uid::effective().is_root() {
            command.uid(65_534).gid(65_534);
        }
        run(&mut command)
    };
    as_user(&["node", "--config", text(&file)])
        .assert_exit(74, &[text(&locked), "Permission denied", "grant this user access"]);
    let cluster = locked.join("cluster");
    as_user(&["cluster", "up", "--dir", text(&cluster)]).assert_exit(74, &[text(&cluster), "Permission denied"]);
}

#[test]
fn locked_data_directory_reports_the_process() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = dir.path().join("data");
    fs::create_dir(&data).expect("made");
    let _lock = node_base::lock::acquire(&data).expect("free");
    let file = dir.path().join("node.toml");
    fs::write(&file, node_toml(&data, 2000)).expect("written");
    let me = format!("process {}", std::process::id());
    holdfast_with(&["node", "--config", text(&file)]).assert_exit(69, &[text(&data), &me]);
}

#[test]
fn a_taken_port_is_found_before_anything_is_started() {
    let dir = tempfile::tempdir().expect("temp dir");
    let cluster = dir.path().join("cluster");
    let (base, mut listeners) = free_base_port(30);
    let taken = listeners.remove(11); // node 2, HTTP
    drop(listeners);
    let up = [
        "cluster",
        "up",
        "--dir",
        text(&cluster),
        "--base-port",
        &base.to_string(),
        "--detach",
    ];
    let expected_texts = [
        &format!("node 2 cannot listen on 127.0.0.1:{}", base + 11),
        "nothing was started",
        "--base-port",
    ];
    holdfast_with(&up).assert_exit(69, &expected_texts);
    assert!(
        !cluster.join("cluster.json").exists(),
        "another base port may be chosen"
    );
    assert!(!cluster.join("node-1").exists());
    drop(taken);
}

#[test]
fn a_node_whose_port_is_taken_names_it() {
    let dir = tempfile::tempdir().expect("temp dir");
    let file = dir.path().join("node.toml");
    let (base, mut listeners) = free_base_port(3);
    fs::write(&file, node_toml(&dir.path().join("data"), base)).expect("written");
    let taken = listeners.remove(1);
    drop(listeners);
    let expected_texts = [
        &format!("cannot listen on 127.0.0.1:{} (http)", base + 1),
        "Address already in use",
        "stop the process that uses",
    ];
    holdfast_with(&["node", "--config", text(&file)]).assert_exit(69, &expected_texts);
    drop(taken);
}

#[test]
fn unrelated_directory_is_rejected() {
    let dir = tempfile::tempdir().expect("temp dir");
    fs::write(dir.path().join("thesis.txt"), "years of work").expect("written");
    let result = holdfast_with(&["cluster", "up", "--dir", text(dir.path())]);
    result.assert_exit(65, &["is not a cluster directory", "thesis.txt", "--dir"]);
    fs::write(dir.path().join("cluster.json"), "{").expect("written");
    for command in ["up", "down", "status"] {
        holdfast_with(&["cluster", command, "--dir", text(dir.path())])
            .assert_exit(65, &["is not a valid cluster file"]);
    }
    assert_eq!(
        fs::read_dir(dir.path()).expect("listed").count(),
        2,
        "nothing was written"
    );
}

#[test]
fn commands_without_a_cluster_say_how_to_get_one() {
    let dir = tempfile::tempdir().expect("temp dir");
    let missing = dir.path().join("none");
    for command in [
        &["cluster", "status"][..],
        &["cluster", "down"],
        &["cluster", "stop", "1"],
        &["device", "get", "a"],
    ] {
        let result = run(holdfast().args(command).args(["--dir", text(&missing)]));
        result.assert_exit(69, &["there is no cluster", "holdfast cluster up"]);
    }
    assert!(!missing.exists());
}

/// Otherwise the command would remove a node of a different cluster than the one specified.
#[test]
fn dir_option_overrides_url_variable() {
    let dir = tempfile::tempdir().expect("temp dir");
    let missing = dir.path().join("missing");
    let url = "http://127.0.0.1:9";
    let with_address = |arguments: &[&str]| {
        let mut command = holdfast();
        command
            .args(arguments)
            .env("HOLDFAST_URL", url)
            .env("HOLDFAST_TOKEN", "t");
        run(&mut command)
    };
    for command in [
        &["cluster", "remove", "2"][..],
        &["cluster", "drain", "2"],
        &["device", "delete", "a"],
        &["log", "level", "--node", "2"],
    ] {
        let typed = [command, &["--dir", text(&missing)]].concat();
        with_address(&typed).assert_exit(69, &["there is no cluster", text(&missing)]);
        let both = [&typed[..], &["--url", url]].concat();
        with_address(&both).assert_exit(64, &["--dir and --url"]);
    }
    with_address(&["device", "get", "a"]).assert_exit(69, &["no node is reachable", url]);
    with_address(&["log", "level", "--node", "2"]).assert_exit(64, &["--node", url, "--dir"]);
    holdfast_with(&["device", "get", "a", "--url", url]).assert_exit(64, &["no token was provided", "--token"]);
    holdfast_with(&["cluster", "repair", "2", "--no-wait"]).assert_exit(64, &["--no-wait needs --url"]);
}

#[test]
fn status_prefers_dir_variable_over_url_variable() {
    let dir = tempfile::tempdir().expect("temp dir");
    let missing = dir.path().join("missing");
    let url = "http://127.0.0.1:9";
    let mut status = holdfast();
    status.args(["cluster", "status"]);
    status.env("HOLDFAST_URL", url).env("HOLDFAST_TOKEN", "t");
    run(&mut status).assert_exit(69, &["no node is reachable", url]);
    run(status.env("HOLDFAST_DIR", &missing)).assert_exit(69, &["there is no cluster", text(&missing)]);
    run(status.args(["--url", url])).assert_exit(69, &["no node is reachable", url]);
}

#[test]
fn connection_refused_is_unavailable() {
    let (base, listeners) = free_base_port(1);
    drop(listeners);
    let url = format!("http://127.0.0.1:{base}");
    let result = holdfast_with(&["device", "get", "a", "--url", &url, "--token", "t"]);
    result.assert_exit(69, &["no node is reachable", "Connection refused"]);
    holdfast_with(&["device", "get", "a", "--url", "nonsense", "--token", "t"])
        .assert_exit(64, &["is not a valid URL"]);
}
