//! Client addresses behind HAProxy, and device traces. The scenarios are in `tests/python/`.

use holdfast_tests::scenarios::run_script;

#[test]
fn haproxy_reports_addresses_that_clients_cannot_forge() {
    run_script("HOLDFAST_PYTHON", "load_balancers.py", "haproxy");
}

#[test]
fn a_trace_covers_every_protocol_and_reveals_no_secret() {
    run_script("HOLDFAST_PYTHON", "device_traces.py", "protocols");
}

#[test]
fn a_trace_reports_lost_nodes_and_ends_without_its_client() {
    run_script("HOLDFAST_PYTHON", "device_traces.py", "lifecycle");
}

#[test]
fn refused_connections_and_violations_are_audited_with_their_reason() {
    run_script("HOLDFAST_PYTHON", "exactly_once.py", "refusals");
}
