#![allow(clippy::unwrap_used)]
//! Tests a host that becomes unreachable without resetting or closing its connections.
//!
//! A stopped process simulates this: its kernel keeps the sockets open, but nothing responds. The process is never
//! resumed; it is killed and later restarted from its disk.

use std::time::Duration;

use holdfast_tests::harness::{count, TestCluster};
use holdfast_tests::register::RegisterWorkload;
use holdfast_tests::workload::{Workload, WorkloadPlan};

const ACKS_PER_STEP: u64 = 1_000;

#[test]
fn cluster_keeps_serving_without_an_unresponsive_host() {
    let mut cluster = TestCluster::up(3);
    let work = Workload::start(&cluster, WorkloadPlan::busy("vanish"));
    for round in 0..count("VANISH_ROUNDS", 1, 10) {
        let operators = RegisterWorkload::start(&cluster, &format!("twin-{round}"), 16, 6);
        work.wait_for_acks(ACKS_PER_STEP);
        let victim = cluster.busiest_leader();
        println!("round {round}: node {victim}");
        cluster.pause(victim);
        work.wait_for_acks_on_all_shards();
        work.wait_for_acks(ACKS_PER_STEP);
        cluster.kill(victim);
        work.wait_for_acks(ACKS_PER_STEP);
        operators.finish().assert_linearizable();
        cluster.start(victim);
        cluster.assert_digests_agree(Duration::from_secs(60));
    }
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(Duration::from_secs(60));
}
