//! Rules, alarms and notices against real receivers. What the scenarios assert is in `tests/python/alarms.py`.

use holdfast_tests::clients::dev::Cluster;
use holdfast_tests::clients::python;

#[track_caller]
fn play(name: &str) {
    let cluster = Cluster::up(3);
    python::run(&cluster, "alarms.py", name);
    cluster.assert_no_panic();
}

#[test]
fn each_crossing_is_one_alarm_whoever_dies() {
    play("crossings");
}

#[test]
fn each_alarm_is_one_share_of_a_job_whoever_dies() {
    play("jobs");
}

#[test]
fn a_rule_holds_from_its_answer_on_and_after_everybody_died() {
    play("sudden");
}

#[test]
fn a_method_is_called_once_when_its_device_is_back() {
    play("called");
}

#[test]
fn silence_is_told_in_one_mail() {
    play("silence");
}

#[test]
fn sites_are_judged_by_all_of_their_devices() {
    play("groups");
}

#[test]
fn a_notice_that_nobody_takes_can_be_sent_again() {
    play("refused");
}

#[test]
fn a_rule_can_be_tried_over_what_is_stored() {
    play("tried");
}

#[test]
fn edits_apply_to_open_alarms_and_an_alarm_can_be_cleared_by_hand() {
    play("edited");
}
