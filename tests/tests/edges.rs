//! Edge nodes. The scenarios are in `tests/python/edges*.py`.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use holdfast_tests::clients::dev::free_ports;
use holdfast_tests::scenarios::{drill, run_script, run_script_with};
use holdfast_tests::small_disk::SmallDisk;

fn run(scenario: &str) {
    run_script("HOLDFAST_PYTHON", "edges.py", scenario);
}

#[test]
fn messages_and_changes_cross_an_outage_once_and_in_order() {
    run("outage");
}

#[test]
fn local_rules_act_offline_and_an_outage_is_one_alarm() {
    run("rules");
}

#[test]
fn a_record_is_judged_by_what_the_edge_knew() {
    run_script("HOLDFAST_PYTHON", "edges_backlog.py", "known_versions");
}

#[test]
fn alarms_agree_on_both_sides_after_rules_and_devices_move() {
    run_script("HOLDFAST_PYTHON", "edges_backlog.py", "alarms_converge");
}

#[test]
fn refused_records_are_parked_until_they_are_accepted_erased_or_discarded() {
    run_script("HOLDFAST_PYTHON", "edges_backlog.py", "parking");
}

#[test]
fn a_restore_loses_no_backlog_and_undoes_neither_actions_nor_erasures() {
    run_script("HOLDFAST_PYTHON", "edges_backlog.py", "restore");
}

#[test]
fn an_edge_that_a_restore_has_lost_resends_after_enrolling_again() {
    run_script("HOLDFAST_PYTHON", "edges_backlog.py", "restore_before_enrollment");
}

#[test]
fn jobs_and_cached_firmware_reach_devices() {
    run("jobs");
}

#[test]
fn only_low_priority_is_dropped_at_any_limit() {
    run("limits");
}

#[test]
fn drops_are_counted_after_the_disk_is_replaced() {
    run("drops_on_two_disks");
}

#[test]
fn a_token_works_once_and_a_revoked_edge_keeps_its_buffer() {
    run("enrollment");
}

#[test]
fn a_failover_or_a_reverted_disk_loses_and_repeats_nothing() {
    run("lost_state");
}

fn run_disk(scenario: &str) {
    run_script("HOLDFAST_PYTHON", "edges_disk.py", scenario);
}

fn run_on_card(scenario: &str) {
    let Some(card) = SmallDisk::mount(300) else {
        return println!("not tested: a small card needs permission to mount a tmpfs");
    };
    let env = [("CARD", card.path().display().to_string())];
    run_script_with("HOLDFAST_PYTHON", "edges_disk.py", scenario, &env);
}

#[test]
fn rules_see_withheld_messages_once() {
    run_disk("full_buffer");
}

#[test]
fn rules_see_later_readings_when_another_device_fills_the_buffer() {
    run_disk("chatty_device");
}

#[test]
fn rules_act_when_the_reserve_is_used_up() {
    run_disk("used_reserve");
}

#[test]
fn the_buffer_follows_a_small_card_and_returns_its_space() {
    run_on_card("small_card");
}

#[test]
fn rules_and_alarms_work_when_other_files_fill_the_card() {
    run_on_card("foreign_files");
}

#[test]
fn damaged_tables_cost_only_counted_records() {
    run_disk("damaged_tables");
}

#[test]
fn a_damaged_log_or_metadata_costs_only_counted_records() {
    run_disk("damaged_log_and_metadata");
}

#[test]
fn a_repaired_edge_serves_without_its_uplink() {
    run_disk("repair_offline");
}

#[test]
fn alarms_and_actions_reach_upstream_although_their_records_are_lost() {
    run_disk("lost_state");
}

fn run_link(scenario: &str) {
    run_script("HOLDFAST_PYTHON", "edges_link.py", scenario);
}

fn run_with_edges(scenario: &str, count: u16) {
    let env = [
        ("EDGES", count.to_string()),
        ("EDGE_PORTS", free_ports(10 * count).to_string()),
    ];
    run_script_with("HOLDFAST_PYTHON", "edges_link.py", scenario, &env);
}

#[test]
fn uploads_are_compressed_and_a_refused_edge_does_not_redial() {
    run_link("metered");
}

#[test]
fn a_cloned_card_is_reported_and_loses_nothing() {
    run_link("cloned_card");
}

#[test]
#[ignore = "part of make soak"]
fn an_idle_or_refused_edge_uses_at_most_3_mb_a_day() {
    run_with_edges("idle", 6);
}

#[test]
fn backlogs_are_stored_once_while_a_node_is_killed() {
    run_link("fleet");
}

