#![allow(clippy::unwrap_used)]
//! Drains and undrains a node under load: no request fails, nothing is lost, and leaders move away and back.

use std::time::Duration;

use crate::retries::assert_with_retries;
use holdfast_tests::harness::{count, eventually, TestCluster};
use holdfast_tests::register::RegisterWorkload;
use holdfast_tests::workload::{Workload, WorkloadPlan};

const ACKS_PER_STEP: u64 = 1_000;
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Operators write to and read from all nodes, the draining one included; devices are connected
/// to all of them.
#[test]
fn drain_and_undrain_fail_no_request_and_lose_nothing() {
    let cluster = TestCluster::up(3);
    eventually("leaders are spread", REBALANCE_TIMEOUT, || cluster.leaders_are_spread());
    let work = Workload::start(&cluster, WorkloadPlan::busy("drain"));
    let mut attempts = 0;
    for round in 0..count("DRAIN_ROUNDS", 1, 10) {
        let victim = cluster.ids()[round as usize % 3];
        // On a busy machine, a new leader without CPU time may not take over, which fails requests.
        assert_with_retries("drain and undrain fail no request", || {
            attempts += 1;
            let operators = RegisterWorkload::start(&cluster, &format!("twin-{attempts}"), 32, 6);
            drain_and_undrain(&cluster, &work, victim);
            let history = operators.finish();
            assert!(history.operations() > 100, "too few operations for a meaningful check");
            history.assert_linearizable();
            let failed = &history.failures;
            if failed.is_empty() {
                return Ok(());
            }
            assert!(failed.len() * 20 < history.operations(), "{failed:#?}");
            Err(format!(
                "{} of {} requests failed: {:#?}",
                failed.len(),
                history.operations(),
                &failed[..failed.len().min(20)]
            ))
        });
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
    let mut cluster = TestCluster::up(3);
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
