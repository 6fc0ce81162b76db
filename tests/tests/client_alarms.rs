//! Tests rules, alarms and notifications against real receivers. The assertions are in `tests/python/alarms.py`.

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::python;

#[track_caller]
fn run_scenario(name: &str) {
    let cluster = DevCluster::up(3);
    python::run(&cluster, "alarms.py", name);
}

#[test]
fn each_crossing_raises_one_alarm_despite_node_kills() {
    run_scenario("crossings");
}

#[test]
fn each_alarm_starts_one_job_execution_despite_node_kills() {
    run_scenario("jobs");
}

#[test]
fn rule_applies_immediately_and_survives_full_restart() {
    run_scenario("sudden");
}

#[test]
fn method_is_called_once_after_reconnect() {
    run_scenario("called");
}

#[test]
fn inactivity_sends_one_email() {
    run_scenario("silence");
}

#[test]
fn group_rules_evaluate_all_devices_of_a_site() {
    run_scenario("groups");
}

#[test]
fn rejected_notification_can_be_resent() {
    run_scenario("refused");
}

#[test]
fn rule_can_be_backtested() {
    run_scenario("tried");
}

#[test]
fn open_alarms_follow_edits_and_can_be_cleared() {
    run_scenario("edited");
}
