#![allow(clippy::unwrap_used, clippy::disallowed_methods)] // a pause lasts as long as it says
//! A leader that stops for five seconds and comes back (SIGSTOP, SIGCONT): another owner takes
//! over, and the old one, which knows nothing of it, serves nothing stale.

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
        // Its shards go on without it.
        work.wait_for_acks_on_all_shards();
        // The stop lasts as long as promised, however fast the others were.
        std::thread::sleep(PAUSE.saturating_sub(paused.elapsed()));
        cluster.resume(victim);
        work.wait_for_acks_on_all_shards();
        let done = operators.done();
        eventually_true("operators are served", Duration::from_secs(60), || {
            operators.done() > done + 200
        });
    }
    eventually_true("there is enough to judge", Duration::from_secs(60), || {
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
        "too few to say anything: {:#?}",
        history.failures
    );
    history.assert_linearizable();
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(Duration::from_secs(60));
}
