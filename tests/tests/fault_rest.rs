#![allow(clippy::unwrap_used)]
//! A cluster whose groups rest, because nothing happens: it notices a leader that stops or dies although nobody asks
//! for it, and comes to rest again, also without that node.

use std::time::Duration;

use holdfast_tests::harness::{eventually, TestCluster};
use holdfast_tests::workload::{Workload, WorkloadPlan};

const DEADLINE: Duration = Duration::from_secs(60);

/// Waits until every replica of these nodes rests and one of them leads each group. Metrics ask no group for anything.
fn wait_quiescent(cluster: &TestCluster, nodes: &[u64]) {
    // The catalog's, too.
    let groups = f64::from(cluster.file.shards + 1);
    eventually(&format!("nodes {nodes:?} lead and rest"), DEADLINE, || {
        let sum = |name| nodes.iter().map(|id| cluster.counter(*id, name)).sum::<f64>();
        let (led, quiescent) = (sum("holdfast_raft_leader"), sum("holdfast_raft_resting"));
        let settled = led == groups && quiescent == groups * nodes.len() as f64;
        settled.then_some(()).ok_or(format!("{led} are led, {quiescent} rest"))
    });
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
    eventually("it leads its share again", DEADLINE, || cluster.leaders_are_spread());
    wait_quiescent(&cluster, &cluster.ids());

    let work = Workload::start(&cluster, WorkloadPlan::busy("rest"));
    work.wait_for_acks(1_000);
    work.wait_for_acks_on_all_shards();
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(DEADLINE);
}
