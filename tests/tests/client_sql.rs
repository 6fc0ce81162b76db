//! SQL over HTTP and the PostgreSQL protocol, with real clients. The checks are in `tests/python/sql*.py`.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use holdfast_tests::clients::deploy;
use holdfast_tests::clients::dev::{binary, free_ports};

fn check(scenario: &str) {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(deploy::tool("venv/bin", "python"));
    command
        .arg(deploy::file("tests/python/sql.py"))
        .arg(scenario)
        .args([&binary(), directory.path()])
        .arg(free_ports(40).to_string());
    let (succeeded, output) = deploy::run(&mut command);
    assert!(succeeded, "{output}");
}

#[test]
fn results_agree_with_duckdb_across_rollups_files_and_feeds() {
    check("results");
}

#[test]
fn psql_psycopg_jdbc_and_the_queries_of_grafana_work() {
    check("clients");
}

#[test]
fn a_token_can_only_read_its_own_tenant_and_no_files() {
    check("access");
}

#[test]
fn failed_queries_name_the_cause_and_stop_their_worker() {
    check("limits");
}
