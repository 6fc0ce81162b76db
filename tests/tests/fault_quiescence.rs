#![allow(clippy::unwrap_used)]
//! Tests an idle cluster whose Raft groups are quiescent. It replaces a paused or killed leader without any client
//! traffic and becomes quiescent again, even without that node.

use std::time::Duration;

use holdfast_tests::harness::{eventually, TestCluster};
use holdfast_tests::workload::{Workload, WorkloadPlan};

const DEADLINE: Duration = Duration::from_secs(60);

/// Waits until all replicas on `nodes` are quiescent and one of those nodes leads each group. Reading metrics does not
/// wake any group.
fn wait_quiescent(cluster: &TestCluster, nodes: &[u64]) {
    // Including the catalog group.
    let groups = f64::from(cluster.file.shards + 1);
    eventually(
        &format!("nodes {nodes:?} lead all groups and are quiescent"),
        DEADLINE,
        || {
            let sum = |name| nodes.iter().map(|id| cluster.counter(*id, name)).sum::<f64>();
            let (led, quiescent) = (sum("holdfast_raft_leader"), sum("holdfast_raft_resting"));
            let settled = led == groups && quiescent == groups * nodes.len() as f64;
            settled
                .then_some(())
                .ok_or(format!("{led} leaders, {quiescent} quiescent replicas"))
        },
    );
}

fn without(cluster: &TestCluster, victim: u64) -> Vec<u64> {
    cluster.ids().into_iter().filter(|id| *id != victim).collect()
}

#[test]
fn quiescent_leaders_are_replaced_without_traffic() {
    let mut cluster = TestCluster::up(3);
    wait_quiescent(&cluster, &cluster.ids());

    let stopped = cluster.busiest_leader();
    cluster.pause(stopped);
    wait_quiescent(&cluster, &without(&cluster, stopped));
    cluster.resume(stopped);
    wait_quiescent(&cluster, &cluster.ids());

    let killed = cluster.busiest_leader();
    cluster.kill(killed);
    wait_quiescent(&cluster, &without(&cluster, killed));
    cluster.start(killed);
    eventually("leaders are rebalanced", DEADLINE, || cluster.leaders_are_spread());
    wait_quiescent(&cluster, &cluster.ids());

    let work = Workload::start(&cluster, WorkloadPlan::busy("rest"));
    work.wait_for_acks(1_000);
    work.wait_for_acks_on_all_shards();
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(DEADLINE);
}
