//! The management of profiles, and `holdfast dev --profile`. The scenarios are in `tests/python/`.

use holdfast_tests::clients::lab;
use holdfast_tests::scenarios::run_script;

const SCRIPT: &str = "profile_management.py";

#[test]
fn a_profile_is_tested_stored_assigned_and_deleted() {
    run_script("HOLDFAST_PYTHON", SCRIPT, "commands");
}

#[test]
fn an_edge_keeps_its_profiles_through_a_restart_without_upstream() {
    run_script("HOLDFAST_PYTHON", SCRIPT, "edge");
}

#[test]
fn a_development_node_stores_and_prints_what_any_client_publishes() {
    run_script("HOLDFAST_PYTHON", SCRIPT, "dev");
}

#[test]
fn the_console_edits_tests_and_assigns_profiles() {
    if lab::has(lab::NODE) {
        run_script("HOLDFAST_PYTHON", SCRIPT, "console");
    }
}

#[test]
#[ignore = "part of make soak"]
fn the_previous_release_gets_no_profile() {
    if std::env::var_os("HOLDFAST_RELEASED_BIN").is_none() {
        return println!("not tested: HOLDFAST_RELEASED_BIN does not name the binary of the previous release");
    }
    run_script("HOLDFAST_PYTHON", SCRIPT, "released");
}
