//! QoS 2 through crashes. The scenarios are in `tests/python/`.

use holdfast_tests::scenarios::run_script;

#[test]
fn a_kill_between_pubrec_and_pubrel_stores_each_message_once() {
    run_script("HOLDFAST_PYTHON", "exactly_once.py", "kills");
}

#[test]
fn an_offline_edge_stores_a_message_once_through_a_crash() {
    run_script("HOLDFAST_PYTHON", "exactly_once.py", "edge");
}
