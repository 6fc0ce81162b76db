//! Decoders, device models and anomaly detection. The scenarios are in `tests/python/`.

use holdfast_tests::clients::lab;
use holdfast_tests::scenarios::run_script;

#[test]
fn decoded_values_agree_everywhere() {
    run_script("HOLDFAST_PYTHON", "payloads.py", "formats");
}

#[test]
fn an_empty_will_is_not_a_reading_of_zeros() {
    run_script("HOLDFAST_PYTHON", "payloads.py", "empty_will");
}

#[test]
fn senml_readings_keep_their_times() {
    run_script("HOLDFAST_PYTHON", "payloads.py", "packs");
}

#[test]
fn text_and_line_protocol_need_no_decoder_with_a_profile() {
    run_script("HOLDFAST_PYTHON", "text_payloads.py", "through_a_profile");
}

#[test]
fn text_and_line_protocol_decoders_reach_archived_rows() {
    run_script("HOLDFAST_PYTHON", "text_payloads.py", "decoders");
}

#[test]
fn a_component_is_a_value_in_rules_series_and_sql() {
    run_script("HOLDFAST_PYTHON", "redecoding.py", "components");
}

#[test]
fn an_erasure_selects_by_the_times_of_a_new_decoder() {
    run_script("HOLDFAST_PYTHON", "redecoding.py", "erasure");
}

#[test]
fn a_changed_decoder_reaches_archived_rows_and_rollups() {
    run_script("HOLDFAST_PYTHON", "redecoding.py", "changes");
}

#[test]
fn an_offline_edge_decodes_for_its_rules() {
    run_script("HOLDFAST_PYTHON", "payloads.py", "edge_rules");
}

#[test]
fn model_versions_are_immutable_and_hide_no_data() {
    run_script("HOLDFAST_PYTHON", "models.py", "versions");
}

#[test]
fn writes_that_contradict_a_model_need_force() {
    run_script("HOLDFAST_PYTHON", "models.py", "writes");
}

#[test]
fn a_draft_reports_and_a_standing_assignment_follows_devices() {
    run_script("HOLDFAST_PYTHON", "models.py", "adoption");
}

#[test]
fn jobs_configurations_and_rules_mark_the_components_of_each_device() {
    run_script("HOLDFAST_PYTHON", "models.py", "markers");
}

#[test]
#[ignore = "part of make soak"]
fn a_standby_of_the_previous_release_gets_nothing_that_it_cannot_apply() {
    if std::env::var_os("HOLDFAST_RELEASED_BIN").is_none() {
        return println!("not tested: HOLDFAST_RELEASED_BIN does not name the binary of the previous release");
    }
    run_script("HOLDFAST_PYTHON", "models.py", "released_standby");
}

#[test]
#[ignore = "part of make soak"]
fn new_settings_are_refused_while_the_previous_release_leads() {
    if std::env::var_os("HOLDFAST_RELEASED_BIN").is_none() {
        return println!("not tested: HOLDFAST_RELEASED_BIN does not name the binary of the previous release");
    }
    run_script("HOLDFAST_PYTHON", "models.py", "released_leader");
}

#[test]
fn mismatches_are_counted_and_units_are_shown() {
    run_script("HOLDFAST_PYTHON", "models.py", "telemetry");
}

#[test]
fn a_simulated_fleet_conforms_to_its_model() {
    run_script("HOLDFAST_PYTHON", "models.py", "simulated_fleet");
}

#[test]
fn the_console_generates_forms() {
    if lab::has(lab::NODE) {
        run_script("HOLDFAST_PYTHON", "models.py", "console");
    }
}

#[test]
fn detectors_survive_failovers_and_a_restore() {
    run_script("HOLDFAST_PYTHON", "anomalies.py", "failover");
}

#[test]
fn new_rules_learn_routine_and_stored_rules_keep_their_detector() {
    run_script("HOLDFAST_PYTHON", "anomalies.py", "routine");
}

#[test]
fn predict_linear_agrees_with_prometheus() {
    run_script("HOLDFAST_PYTHON", "anomalies.py", "prediction");
}

#[test]
fn scores_of_a_trained_model_raise_alarms() {
    run_script("HOLDFAST_PYTHON", "anomalies.py", "recipe");
}

#[test]
fn components_of_a_template_are_kept_apart() {
    run_script("HOLDFAST_PYTHON", "models.py", "components");
}
