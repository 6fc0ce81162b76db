#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! The console in a real browser. What is asserted is in `tests/node/console.js`.

use holdfast_tests::clients::dev::Cluster;
use holdfast_tests::clients::node;

#[track_caller]
fn look(cluster: &Cluster, scenario: &str) {
    node::run(cluster, "console.js", scenario);
    cluster.assert_no_panic();
}

#[test]
fn people_find_devices_change_them_and_see_to_alarms() {
    look(&Cluster::shared(3), "work");
}

#[test]
fn every_view_is_for_everybody() {
    look(&Cluster::shared(3), "everybody");
}

#[test]
fn the_keyboard_is_enough() {
    look(&Cluster::up(3), "keyboard");
}

#[test]
fn a_session_may_what_its_token_may() {
    look(&Cluster::shared(3), "rights");
}

#[test]
fn the_node_behind_the_page_may_die() {
    look(&Cluster::up(3), "survives");
}

#[test]
fn tenants_policies_and_groups_are_changed() {
    look(&Cluster::up(1), "access");
}

#[test]
fn drills_are_started_followed_and_stopped() {
    look(
        &Cluster::up_with(3, &[("HOLDFAST_CHAOS_ALLOW_DRILLS", "true")]),
        "drills",
    );
}

#[test]
fn over_tls_other_nodes_are_reached_over_tls() {
    look(&Cluster::shared(3), "secure");
}

/// The scenarios of `tests/node/console_safety.js` expect a cluster of their own.
#[track_caller]
fn check_safety(nodes: u16, scenario: &str) {
    let cluster = Cluster::up(nodes);
    node::run(&cluster, "console_safety.js", scenario);
    cluster.assert_no_panic();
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
