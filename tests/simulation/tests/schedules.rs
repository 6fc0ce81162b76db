#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs the real executable
//! Runs the simulation on fixed seeds and on the saved schedules. `make explore` tries new seeds.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the standard output of a run that exits with `code`.
#[track_caller]
fn simulate(code: i32, arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    let output = command.args(arguments).args(["--jobs", "1", "--no-shrink"]).output();
    let output = output.unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{arguments:?}\n{stdout}{stderr}");
    stdout
}

/// A missing directory counts as empty, because Git does not store empty ones.
fn files_in(directory: impl AsRef<Path>) -> Vec<PathBuf> {
    let entries = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory).read_dir();
    let mut files: Vec<_> = entries
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    files
}

fn assert_all_pass(directory: &str) {
    let files = files_in(directory);
    let arguments = files.iter().flat_map(|file| ["--schedule", file.to_str().unwrap()]);
    let output = simulate(0, &arguments.collect::<Vec<_>>());
    assert_eq!(output.lines().count(), files.len(), "{output}");
}

#[test]
fn a_seed_repeats_exactly_in_another_process_and_with_a_trace() {
    let first = simulate(0, &["--seeds", "1-2"]);
    assert_eq!(simulate(0, &["--seeds", "1-2", "--trace", "debug"]), first);
    let hashes: Vec<&str> = first.lines().map(|line| line.split(' ').nth(3).unwrap()).collect();
    assert_ne!(hashes[0], hashes[1], "{first}");
}

#[test]
fn fixed_seeds_pass() {
    simulate(0, &["--seeds", "1-16"]);
}

#[test]
fn two_stamps_keep_their_guarantees() {
    simulate(0, &["--stamps", "--seeds", "1-16"]);
}

#[test]
fn an_edge_keeps_its_guarantees() {
    simulate(0, &["--edge", "--seeds", "1-24"]);
}

#[test]
fn regressions_pass() {
    assert_all_pass("regressions");
}

#[test]
fn rare_paths_are_reached() {
    assert_all_pass("paths");
}

/// Each seed drains all three nodes in turn.
#[test]
fn a_drain_fails_no_request() {
    simulate(0, &["--schedule", "paths/drain.json", "--reseed", "2-5"]);
}

/// A file is named `INVARIANT.DESCRIPTION.json`. Any change of timing changes which seeds fail, so the following seeds
/// are tried too. Once none fails, move the file to `regressions/`.
#[test]
fn known_failures_still_fail() {
    for file in files_in("known-failures") {
        let name = file.file_stem().unwrap().to_str().unwrap();
        let (invariant, _) = name.split_once('.').unwrap();
        let schedule: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        let seed = schedule["seed"].as_u64().unwrap();
        let seeds = format!("--reseed={seed}-{}", seed + 19);
        let output = simulate(1, &["--schedule", file.to_str().unwrap(), &seeds, "--fail-fast"]);
        assert!(output.contains(&format!(" FAIL {invariant}: ")), "{name}: {output}");
        println!("known failure: {name}");
    }
}

#[test]
fn a_missed_path_fails_and_its_saved_schedule_fails_identically() {
    let directory = tempfile::tempdir().unwrap();
    let schedule = simulate(0, &["--seeds", "1", "--print"]).replacen('{', r#"{"reaches":["nowhere"],"#, 1);
    let file = directory.path().join("schedule.json");
    fs::write(&file, schedule).unwrap();
    let saved = directory.path().join("saved");
    let first = simulate(
        1,
        &["--schedule", file.to_str().unwrap(), "--save", saved.to_str().unwrap()],
    );
    assert!(first.contains(" FAIL reaches: "), "{first}");
    let again = simulate(1, &["--schedule", files_in(saved)[0].to_str().unwrap()]);
    assert_eq!(again.lines().next(), first.lines().next());
}
