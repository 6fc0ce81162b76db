//! Metering, the cost forecast and SLOs. The scenarios are in `tests/python/`.

use holdfast_tests::clients::lab;
use holdfast_tests::scenarios::run_script;

#[test]
fn usage_is_exact_and_equal_in_csv_api_and_sql() {
    run_script("HOLDFAST_PYTHON", "usage.py", "billing");
}

#[test]
fn usage_survives_kills_and_a_resharding_restore() {
    run_script("HOLDFAST_PYTHON", "usage.py", "kills_and_restore");
}

#[test]
fn usage_and_slos_follow_a_switchover() {
    run_script("HOLDFAST_PYTHON", "usage.py", "switchover");
}

#[test]
fn chatty_devices_are_found_and_their_jobs_run() {
    run_script("HOLDFAST_PYTHON", "usage.py", "chatty");
}

#[test]
fn a_forecast_starts_from_real_usage() {
    run_script("HOLDFAST_PYTHON", "usage.py", "forecast");
}

#[test]
fn each_indicator_counts_its_events() {
    run_script("HOLDFAST_PYTHON", "slos.py", "indicators");
}

#[test]
fn listeners_are_probed_and_refusals_count_for_their_tenant() {
    run_script("HOLDFAST_PYTHON", "slo_counting.py", "listeners");
}

#[test]
fn backlogs_are_late_and_bursts_are_not() {
    run_script("HOLDFAST_PYTHON", "slo_counting.py", "backlogs");
}

#[test]
fn a_freeze_and_an_expired_certificate_spend_the_budget() {
    run_script("HOLDFAST_PYTHON", "slo_counting.py", "freeze_and_expiry");
}

#[test]
fn an_overdue_delivery_is_bad_once() {
    run_script("HOLDFAST_PYTHON", "slo_counting.py", "deliveries");
}

#[test]
fn the_ingest_slo_agrees_with_the_simulator_after_a_lost_quorum() {
    run_script("HOLDFAST_PYTHON", "slo_counting.py", "lost_quorum");
}

#[test]
fn an_outage_pages_pauses_jobs_and_skips_drills() {
    run_script("HOLDFAST_PYTHON", "slos.py", "outage");
}

#[test]
fn the_console_shows_usage_and_creates_an_slo() {
    if lab::has(lab::NODE) {
        run_script("HOLDFAST_PYTHON", "slos.py", "console");
    }
}
