//! An erasure removes planted strings from every storage tier, and nothing else. The scenarios are in
//! `tests/python/erasure.py`.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use holdfast_tests::clients::dev::{binary, exit_and_output, free_ports};

fn run(scenario: &str) {
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(std::env::var("HOLDFAST_PYTHON").expect("`make test` sets HOLDFAST_PYTHON"))
        .args([concat!(env!("CARGO_MANIFEST_DIR"), "/python/erasure.py"), scenario])
        .args([&binary(), directory.path()])
        .arg(free_ports(30).to_string())
        .output();
    let (code, text) = exit_and_output(&output.unwrap());
    assert_eq!(code, 0, "{text}");
}

#[test]
fn a_device_is_erased_everywhere_despite_crashes_and_an_offline_node() {
    run("whole_device");
}

#[test]
fn a_range_and_a_condition_erase_only_their_messages() {
    run("some_messages");
}

#[test]
fn a_redacted_audit_log_verifies_and_still_reveals_tampering() {
    run("audit_log");
}

#[test]
fn adopting_an_older_archive_repeats_the_erasures() {
    run("adopted_copy");
}

#[test]
fn a_backup_store_that_is_enabled_later_receives_the_erasures() {
    run("later_backups");
}
