#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::expect_used, clippy::panic)]
//! A manually started cluster can be scaled out by running the printed commands verbatim.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use chaos::launcher::SupervisedNode;
use holdfast_tests::clients::dev::{binary, exit_and_output, expect_exit, free_ports, holdfast, holdfast_ok};
use holdfast_tests::clients::eventually;
use holdfast_tests::clients::http::TestHttpClient;
use serde_json::Value;

/// Returns the words after `label` on its line.
fn printed<'a>(text: &'a str, label: &str) -> Vec<&'a str> {
    let line = text.lines().find_map(|line| line.trim().strip_prefix(label));
    let line = line.unwrap_or_else(|| panic!("no line starts with {label:?} in: {text}"));
    line.split_whitespace().collect()
}

/// Returns the arguments of the `holdfast` command printed after `label`.
fn command<'a>(text: &'a str, label: &str) -> Vec<&'a str> {
    let words = printed(text, label);
    assert_eq!(words[0], "holdfast", "{words:?}");
    words[1..].to_vec()
}

fn start_node(arguments: &[&str], log: &Path) -> SupervisedNode {
    fs::write(log, "").unwrap();
    let stdout = File::options().append(true).open(log).unwrap();
    SupervisedNode::spawn(Command::new(binary()).args(arguments).stdout(stdout), log).unwrap()
}

/// Returns the id and state of each node.
fn nodes(view: &Value) -> Option<Vec<(u64, &str)>> {
    let nodes = view["nodes"].as_array()?.iter();
    nodes
        .map(|node| Some((node["id"].as_u64()?, node["state"].as_str()?)))
        .collect()
}

#[test]
fn printed_commands_add_a_second_node() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path().join("cluster");
    let dir = dir.to_str().unwrap();
    let base = free_ports(20).to_string();
    let init = ["cluster", "init", "--shards", "4", "--base-port", &base, "--dir", dir];
    let init_output = holdfast_ok(&init);
    let _first = start_node(&command(&init_output, "start it"), &temp_dir.path().join("first.log"));
    let invite = command(&init_output, "next node");
    let invited = eventually("the first node accepts an invitation request", || {
        let (code, text) = exit_and_output(&holdfast(&invite));
        (code == 0).then_some(text)
    });
    // The invited node has not joined yet, and a second invitation would overwrite its files.
    let refused = expect_exit(&holdfast(&invite), 65);
    assert!(refused.contains("has not joined"), "{refused}");
    let _second = start_node(&command(&invited, "start it"), &temp_dir.path().join("second.log"));

    let operators = printed(&init_output, "operators");
    let (url, token) = (operators[0], operators[2]);
    let http = TestHttpClient::new(url.strip_prefix("http://").unwrap().parse().unwrap(), token);
    let up: [(u64, &str); 2] = [(1, "up"), (2, "up")];
    eventually("both nodes are up", || {
        let view = http.get("/api/v1/cluster").json();
        (nodes(&view)? == up).then_some(())
    });
    // The node is listed although it is not in cluster.json.
    for target in [&["--dir", dir][..], &["--url", url, "--token", token]] {
        eventually("`cluster status` lists both", || {
            let status = holdfast(&[&["cluster", "status", "--output", "json"][..], target].concat());
            let status: Value = serde_json::from_slice(&status.stdout).ok()?;
            (nodes(&status)? == up).then_some(())
        });
    }
}
