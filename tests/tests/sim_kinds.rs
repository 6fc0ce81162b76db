#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Runs each kind of simulated device against a real cluster: gateway children, WebSocket, HTTP, firmware updates, and
//! operator actions.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use holdfast_tests::harness::{eventually, TestCluster};
use holdfast_tests::sim::{assert_passed, count_succeeded, drive, drive_connected_and, evaluate, operations, plan};
use serde_json::Value;
use simulator::history::{HistoryOp, SimOpKind, SimOpOutcome};
use simulator::report::SimulatorReport;

const TIMEOUT: Duration = Duration::from_secs(90);

/// A scenario of `fleets` on `cluster`, `secs` long.
fn scenario(cluster: &TestCluster, head: &str, fleets: &str, secs: u32) -> String {
    format!(
        "name = \"kinds\"\nseed = 3\n{head}\n[target]\ncluster = \"{}\"\n[run]\nconnect_rate = 1000\n\
         ack_timeout = \"20s\"\ndrain = \"60s\"\n{fleets}\n[[phase]]\nkind = \"steady\"\nduration = \"{secs}s\"\n",
        cluster.dir().display()
    )
}

#[track_caller]
fn passing_report(out: &Path) -> SimulatorReport {
    let report = evaluate(out);
    assert_passed(&report);
    report
}

/// Children publish through their gateway over both MQTT versions, each with its own order and sequence. The cluster
/// records each child's gateway.
#[test]
fn children_of_gateways_keep_order_and_sequence_of_their_own() {
    let cluster = TestCluster::up(3);
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let fleets = "[[fleet]]\nname = \"hub\"\nprofile = \"gateway\"\ncount = 4\ninterval = \"500ms\"\n\
         protocols = { mqtt5 = 1, mqtt311 = 1 }";
    drive(&scenario(&cluster, "", fleets, 8), &out);
    let report = passing_report(&out);
    assert_eq!(report.audit.as_ref().unwrap().acked, report.counts.acked);
    let plan = plan(&out);
    let protocols: BTreeSet<&str> = (0..4).map(|n| plan.device(n).protocol.name()).collect();
    assert_eq!(protocols, BTreeSet::from(["mqtt311", "mqtt5"]));
    let operations = operations(&out);
    for (gateway, child) in (1..=4).flat_map(|gateway| (1..=10).map(move |child| (gateway, child))) {
        let (gateway, child) = (format!("hub-{gateway}"), format!("hub-{gateway}-c{child}"));
        let sent = &operations[&child];
        assert!(count_succeeded(sent, SimOpKind::Telemetry) >= 3, "{child}: {sent:?}");
        let numbers: Vec<u64> = sent.iter().map(|op| op.n).collect();
        assert!(
            numbers.is_sorted(),
            "{child} was acknowledged out of order: {numbers:?}"
        );
        let known: Value = cluster.get(1, &format!("/api/v1/devices/{child}")).unwrap();
        assert_eq!(known["gateway"], gateway.as_str(), "{known}");
    }
}

/// One fleet mixes WebSocket (both MQTT versions), HTTP and plain MQTT. Every protocol is used, and all messages are
/// stored once and in order.
#[test]
fn one_fleet_uses_every_protocol() {
    let cluster = TestCluster::up(1);
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let fleets = "[[fleet]]\nname = \"any\"\nprofile = \"constant\"\ncount = 20\nrate = 100\n\
         protocols = { mqtt5 = 1, mqtt311 = 1, mqtt5-ws = 1, mqtt311-ws = 1, http = 1 }";
    drive(&scenario(&cluster, "", fleets, 8), &out);
    let report = passing_report(&out);
    assert_eq!((report.counts.unknown, report.counts.refused), (0, 0));
    let (plan, operations) = (plan(&out), operations(&out));
    let mut protocols = BTreeSet::new();
    for number in 0..20 {
        let device = plan.device(number);
        let acked: Vec<&HistoryOp> = operations[&device.id].iter().collect();
        assert!(acked.len() >= 20, "{} sent {}", device.id, acked.len());
        assert!(acked.iter().all(|op| op.outcome == SimOpOutcome::Ok && op.has_id));
        protocols.insert(device.protocol.name());
    }
    assert_eq!(protocols.len(), 5, "{protocols:?}");
}

