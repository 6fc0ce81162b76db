#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs the real executable
//! Runs the simulation on fixed seeds, on fresh seeds and on the schedules that once failed.

use std::path::Path;
use std::process::Command;

/// Paths that the fixed seeds must reach. If one is missing, the simulation no longer tests it.
const RARE_PATHS: &[&str] = &[
    "catalog: a stale node distrusts a revoked token",
    "checked: at_most_once",
    "checked: majority_commits during a stable fault",
    "checked: messages_arrive_in_order",
    "checked: one_alarm",
    "checked: one_session",
    "checked: ready_node_serves",
    "device: resent with DUP",
    "holdfast_ingest_messages_total outcome=repeated",
    "holdfast_mqtt_resends_total reason=unknown",
    "log: direct link is down, relaying",
    "log: installed",
    "log: replica removed",
    "log files: segment recycled",
    "membership: node removed",
];
/// Paths that are too rare for the fixed seeds, and that the regression schedules must reach.
const REGRESSION_PATHS: &[&str] = &[
    "log: connecting to a node that joined while this node was unreachable",
    "log: the log closed with unwritten operations",
    "log: waiting for the catalog version that the shard has used",
    "liveness: excused by slow_links",
    "message: redelivered",
    "power cut: unsynced log write torn",
];
const FIXED_SEEDS: &str = "1-16";
const FRESH_SEEDS: u64 = 8;

/// Returns the standard output of a run in which every schedule passed.
fn simulate(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    let output = command.args(arguments).args(["--jobs", "1", "--no-shrink"]).output();
    let output = output.unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}{stderr}");
    stdout
}

fn assert_reached(output: &str, paths: &[&str]) {
    let missing: Vec<_> = paths.iter().filter(|path| !output.contains(**path)).collect();
    assert!(missing.is_empty(), "no schedule reached {missing:#?}");
}

#[test]
fn a_seed_repeats_exactly_in_another_process_and_with_a_trace() {
    let first = simulate(&["--seeds", "1-2"]);
    assert_eq!(simulate(&["--seeds", "1-2", "--trace", "debug"]), first);
    let hashes: Vec<&str> = first.lines().map(|line| line.split(' ').nth(3).unwrap()).collect();
    assert_ne!(hashes[0], hashes[1], "{first}");
}

#[test]
fn fixed_seeds_pass_and_reach_rare_paths() {
    assert_reached(&simulate(&["--seeds", FIXED_SEEDS, "--coverage"]), RARE_PATHS);
}

#[test]
fn two_stamps_keep_their_guarantees() {
    let output = simulate(&["--stamps", "--seeds", "1-16", "--coverage"]);
    assert_reached(
        &output,
        &[
            "stamps: an acknowledged message was recovered",
            "stamps: a write after two changes",
        ],
    );
}

#[test]
fn an_edge_keeps_its_guarantees() {
    let output = simulate(&["--edge", "--seeds", "1-24", "--coverage"]);
    assert_reached(&output, &["edge: messages were dropped", "edge: the buffer was full"]);
}

/// The seeds are derived from the committed tree, so every change tries new ones and a rerun tries the same.
#[test]
fn fresh_seeds_pass() {
    let tree = Command::new("git").args(["rev-parse", "HEAD^{tree}"]).output();
    let hash = tree.ok().and_then(|tree| String::from_utf8(tree.stdout).ok());
    let first = hash.and_then(|hash| u32::from_str_radix(hash.get(..8)?, 16).ok());
    let first = u64::from(first.unwrap_or_else(rand::random));
    simulate(&["--seeds", &format!("{first}-{}", first + FRESH_SEEDS - 1)]);
}

#[test]
fn regressions_pass() {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions").read_dir();
    let files: Vec<_> = files.unwrap().map(|file| file.unwrap().path()).collect();
    let arguments = files.iter().flat_map(|file| ["--schedule", file.to_str().unwrap()]);
    let output = simulate(&arguments.chain(["--coverage"]).collect::<Vec<_>>());
    let passed = output.lines().filter(|line| line.starts_with("seed "));
    assert_eq!(passed.count(), files.len(), "{output}");
    assert_reached(&output, REGRESSION_PATHS);
}
