//! Losses and outdated answers that must be reported. The scenarios are in `tests/python/loss_reports.py`.

use holdfast_tests::scenarios::run_script;

fn run(scenario: &str) {
    run_script("HOLDFAST_PYTHON", "loss_reports.py", scenario);
}

#[test]
fn replaced_notifications_are_counted() {
    run("replaced_notifications");
}

#[test]
fn a_reader_that_skips_expired_records_is_counted() {
    run("skipped_records");
}

#[test]
fn an_outdated_standby_warns_its_readers() {
    run("outdated_standby");
}
