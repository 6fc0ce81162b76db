//! The archive holds each acknowledged message exactly once, as PyIceberg reads it. The scenarios are in
//! `tests/python/archive.py`.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use holdfast_tests::clients::dev::{binary, exit_and_output, free_ports};
use holdfast_tests::clients::lab;
use holdfast_tests::clients::store::TestObjectStore;

fn run(scenario: &str, variables: Vec<(String, String)>) {
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(std::env::var("HOLDFAST_PYTHON").expect("`make test` sets HOLDFAST_PYTHON"))
        .args([concat!(env!("CARGO_MANIFEST_DIR"), "/python/archive.py"), scenario])
        .args([&binary(), directory.path()])
        .arg(free_ports(30).to_string())
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .envs(variables)
        .output();
    let (code, text) = exit_and_output(&output.unwrap());
    assert_eq!(code, 0, "{text}");
}

#[test]
fn earlier_telemetry_is_backfilled_and_no_payload_is_rejected() {
    run("backfill", Vec::new());
}

#[test]
fn expired_telemetry_is_not_backfilled() {
    run("expired", Vec::new());
}

#[test]
fn rollups_outlive_raw_rows_and_include_late_ones() {
    run("retention", Vec::new());
}

#[test]
fn a_damaged_file_is_named_and_never_merged_or_queried() {
    run("damage", Vec::new());
}

#[test]
fn restored_and_copied_clusters_write_nothing_until_they_adopt() {
    run("restore", Vec::new());
}

#[test]
fn each_message_is_archived_once_through_kills_and_store_outages() {
    if !lab::has(lab::SEAWEEDFS) {
        return;
    }
    let store = TestObjectStore::start();
    let access = store
        .variables()
        .map(|(name, value)| (name.replace("BACKUP", "ARCHIVE"), value));
    let url = ("HOLDFAST_ARCHIVE_URL".to_owned(), store.backup_url("archive"));
    run("drill", access.into_iter().chain([url]).collect());
}
