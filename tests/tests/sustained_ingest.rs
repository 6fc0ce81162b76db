//! The storage layout for sustained ingest, and its benchmark. The scenarios are in `tests/python/sustained_ingest.py`.

use holdfast_tests::scenarios::run_script;

#[test]
fn a_payload_is_stored_once_until_it_is_erased() {
    run_script("HOLDFAST_PYTHON", "sustained_ingest.py", "stored_once");
}

#[test]
fn compressed_entries_are_replayed_after_a_crash() {
    run_script("HOLDFAST_PYTHON", "sustained_ingest.py", "compressed_log");
}

#[test]
fn the_benchmark_reports_each_system_and_draws_a_chart() {
    run_script("HOLDFAST_PYTHON", "sustained_ingest.py", "benchmark");
}

#[test]
fn the_fleet_benchmark_measures_while_messages_expire() {
    run_script("HOLDFAST_PYTHON", "sustained_ingest.py", "fleet_benchmark");
}

#[test]
fn delayed_telemetry_is_stored_in_order_before_it_is_acknowledged() {
    run_script("HOLDFAST_PYTHON", "sustained_ingest.py", "slow_devices");
}
