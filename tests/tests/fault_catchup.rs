#![allow(clippy::unwrap_used)]
//! A restarted node catches up under load, from the log or, if the log was purged, from a snapshot.
//!
//! CATCHUP_PER_SHARD further messages are written to each shard during the outage (100; 100,000 under `make soak`).

use std::time::Duration;

use holdfast_tests::harness::{count, eventually, eventually_exceeds, eventually_true, TestCluster};
use holdfast_tests::witness::WitnessLoad;
use holdfast_tests::workload::{Workload, WorkloadPlan};

const ACKS_PER_STEP: u64 = 1_000;
/// Long enough for the soak test's message count on a small machine.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(300);

fn plan() -> WorkloadPlan {
    WorkloadPlan {
        load: WitnessLoad::Closed { window: 1 },
        payload_bytes: 64,
        ..WorkloadPlan::busy("past")
    }
}

#[test]
fn restarted_node_catches_up_from_the_retained_log() {
    assert!(!needs_snapshot("2147483648"));
}

#[test]
fn restarted_node_catches_up_by_snapshot_under_load() {
    assert!(needs_snapshot("0"), "the snapshot path was not tested");
}

#[test]
fn a_node_that_is_behind_is_unready_and_its_peers_cannot_be_drained() {
    let env = [
        ("HOLDFAST_STORAGE_FLUSH_INTERVAL", "1s"),
        ("HOLDFAST_STORAGE_LOG_RETENTION_BYTES", "0"),
        ("HOLDFAST_STORAGE_SNAPSHOT_BYTES_PER_SECOND", "1048576"),
    ];
    let mut cluster = TestCluster::up_with_shards(3, 1, &env);
    // The copy takes longer than the test.
    cluster.command(&["cluster", "age", "150MB"]);
    cluster.reload();
    cluster.kill(3);
    let work = Workload::start(&cluster, plan());
    eventually_exceeds("the log grows", 600, || Ok(applied(&cluster, 1)[0]));
    eventually_true("the missed entries are purged", CONVERGENCE_TIMEOUT, || {
        [1, 2]
            .iter()
            .all(|id| cluster.log_contains(*id, "it will need a snapshot"))
    });
    work.finish_and_verify(&cluster);
    cluster.start(3);
    assert_eq!([1, 2, 3].map(|id| is_ready(&cluster, id)), [true, true, false]);
    let refusal = cluster.try_command(&["cluster", "drain", "1"]).unwrap_err();
    assert!(refusal.contains("node 3 is not in sync"), "{refusal}");
    assert!(cluster.try_command(&["status"]).is_err());
}

#[test]
fn a_majority_becomes_ready_after_a_cold_start_without_the_third_node() {
    let mut cluster = TestCluster::up(3);
    cluster.kill(3);
    let work = Workload::start(&cluster, plan());
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.kill(1);
    cluster.kill(2);
    cluster.start(3);
    cluster.start(2);
    eventually_true("both nodes are ready", CONVERGENCE_TIMEOUT, || {
        is_ready(&cluster, 2) && is_ready(&cluster, 3)
    });
    work.wait_for_acks(ACKS_PER_STEP);
    work.finish_and_verify(&cluster);
}

fn is_ready(cluster: &TestCluster, id: u64) -> bool {
    let request = cluster.request(id, reqwest::Method::GET, "/readyz", None);
    cluster.send(request.timeout(CONVERGENCE_TIMEOUT)).unwrap().is_success()
}

/// Restarts a node after the others have flushed far more entries than the 500 that they always retain.
fn needs_snapshot(log_retention_bytes: &str) -> bool {
    let env = [
        ("HOLDFAST_STORAGE_FLUSH_INTERVAL", "2s"),
        ("HOLDFAST_STORAGE_LOG_RETENTION_BYTES", log_retention_bytes),
    ];
    let mut cluster = TestCluster::up_with(3, &env);
    let work = Workload::start(&cluster, plan());
    work.wait_for_acks(ACKS_PER_STEP);
    let offline = cluster.busiest_leader();
    let others: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != offline).collect();
    let start = applied(&cluster, others[0]);
    cluster.kill(offline);
    let written = work.shards();
    eventually_exceeds("every shard's log grows", 800, || {
        let now = applied(&cluster, others[0]);
        Ok(written.iter().map(|shard| now[*shard] - start[*shard]).min().unwrap())
    });
    work.wait_for_acks_within(
        count("CATCHUP_PER_SHARD", 100, 100_000) * written.len() as u64,
        Duration::from_secs(3_600),
    );
    let flushed = |id: u64| cluster.counter(id, "holdfast_state_flushes_total");
    let before: Vec<f64> = others.iter().map(|id| flushed(*id)).collect();
    eventually("the others flush their state", Duration::from_secs(120), || {
        let all = others
            .iter()
            .zip(&before)
            .all(|(id, before)| flushed(*id) > *before + 1.0);
        all.then_some(())
            .ok_or_else(|| "not both nodes have flushed".to_owned())
    });
    cluster.start(offline);
    work.wait_for_acks(ACKS_PER_STEP);
    wait_caught_up(&cluster, offline);
    let sent = others.iter().any(|id| cluster.log_contains(*id, "network: installed"));
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
    sent
}

fn applied(cluster: &TestCluster, id: u64) -> Vec<u64> {
    cluster
        .status_of(id)
        .unwrap()
        .shards
        .iter()
        .map(|shard| shard.applied)
        .collect()
}

/// Waits, under load, until every shard of node `id` reaches the index that another node had applied at the time of the
/// call.
fn wait_caught_up(cluster: &TestCluster, id: u64) {
    let other = cluster.ids().into_iter().find(|other| *other != id).unwrap();
    let goal = applied(cluster, other);
    eventually("the node catches up", CONVERGENCE_TIMEOUT, || {
        let now = cluster.status_of(id)?;
        let faults: Vec<_> = now.shards.iter().filter_map(|shard| shard.fault.clone()).collect();
        assert!(faults.is_empty(), "{faults:?}");
        let lag: u64 = now
            .shards
            .iter()
            .zip(&goal)
            .map(|(shard, goal)| goal.saturating_sub(shard.applied))
            .sum();
        (lag == 0).then_some(()).ok_or_else(|| format!("{lag} entries behind"))
    });
}
