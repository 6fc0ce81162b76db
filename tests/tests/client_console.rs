#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests the console in a real browser. The assertions are in `tests/node/console.js`.

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::node;

#[track_caller]
fn run_scenario(cluster: &DevCluster, scenario: &str) {
    node::run(cluster, "console.js", scenario);
}

#[test]
fn users_find_and_edit_devices_and_handle_alarms() {
    run_scenario(&DevCluster::shared(3), "work");
}

#[test]
fn every_view_is_accessible() {
    run_scenario(&DevCluster::shared(3), "accessibility");
}

#[test]
fn console_is_usable_by_keyboard() {
    run_scenario(&DevCluster::up(3), "keyboard");
}

#[test]
fn session_has_its_tokens_permissions() {
    run_scenario(&DevCluster::shared(3), "rights");
}

#[test]
fn console_survives_node_failure() {
    run_scenario(&DevCluster::up(3), "survives");
}

#[test]
fn tenants_policies_and_groups_are_changed() {
    run_scenario(&DevCluster::up(1), "access");
}

#[test]
fn drills_are_started_followed_and_stopped() {
    run_scenario(
        &DevCluster::up_with(3, &[("HOLDFAST_CHAOS_ALLOW_DRILLS", "true")]),
        "drills",
    );
}

#[test]
fn over_tls_other_nodes_are_reached_over_tls() {
    run_scenario(&DevCluster::shared(3), "secure");
}

#[test]
fn telemetry_is_archived_queried_and_erased() {
    let cluster = DevCluster::up(1);
    node::run(&cluster, "console_archive.js", "pages");
}

#[test]
fn dashboards_aggregate_correctly_and_are_saved_and_shared() {
    let cluster = DevCluster::up(1);
    node::run(&cluster, "console_fleet.js", "dashboards");
}

#[test]
fn an_owner_does_the_main_tasks_and_a_viewer_only_reads() {
    let cluster = DevCluster::up_with(3, &[("HOLDFAST_CHAOS_ALLOW_DRILLS", "true")]);
    node::run(&cluster, "console_fleet.js", "tasks");
}

#[test]
fn a_device_opens_on_its_alarms_and_readings() {
    node::run(&DevCluster::up(1), "console_device.js", "overview");
}

#[test]
fn the_demo_has_a_fleet_with_history_alarms_and_dashboards() {
    node::run(&DevCluster::shared(3), "console_demo.js", "demo");
}

/// The scenarios of `tests/node/console_safety.js` expect a cluster of their own.
#[track_caller]
fn check_safety(nodes: u16, scenario: &str) {
    let cluster = DevCluster::up(nodes);
    node::run(&cluster, "console_safety.js", scenario);
}

#[test]
fn forms_act_on_what_they_show_and_keep_long_numbers() {
    check_safety(1, "forms");
}

#[test]
fn home_ranks_alarms_and_never_hides_a_failed_query() {
    check_safety(1, "home");
}

#[test]
fn chart_history_survives_failures_and_restarts() {
    check_safety(3, "history");
}

#[test]
fn settings_are_previewed_and_deletions_are_confirmed() {
    node::run(&DevCluster::up(1), "console_settings.js", "settings");
}
