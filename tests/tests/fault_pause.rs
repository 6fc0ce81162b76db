#![allow(clippy::unwrap_used, clippy::disallowed_methods)] // tests run in real time
//! Pauses a leader for five seconds (SIGSTOP, SIGCONT). Another node takes over, and the old leader serves no stale
//! data after it resumes.

use std::time::{Duration, Instant};

use holdfast_tests::harness::{count, eventually_true, TestCluster};
use holdfast_tests::register::RegisterWorkload;
use holdfast_tests::workload::{Workload, WorkloadPlan};

const PAUSE: Duration = Duration::from_secs(5);
const ACKS_PER_STEP: u64 = 1_000;

#[test]
fn paused_leader_causes_no_loss_or_stale_reads() {
    let cluster = TestCluster::up(3);
    let work = Workload::start(&cluster, WorkloadPlan::busy("pause"));
    let operators = RegisterWorkload::start(&cluster, "twin", 32, 9);
    for round in 0..count("PAUSE_ROUNDS", 1, 10) {
        work.wait_for_acks(ACKS_PER_STEP);
        let victim = cluster.busiest_leader();
        println!("round {round}: node {victim}");
        let paused = Instant::now();
        cluster.pause(victim);
        // Its shards fail over to other nodes.
        work.wait_for_acks_on_all_shards();
        // Keep the node paused for the full duration, however fast the failover was.
        std::thread::sleep(PAUSE.saturating_sub(paused.elapsed()));
        cluster.resume(victim);
        work.wait_for_acks_on_all_shards();
        let done = operators.done();
        eventually_true("operators are served", Duration::from_secs(60), || {
            operators.done() > done + 200
        });
    }
    eventually_true("enough operations have completed", Duration::from_secs(60), || {
        operators.done() > 700
    });
    let history = operators.finish();
    println!(
        "{} twin operations, {} failed",
        history.operations(),
        history.failures.len()
    );
    assert!(
        history.operations() > 500,
        "too few operations for a meaningful check: {:#?}",
        history.failures
    );
    history.assert_linearizable();
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(Duration::from_secs(60));
}
