#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes in real time
//! Runs the commands of Getting started and of the tutorials in `docs/start`, and checks the output that they show.
//!
//! The cases are in `tests/python/tutorials.py`. The network namespace frees the default ports, and the PID namespace
//! ends every process when that script exits.

use std::process::Command;
use std::sync::{Mutex, PoisonError};

use holdfast_tests::clients::deploy;
use holdfast_tests::harness;

/// Process 1 is a shell, because it must reap the detached nodes.
const INIT: [&str; 4] = ["bash", "-c", "\"$@\"; exit", "init"];

/// The clusters would compete for CPU.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

#[test]
fn getting_started_reaches_sql_and_the_console() {
    follow("getting-started.md");
}

#[test]
fn cluster_tutorial_restores_every_acknowledged_message() {
    follow("tutorial-cluster.md");
}

#[test]
fn capacity_tutorial_finds_the_bottleneck() {
    follow("tutorial-capacity.md");
}

#[test]
fn drill_tutorial_reaches_each_verdict() {
    follow("tutorial-drill.md");
}

fn follow(page: &str) {
    let (permitted, output) = deploy::run(isolated().arg("true"));
    if !permitted {
        eprintln!("not tested: the tutorials need their own namespaces: {output}");
        return;
    }
    let _guard = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir().unwrap();
    let (succeeded, output) = deploy::run(
        isolated()
            .args(INIT)
            .arg(deploy::tool("venv/bin", "python"))
            .arg("-B")
            .arg(deploy::file("tests/python/tutorials.py"))
            .arg(harness::program())
            .arg(page)
            .arg(dir.path()),
    );
    assert!(succeeded, "{output}");
}

fn isolated() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--mount-proc", "--kill-child"]);
    command
}