#[test]
#[ignore = "part of make soak"]
fn the_backlogs_of_50_edges_are_stored_once_while_a_node_is_killed() {
    run_with_edges("fleet", std::env::var("EDGES").map_or(50, |it| it.parse().unwrap()));
}

#[test]
#[ignore = "part of make soak"]
fn edges_and_upstream_work_with_the_previous_release() {
    if std::env::var_os("HOLDFAST_RELEASED_BIN").is_none() {
        return println!("not tested: HOLDFAST_RELEASED_BIN does not name the binary of the previous release");
    }
    run_link("released_edge");
    run_link("released_upstream");
    run_link("upgrade_in_outage");
}

#[test]
fn modules_are_verified_limited_and_rolled_back() {
    run_script("HOLDFAST_PYTHON", "edges_modules.py", "lifecycle");
}

#[test]
fn replacement_hardware_has_the_same_root() {
    run_script("HOLDFAST_PYTHON", "edges_trust.py", "replacement");
}

#[test]
fn the_root_of_an_edge_survives_a_new_root_key_a_restore_and_a_failover() {
    run_script("HOLDFAST_PYTHON", "edges_trust.py", "lasting_root");
}

#[test]
fn device_cas_follow_upstream_and_survive_a_restart() {
    run_script("HOLDFAST_PYTHON", "edges_trust.py", "device_cas");
}

#[test]
fn an_edge_renews_only_its_own_devices() {
    run_script("HOLDFAST_PYTHON", "edges_trust.py", "certificates");
}

#[test]
fn an_edge_provisions_devices_but_takes_over_none() {
    run_script("HOLDFAST_PYTHON", "edges_trust.py", "provisioning");
}

#[test]
fn azures_sdk_is_provisioned_through_an_edge() {
    run_script("HOLDFAST_PYTHON_AZURE", "edges_azure.py", "provisioning");
}

#[test]
fn azures_sdk_uses_an_edge_as_its_gateway() {
    run_script("HOLDFAST_PYTHON_AZURE", "edges_azure.py", "gateway");
}

#[test]
#[ignore = "part of make soak"]
fn the_offline_drill_passes() {
    drill("edge-offline");
}

#[test]
fn the_scope_drill_passes() {
    drill("edge-scope");
}

#[test]
fn an_edge_in_1970_serves_and_corrects_its_times() {
    let dir = tempfile::tempdir().unwrap();
    let variables = BTreeMap::from_iter(chaos::clocks::prepare(dir.path()).unwrap());
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    chaos::clocks::set(&chaos::clocks::file(dir.path(), 1), 1_000 - now_ms).unwrap();
    run_script_with(
        "HOLDFAST_PYTHON",
        "edges.py",
        "unset_clock",
        &[("CLOCK_1970", serde_json::to_string(&variables).unwrap())],
    );
}

#[test]
fn alarms_do_not_depend_on_the_order_of_upload() {
    run_script("HOLDFAST_PYTHON", "edges_mirror.py", "order");
}

#[test]
fn children_and_module_identities_follow_their_parent() {
    run_script("HOLDFAST_PYTHON", "edges_mirror.py", "children");
}

#[test]
fn models_and_reports_from_upstream_reach_the_edge() {
    run_script("HOLDFAST_PYTHON", "edges_mirror.py", "reported");
}

#[test]
fn rule_faults_rejections_and_wills_reach_upstream() {
    run_script("HOLDFAST_PYTHON", "edges_mirror.py", "diagnostics");
}

#[test]
fn settings_from_upstream_are_validated_and_survive_an_outage() {
    run_script("HOLDFAST_PYTHON", "edges_remote.py", "settings");
}

#[test]
fn a_bad_rate_is_reverted_and_an_outage_reverts_nothing() {
    run_script("HOLDFAST_PYTHON", "edges_remote.py", "revert");
}

#[test]
fn a_failed_module_shows_its_output_and_can_be_retried() {
    run_script("HOLDFAST_PYTHON", "edges_remote.py", "modules");
}

#[test]
fn an_edge_connects_under_a_path_prefix() {
    run_script("HOLDFAST_PYTHON", "edges_remote.py", "path_prefix");
}

#[test]
fn erasures_reach_an_edge_with_a_wrong_clock() {
    let dir = tempfile::tempdir().unwrap();
    let variables = BTreeMap::from_iter(chaos::clocks::prepare(dir.path()).unwrap());
    chaos::clocks::set(&chaos::clocks::file(dir.path(), 1), -3 * 86_400_000).unwrap();
    run_script_with(
        "HOLDFAST_PYTHON",
        "edges_remote.py",
        "erasures",
        &[("CLOCK_BEHIND", serde_json::to_string(&variables).unwrap())],
    );
}
