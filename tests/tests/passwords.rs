//! Passwords of devices, and the webhooks that use them. The scenarios are in `tests/python/`.

use holdfast_tests::clients::lab;
use holdfast_tests::scenarios::run_script;

#[test]
fn any_password_works_stays_secret_and_cannot_be_guessed_quickly() {
    run_script("HOLDFAST_PYTHON", "passwords.py", "logins");
}

#[test]
fn an_offline_edge_verifies_passwords() {
    run_script("HOLDFAST_PYTHON", "passwords.py", "edge");
}

#[test]
fn the_console_sets_passwords() {
    if lab::has(lab::NODE) {
        run_script("HOLDFAST_PYTHON", "passwords.py", "console");
    }
}

#[test]
fn replayed_webhooks_reach_one_child_per_sensor() {
    run_script("HOLDFAST_PYTHON", "webhooks.py", "production");
}

#[test]
fn an_offline_edge_receives_replayed_webhooks() {
    run_script("HOLDFAST_PYTHON", "webhooks.py", "edge");
}

#[test]
#[ignore = "part of make soak"]
fn an_edge_of_the_previous_release_gets_no_password() {
    if std::env::var_os("HOLDFAST_RELEASED_BIN").is_none() {
        return println!("not tested: HOLDFAST_RELEASED_BIN does not name the binary of the previous release");
    }
    run_script("HOLDFAST_PYTHON", "passwords.py", "released_edge");
}
