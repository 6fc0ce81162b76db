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
fn omissions_concern_the_selected_devices() {
    run_script("HOLDFAST_PYTHON", "charts.py", "omissions");
}

#[test]
#[ignore = "part of make soak"]
fn components_are_separated_in_the_files_of_the_previous_release() {
    if std::env::var_os("HOLDFAST_RELEASED_BIN").is_none() {
        return println!("not tested: HOLDFAST_RELEASED_BIN does not name the binary of the previous release");
    }
    run_script("HOLDFAST_PYTHON", "charts.py", "released_files");
}

#[test]
fn a_named_device_has_charts_without_the_worker() {
    run_script("HOLDFAST_PYTHON", "charts.py", "without_worker");
}
