//! Cluster settings on real nodes. The scenarios are in `tests/python/cluster_settings.py`.

use holdfast_tests::scenarios::run_script;

#[test]
fn the_longest_retention_applies_until_a_confirmed_change() {
    run_script("HOLDFAST_PYTHON", "cluster_settings.py", "disagreement");
}

#[test]
fn an_upgrade_warns_of_a_variable_that_the_node_loses() {
    run_script("HOLDFAST_PYTHON", "cluster_settings.py", "lost_variable");
}

#[test]
fn a_tenant_has_its_own_retention_and_no_access_to_others() {
    run_script("HOLDFAST_PYTHON", "cluster_settings.py", "tenants");
}

#[test]
fn a_restored_setting_expires_nothing_before_the_resume() {
    run_script("HOLDFAST_PYTHON", "cluster_settings.py", "restore");
}
