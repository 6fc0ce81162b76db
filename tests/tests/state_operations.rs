//! Every kind of state in every operation that copies or removes it. The scenarios are in `tests/python/state_*.py`.

use holdfast_tests::scenarios::run_script;

#[test]
fn every_operation_handles_every_kind_of_state() {
    run_script("HOLDFAST_PYTHON", "state_operations.py", "operations");
}

#[test]
fn a_failback_handles_every_kind_of_state() {
    run_script("HOLDFAST_PYTHON", "state_operations.py", "failback");
}

#[test]
fn two_default_fleets_protect_each_other_after_a_rename() {
    run_script("HOLDFAST_PYTHON", "state_rename.py", "pair");
}

#[test]
fn every_declared_kind_of_state_has_a_probe() {
    run_script("HOLDFAST_PYTHON", "state_coverage.py", "");
}
