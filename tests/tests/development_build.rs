#![allow(clippy::unwrap_used)]
//! A build that is not fully optimized says so, and cannot be packaged. `make soak` tests that a release does not.

use std::process::Command;

use holdfast_tests::clients::production_cluster::ProductionCluster;
use holdfast_tests::clients::{deploy, eventually};
use holdfast_tests::harness::{is_soak, program};

const MARKER: &str = "not fully optimized";

#[track_caller]
fn assert_marked(text: &str) {
    assert_eq!(text.contains(MARKER), !is_soak(), "{text}");
}

#[test]
fn the_version_says_so_after_its_first_line() {
    for binary in [program(), program().with_file_name("holdfast-worker")] {
        let (_, output) = deploy::run(Command::new(binary).arg("--version"));
        let (first, rest) = output.split_once('\n').unwrap();
        assert!(first.ends_with(env!("CARGO_PKG_VERSION")), "{first}");
        assert_marked(rest);
    }
}

#[test]
fn a_production_node_says_so() {
    let mut cluster = ProductionCluster::configure(1, "keys_at_rest = \"plain\"", "");
    cluster.start(1);
    assert_marked(&eventually("the node has started", || {
        let (_, log) = cluster.output(1);
        log.contains("created the first operator token").then_some(log)
    }));
}

#[test]
fn benchmark_results_say_so() {
    let arguments = "bench --section limits --repetitions 1 --duration 1s --output json".split(' ');
    let output = Command::new(program()).args(arguments).output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["development_build"], !is_soak());
    assert_marked(&report["notes"].to_string());
}

#[test]
fn packaging_refuses_it() {
    if is_soak() {
        return; // `packages_are_reproducible_and_complete` covers the release.
    }
    let out = tempfile::tempdir().unwrap();
    let (packed, output) = deploy::run(
        Command::new(deploy::file("deploy/package.sh"))
            .arg(program())
            .arg(out.path()),
    );
    assert!(!packed && output.contains(MARKER), "{output}");
    assert_eq!(out.path().read_dir().unwrap().count(), 0);
}
