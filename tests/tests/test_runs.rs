//! The cluster removes what a test run owns, and nothing else. The scenarios are in `tests/python/test_runs.py`.

use holdfast_tests::scenarios::run_script;

fn run(scenario: &str) {
    run_script("HOLDFAST_PYTHON", "test_runs.py", scenario);
}

#[test]
fn an_expired_run_leaves_only_what_others_created() {
    run("shared_tenant");
}

#[test]
fn the_cleanup_of_a_lost_run_spares_the_devices_of_its_retry() {
    run("retry_after_a_kill");
}

#[test]
fn a_temporary_tenant_is_kept_resumed_restored_and_removed() {
    run("temporary_tenant");
}

#[test]
fn a_run_ends_only_its_own_drain_and_survives_a_loss_of_quorum() {
    run("drains_and_quorum");
}
