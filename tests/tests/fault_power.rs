#![allow(clippy::unwrap_used, clippy::disallowed_methods)] // tests run in real time
//! Simulates power cuts: data that was not fsynced is lost, but acknowledged writes survive.
//!
//! POWER_CUTS sets the number of cuts under load (3; 20 under `make soak`). They alternate between losing all unsynced
//! data and leaving torn writes. A negative control disables fsync for the log.

use std::time::Duration;

use holdfast_tests::harness::count;
use holdfast_tests::message_workload::MessageWorkload;
use holdfast_tests::powercut::{PowerCut, UnsyncedDataModel};
use holdfast_tests::witness::WitnessVerdict;
use holdfast_tests::workload::{findings, Workload, WorkloadPlan};

const ACKS_PER_STEP: u64 = 1_000;
/// Messages queued before each cut.
const MESSAGES: u64 = 20;
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn nothing_acknowledged_is_lost_when_the_power_is_cut() {
    let power = PowerCut::prepare();
    let mut cluster = power.cluster(3, &[]);
    let work = Workload::start(&cluster, WorkloadPlan::busy("power"));
    let sender = MessageWorkload::start(&cluster, "power");
    for cut in 0..count("POWER_CUTS", 3, 20) {
        work.wait_for_acks(ACKS_PER_STEP);
        sender.wait_for_acks(MESSAGES);
        cluster.kill_all();
        let unsynced = match cut % 2 {
            0 => UnsyncedDataModel::Lost,
            _ => UnsyncedDataModel::Torn { seed: cut },
        };
        let discarded = power.cut(&cluster, unsynced);
        println!("cut {cut} ({unsynced:?}): {discarded:?}");
        cluster.start_all();
        work.wait_for_acks_on_all_shards();
    }
    work.wait_for_acks(ACKS_PER_STEP);
    sender.finish_and_verify(&cluster);
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// A new data directory's entry is synced before any write in it is acknowledged.
#[test]
fn new_data_directory_survives_a_power_cut() {
    let power = PowerCut::prepare().require_data_dir_sync();
    let mut cluster = power.cluster(3, &[]);
    let work = Workload::start(&cluster, WorkloadPlan::busy("new"));
    work.wait_for_acks(100);
    cluster.kill_all();
    power.cut(&cluster, UnsyncedDataModel::Lost);
    for id in cluster.ids() {
        let data = cluster.node(id).dir.join("data");
        assert!(data.exists(), "{} is gone: its parent was never synced", data.display());
    }
    cluster.start_all();
    work.finish_and_verify(&cluster);
}

/// Negative control: without log fsync, a power cut loses acknowledged data.
///
/// Votes and purges are still synced, which also persists all earlier appends. Neither occurs during the load, because
/// a single node holds no further elections, and purges follow flushes.
#[test]
fn missing_log_fsync_is_detected() {
    let power = PowerCut::prepare();
    let mut cluster = power.cluster(
        1,
        &[
            ("HOLDFAST_STORAGE_FLUSH_INTERVAL", "10m"),
            ("HOLDFAST_ALLOW_UNSAFE", "1"),
            ("HOLDFAST_STORAGE_UNSAFE_SKIP_LOG_FSYNC", "true"),
        ],
    );
    let work = Workload::start(&cluster, WorkloadPlan::busy("unsafe"));
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.kill_all();
    let ledger = work.abandon();
    println!("cut: {:?}", power.cut(&cluster, UnsyncedDataModel::Lost));
    cluster.start_all();
    let findings = findings(&cluster, ledger);
    assert!(findings.lost() > 0, "nothing was lost: {findings:?}");
    assert!(matches!(
        WitnessVerdict::of(&findings),
        WitnessVerdict::Violation { .. }
    ));
}
