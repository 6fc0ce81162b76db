//! The built-in MQTT profiles in production mode, on a cluster and through an edge: connection, readings, will, and the
//! same command twice. The scenarios are in `tests/python/`.

use holdfast_tests::scenarios::run_script;

#[test]
fn replayed_devices_and_a_mosquitto_bridge_work_with_their_own_topics() {
    run_script("HOLDFAST_PYTHON", "profile_devices.py", "replayed");
}

#[test]
fn the_thingsboard_sdk_has_telemetry_attributes_and_rpc() {
    run_script("HOLDFAST_PYTHON_THINGSBOARD", "profile_thingsboard.py", "sdk");
}

#[test]
fn the_aws_sdk_has_telemetry_and_its_shadow() {
    run_script("HOLDFAST_PYTHON", "profile_aws.py", "sdk");
}

#[test]
fn pysparkplug_has_metrics_by_name_commands_and_deaths() {
    run_script("HOLDFAST_PYTHON_SPARKPLUG", "profile_sparkplug.py", "sdk");
}

#[test]
fn sparkplug_aliases_survive_a_failover_the_loss_of_a_node_and_a_restore() {
    run_script("HOLDFAST_PYTHON_SPARKPLUG", "profile_sparkplug.py", "failover");
}
