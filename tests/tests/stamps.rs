//! Replication between stamps, and resharding. The scenarios are in `tests/python/stamps*.py`.
#![allow(clippy::unwrap_used)]

use holdfast_tests::scenarios::{drill, run_script};

fn run(scenario: &str) {
    run_script("HOLDFAST_PYTHON", "stamps.py", scenario);
}

#[test]
fn a_switchover_moves_one_tenant_and_its_clients() {
    run("whole_tenant");
}

#[test]
fn a_replacement_of_the_renamed_stamp_keeps_the_device_cas_of_the_fleets_apart() {
    run_script("HOLDFAST_PYTHON", "stamps_fleets.py", "replaced");
}

#[test]
fn only_a_current_invitation_links_a_stamp() {
    run("invitations");
}

#[test]
fn a_dead_link_blocks_no_write_and_a_restart_needs_confirmation() {
    run("dead_link");
}

#[test]
fn a_failback_recovers_the_unreplicated_writes() {
    run("failback");
}

#[test]
fn a_failback_keeps_the_old_copy_and_transfers_only_changes() {
    run("second_copy");
}

#[test]
fn sql_is_equal_on_both_stamps_after_any_change_of_roles() {
    run_script("HOLDFAST_PYTHON", "stamps_archive.py", "history");
}

#[test]
fn a_failback_returns_no_erased_or_expired_messages() {
    run_script("HOLDFAST_PYTHON", "stamps_archive.py", "deletions");
}

#[test]
fn rollups_are_exact_or_say_otherwise_after_a_policy_change() {
    run_script("HOLDFAST_PYTHON", "stamps_archive.py", "new_policy");
}

#[test]
fn a_paused_archive_is_reported_and_its_adoption_keeps_each_message_once() {
    run_script("HOLDFAST_PYTHON", "stamps_archive.py", "rolled_back_disks");
}

#[test]
fn an_adoption_after_a_deleted_copy_keeps_each_message_once() {
    run_script("HOLDFAST_PYTHON", "stamps_archive.py", "restored_stamp");
}

#[test]
fn an_erasure_reaches_both_stamps() {
    run("erasure");
}

#[test]
fn test_devices_are_reported_after_a_switchover() {
    run("test_devices");
}

#[test]
fn online_resharding_keeps_order_receipts_and_audit_chains() {
    run("online_reshard");
}

#[test]
fn offline_resharding_keeps_order_receipts_and_audit_chains() {
    run("offline_reshard");
}

#[test]
fn the_disaster_recovery_runbook_works() {
    run("runbook");
}

#[test]
#[ignore = "part of make soak"]
fn the_runbook_works_twice_on_aged_stamps() {
    run_script("HOLDFAST_PYTHON", "stamps_aged.py", "runbook");
}

#[test]
fn a_rebuilt_stamp_does_not_replace_the_surviving_copy() {
    run_script("HOLDFAST_PYTHON", "stamps_operations.py", "rebuilt");
}

#[test]
fn a_restored_stamp_serves_only_confirmed_tenants() {
    run_script("HOLDFAST_PYTHON", "stamps_operations.py", "restored");
}

#[test]
fn a_rolled_back_stamp_refuses_writes() {
    run_script("HOLDFAST_PYTHON", "stamps_operations.py", "rolled_back");
}

#[test]
fn a_witness_replaces_a_stamp_with_full_disks_and_cannot_be_unlinked() {
    run_script("HOLDFAST_PYTHON", "stamps_operations.py", "witness");
}

#[test]
fn kafka_clients_are_redirected_to_the_active_stamp() {
    run_script("HOLDFAST_PYTHON", "stamps_operations.py", "kafka_redirect");
}

#[test]
fn an_active_active_pair_is_checked_maintained_and_failed_over() {
    run_script("HOLDFAST_PYTHON", "stamps_operations.py", "unnamed");
}

#[test]
fn a_failback_keeps_newer_data_raises_open_alarms_and_repeats_no_action_of_a_job() {
    run_script("HOLDFAST_PYTHON", "stamps_operations.py", "automation");
}

#[test]
fn a_group_rule_raises_alarms_in_a_window_that_overlaps_a_failover() {
    run_script("HOLDFAST_PYTHON", "stamps_operations.py", "group_windows");
}

#[test]
fn production_stamps_link_and_redirect_over_tls() {
    run_script("HOLDFAST_PYTHON", "stamps_operations.py", "production");
}

#[test]
fn the_azure_sdk_is_allocated_and_follows_a_switchover() {
    run_script("HOLDFAST_PYTHON_AZURE", "stamps_azure.py", "allocation");
}

#[test]
fn the_switchover_drill_passes() {
    drill("stamp-switchover");
}

#[test]
#[ignore = "part of make soak"]
fn the_loss_drill_passes() {
    drill("stamp-loss");
}

#[test]
fn the_partition_drill_passes() {
    drill("stamp-partition");
}
