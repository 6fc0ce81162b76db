//! Other engines read the archive through the Iceberg catalog. The checks are in `tests/python/iceberg_readers.py`.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use holdfast_tests::clients::dev::{binary, free_ports};
use holdfast_tests::clients::store::TestObjectStore;
use holdfast_tests::clients::{deploy, lab};

const TRINO: &str = "trino";

/// Reads with PyIceberg, checks access control, and then reads with `engine`.
fn check(engine: &str, store: Option<&TestObjectStore>) {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(deploy::tool("venv/bin", "python"));
    command
        .arg(deploy::file("tests/python/iceberg_readers.py"))
        .arg(engine)
        .args([&binary(), directory.path()])
        .arg(free_ports(30).to_string())
        .envs([("AWS_EC2_METADATA_DISABLED", "true"), ("AWS_REGION", "us-east-1")])
        .env("TRINO_PREFIX", lab::cache().join(TRINO));
    if let Some(store) = store {
        command.env("HOLDFAST_ARCHIVE_URL", store.backup_url("archive"));
        for (name, value) in store.variables() {
            command.env(name.replace("BACKUP", "ARCHIVE"), value);
        }
    }
    let (succeeded, output) = deploy::run(&mut command);
    assert!(succeeded, "{output}");
}

#[test]
fn pyiceberg_and_clickhouse_read_a_directory() {
    check("clickhouse", None);
}

#[test]
fn pyiceberg_and_clickhouse_read_an_object_store() {
    if lab::has(lab::SEAWEEDFS) {
        check("clickhouse", Some(&TestObjectStore::start()));
    }
}

#[test]
#[ignore = "part of make soak"]
fn trino_reads_an_object_store() {
    if lab::has(lab::SEAWEEDFS) && lab::has(TRINO) {
        check(TRINO, Some(&TestObjectStore::start()));
    }
}
