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
