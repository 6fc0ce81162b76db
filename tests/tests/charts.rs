//! The query behind every chart. The scenarios are in `tests/python/charts.py`.

use holdfast_tests::scenarios::run_script;

#[test]
fn components_streams_and_text_are_resolved_in_shards_and_archive() {
    run_script("HOLDFAST_PYTHON", "charts.py", "fields");
}

#[test]
fn days_and_totals_are_the_same_in_messages_and_rollups() {
    run_script("HOLDFAST_PYTHON", "charts.py", "history");
}

#[test]
fn expired_messages_are_drawn_or_reported() {
    run_script("HOLDFAST_PYTHON", "charts.py", "short_retention");
}

#[test]
fn a_named_device_has_charts_without_the_worker() {
    run_script("HOLDFAST_PYTHON", "charts.py", "without_worker");
}
