//! An erasure removes planted strings from every storage tier, and nothing else. The scenarios are in
//! `tests/python/erasure.py` and `archive_health.py`.

use holdfast_tests::scenarios::run_script;

fn run(scenario: &str) {
    run_script("HOLDFAST_PYTHON", "erasure.py", scenario);
}

#[test]
fn a_device_is_erased_everywhere_despite_crashes_and_an_offline_node() {
    run("whole_device");
}

#[test]
fn a_range_and_a_condition_erase_only_their_messages() {
    run("some_messages");
}

#[test]
fn a_list_reaches_the_modules_of_deleted_devices_and_restores() {
    run("device_list");
}

#[test]
fn verification_finds_unlisted_files_and_admits_what_it_cannot_decide() {
    run("undecidable");
}

#[test]
fn missing_and_damaged_files_are_reported_without_a_read() {
    run_script("HOLDFAST_PYTHON", "archive_health.py", "unread_damage");
}

#[test]
fn a_failing_archive_is_a_health_issue_while_it_is_idle() {
    run_script("HOLDFAST_PYTHON", "archive_health.py", "idle_failure");
}

#[test]
fn a_discarded_rollup_is_computed_again() {
    run_script("HOLDFAST_PYTHON", "archive_health.py", "discarded_rollup");
}

#[test]
fn a_stuck_erasure_and_its_cause_are_reported_after_a_restart() {
    run_script("HOLDFAST_PYTHON", "archive_health.py", "stuck_erasure");
}

#[test]
fn a_redacted_audit_log_verifies_and_still_reveals_tampering() {
    run("audit_log");
}

#[test]
fn adopting_an_older_archive_repeats_the_erasures() {
    run("adopted_copy");
}

#[test]
fn adopting_the_original_archive_keeps_the_rollups_of_later_data() {
    run("adopted_original");
}

#[test]
fn the_rollups_keep_what_arrives_during_an_erasure() {
    run("later_rollups");
}

#[test]
fn a_backup_store_that_is_enabled_later_receives_the_erasures() {
    run("later_backups");
}
