#![allow(clippy::unwrap_used)]
//! Drains and undrains a node under load: nothing is lost, and leaders move away and back.
//!
//! Whether a request misses its deadline depends on the load of the machine. That none fails is therefore asserted by
//! `a_drain_fails_no_request` in the simulation, and here only in `make soak`.

use std::time::Duration;

use holdfast_tests::harness::{count, eventually, eventually_exceeds, is_soak, TestCluster};
use holdfast_tests::register::RegisterWorkload;
use holdfast_tests::workload::{Workload, WorkloadPlan};

const ACKS_PER_STEP: u64 = 400;
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Operators write to and read from all nodes, the draining one included; devices are connected
/// to all of them.
#[test]
fn drain_and_undrain_keep_serving_and_lose_nothing() {
    let cluster = TestCluster::up_with_default_shards(3);
    eventually("leaders are spread", REBALANCE_TIMEOUT, || cluster.leaders_are_spread());
    let work = Workload::start(&cluster, WorkloadPlan::paced("drain"));
    for round in 0..count("DRAIN_ROUNDS", 1, 10) {
        let victim = cluster.ids()[round as usize % 3];
        let operators = RegisterWorkload::start(&cluster, &format!("twin-{round}"), 32, 6);
        drain_and_undrain(&cluster, &work, victim);
        eventually_exceeds("the operators' requests", 100, || Ok(operators.done()));
        let history = operators.finish();
        history.assert_linearizable();
        let failed = &history.failures;
        let failed_max = if is_soak() { 0 } else { history.operations() / 20 };
        assert!(failed.len() <= failed_max, "{failed:#?}");
    }
    assert_eq!(work.permanent_rejections(), 0, "a device was rejected permanently");
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(REBALANCE_TIMEOUT);
}

fn drain_and_undrain(cluster: &TestCluster, work: &Workload, victim: u64) {
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.command(&["cluster", "drain", &victim.to_string()]);
    let status = cluster.status().unwrap();
    assert!(
        status.shards.iter().all(|shard| shard.leader != Some(victim)),
        "{status:?}"
    );
    work.wait_for_acks_on_all_shards();
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.command(&["cluster", "undrain", &victim.to_string()]);
    eventually("leaders are rebalanced", REBALANCE_TIMEOUT, || {
        cluster.leaders_are_spread()
    });
    work.wait_for_acks_on_all_shards();
}

/// Leadership is rebalanced after a node restarts.
#[test]
fn leaders_are_spread_evenly_after_a_restart() {
    let mut cluster = TestCluster::up_with_default_shards(3);
    eventually("leaders are spread", REBALANCE_TIMEOUT, || cluster.leaders_are_spread());
    let victim = cluster.busiest_leader();
    cluster.kill(victim);
    eventually("the others take over evenly", REBALANCE_TIMEOUT, || {
        cluster.leaders_are_spread()
    });
    cluster.start(victim);
    eventually("leaders are rebalanced", REBALANCE_TIMEOUT, || {
        cluster.leaders_are_spread()
    });
}
