#![allow(clippy::unwrap_used)]
//! A cluster whose groups rest, because nothing happens: it notices a leader that stops or dies although nobody asks
//! for it, and comes to rest again, also without that node.

use std::time::Duration;

use holdfast_tests::harness::{eventually, Cluster};
use holdfast_tests::workload::{Plan, Workload};

const DEADLINE: Duration = Duration::from_secs(60);

/// Waits until every replica of these nodes rests and one of them leads each group. Metrics ask no group for anything.
fn rest_among(cluster: &Cluster, nodes: &[u64]) {
    // The catalog's, too.
    let groups = f64::from(cluster.file.shards + 1);
    eventually(&format!("nodes {nodes:?} lead and rest"), DEADLINE, || {
        let sum = |name| nodes.iter().map(|id| cluster.counter(*id, name)).sum::<f64>();
        let (led, resting) = (sum("holdfast_raft_leader"), sum("holdfast_raft_resting"));
        let is_so = led == groups && resting == groups * nodes.len() as f64;
        is_so.then_some(()).ok_or(format!("{led} are led, {resting} rest"))
    });
}

fn without(cluster: &Cluster, victim: u64) -> Vec<u64> {
    cluster.ids().into_iter().filter(|id| *id != victim).collect()
}

#[test]
fn leaders_that_stop_or_die_at_rest_are_replaced_unasked() {
    let mut cluster = Cluster::up(3);
    rest_among(&cluster, &cluster.ids());

    let stopped = cluster.busiest_leader();
    cluster.pause(stopped);
    rest_among(&cluster, &without(&cluster, stopped));
    cluster.resume(stopped);
    rest_among(&cluster, &cluster.ids());

    let killed = cluster.busiest_leader();
    cluster.kill(killed);
    rest_among(&cluster, &without(&cluster, killed));
    cluster.start(killed);
    eventually("it leads its share again", DEADLINE, || cluster.leaders_are_spread());
    rest_among(&cluster, &cluster.ids());

    let work = Workload::start(&cluster, Plan::busy("rest"));
    work.acknowledge(1_000);
    work.every_shard_acknowledges();
    work.finish_and_judge(&cluster);
    cluster.digests_agree(DEADLINE);
}
