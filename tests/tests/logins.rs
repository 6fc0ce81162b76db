//! Login names and tokens of devices. The scenarios are in `tests/python/logins.py`.

use holdfast_tests::scenarios::run_script;

#[test]
fn a_login_finds_one_device_of_one_tenant_and_a_token_stays_secret() {
    run_script("HOLDFAST_PYTHON", "logins.py", "names");
}

#[test]
fn an_offline_edge_accepts_logins_and_registers_children() {
    run_script("HOLDFAST_PYTHON", "logins.py", "edge");
}

#[test]
fn a_restore_returns_logins_except_those_of_erased_devices() {
    run_script("HOLDFAST_PYTHON", "logins.py", "restore");
}