/// A rollout with compressed time. Healthy devices report the new version; devices whose downloads fail report the
/// error and keep the old one.
#[test]
fn firmware_is_rolled_out_and_failures_are_reported() {
    let cluster = TestCluster::up(1);
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let profile = |name: &str, fails: &str| {
        format!(
            "[profile.{name}]\ntitle = \"x\"\n[profile.{name}.firmware]\ndownload_secs = 20\ninstall_secs = 10\n\
             reboot_secs = 20\n{fails}\n[profile.{name}.twin]\nreport_interval = \"5m\"\n"
        )
    };
    let fleets = format!(
        "[operator]\nfirmware_share = 1.0\n[[fleet]]\nname = \"good\"\nprofile = \"good\"\ncount = 6\n[[fleet]]\n\
         name = \"torn\"\nprofile = \"torn\"\ncount = 3\n{}{}",
        profile("good", ""),
        profile("torn", "fail_download = 1.0")
    );
    // Ten minutes are compressed to twenty seconds; the last device gets its update halfway through.
    drive(&scenario(&cluster, "compression = 30", &fleets, 600), &out);
    let report = passing_report(&out);
    assert!(report.counts.left >= 6, "too few devices rebooted: {:?}", report.counts);
    let twin = |device: String| -> Value { cluster.get(1, &format!("/api/v1/devices/{device}/twin")).unwrap() };
    for number in 1..=6 {
        let twin = twin(format!("good-{number}"));
        let firmware = &twin["reported"]["firmware"];
        assert_eq!(firmware["state"], "done", "{twin}");
        assert_eq!(firmware["version"], twin["desired"]["firmware"], "{twin}");
    }
    for number in 1..=3 {
        let twin = twin(format!("torn-{number}"));
        let firmware = &twin["reported"]["firmware"];
        let reported = [&firmware["state"], &firmware["error"], &firmware["version"]];
        assert_eq!(reported, ["failed", "the download failed", "1.0.0"], "{twin}");
    }
}

/// Devices apply and report desired changes, reads on any node are never stale, and method calls get responses.
#[test]
fn operator_actions_reach_the_devices() {
    let cluster = TestCluster::up(3);
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let fleets = "[operator]\ndesired_rate = 10\nread_rate = 20\nmethod_rate = 5\n[[fleet]]\nname = \"t\"\n\
         profile = \"thermostat\"\ncount = 8\ninterval = \"1s\"\nprotocols = { mqtt5 = 1, mqtt311 = 1 }";
    drive(&scenario(&cluster, "", fleets, 12), &out);
    let report = passing_report(&out);
    assert!(
        report.audit.as_ref().unwrap().twin_operations > 200,
        "{:?}",
        report.audit
    );
    let (mut reads, mut calls) = (0, 0);
    for (device, ops) in operations(&out) {
        let newest = |kind| {
            ops.iter()
                .filter(|op| op.kind == kind && op.outcome == SimOpOutcome::Ok)
                .map(|op| op.version)
                .max()
        };
        let (written, seen) = (newest(SimOpKind::DesiredWrite), newest(SimOpKind::DesiredSeen));
        assert!(
            written.is_some() && seen >= written,
            "{device}: {written:?} was written, {seen:?} seen"
        );
        let twin: Value = cluster.get(2, &format!("/api/v1/devices/{device}/twin")).unwrap();
        assert_eq!(
            twin["reported"]["setpoint"], twin["desired"]["setpoint"],
            "{device} did not apply the desired setpoint: {twin}"
        );
        reads += count_succeeded(&ops, SimOpKind::OperatorRead);
        calls += ops
            .iter()
            .filter(|op| op.kind == SimOpKind::Method && op.version == 200)
            .count();
    }
    assert!(reads > 100 && calls > 20, "{reads} reads, {calls} calls");
}

/// Every built-in device profile, except those that only generate load, applies and reports a desired interval and
/// responds to a method call. The bad-citizen profile does so only intermittently.
#[test]
fn built_in_profiles_apply_settings_and_handle_calls() {
    const PROFILES: [&str; 7] = [
        "elevator",
        "firmware-updater",
        "gateway",
        "smart-meter",
        "thermostat",
        "vehicle",
        "vibration-sensor",
    ];
    let cluster = TestCluster::up(1);
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let fleet = |name: &&str| format!("[[fleet]]\nname = \"{name}\"\nprofile = \"{name}\"\ncount = 1\n");
    let fleets: String = PROFILES.iter().map(fleet).collect();
    let exercise_devices = || {
        for name in PROFILES {
            let device = format!("{name}-1");
            cluster.command(&["device", "twin", &device, "--desired", r#"{"interval_secs":3}"#]);
            // Retry, because some calls fail by design and a vehicle may be offline.
            eventually("the method call succeeds", TIMEOUT, || {
                cluster.try_command(&["device", "invoke", &device, "blink", "--timeout", "5s"])
            });
            eventually("the device reports the desired interval", TIMEOUT, || {
                let twin: Value = cluster.get(1, &format!("/api/v1/devices/{device}/twin"))?;
                let is_applied = twin["reported"]["interval_secs"].as_f64() == Some(3.0);
                is_applied.then_some(()).ok_or_else(|| twin.to_string())
            });
        }
    };
    let devices = PROFILES.len() as u32;
    drive_connected_and(
        &scenario(&cluster, "", &fleets, 600),
        &out,
        devices,
        "asked",
        exercise_devices,
    );
    let report = passing_report(&out);
    assert!(report.counts.method_calls >= u64::from(devices), "{:?}", report.counts);
}
