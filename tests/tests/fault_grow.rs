#![allow(clippy::unwrap_used)]
//! Adds and removes nodes under load. No acknowledged write is lost, order is preserved, pauses are comparable to a
//! drain, and replicas reach their target placement.

use std::time::Duration;

use holdfast_tests::harness::{
    as_soon_as, count, eventually, HarnessClusterStatus, HarnessRebalanceStatus, TestCluster,
};
use holdfast_tests::witness::{FleetConfig, WitnessFleet, WitnessLoad};
use holdfast_tests::workload::{Workload, WorkloadPlan};

const ACKS_PER_STEP: u64 = 1_000;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// During membership changes, a shard may pause this many times as long as during a drain, plus a margin for the extra
/// work and for new processes on the same machine. Waiting for a replica copy or a connection timeout would exceed this
/// limit. A failed leadership transfer costs its shard 2 s plus an election.
const PAUSE_RATIO_MAX: u32 = 5;
const PAUSE_MARGIN: Duration = Duration::from_secs(4);

fn plan(prefix: &str) -> WorkloadPlan {
    WorkloadPlan {
        load: WitnessLoad::Closed { window: 2 },
        payload_bytes: 64,
        ..WorkloadPlan::busy(prefix)
    }
}

fn ids(status: &HarnessClusterStatus) -> Vec<u64> {
    status.nodes.iter().map(|node| node.id).collect()
}

/// Waits until every shard has `replicas` voters among `nodes`, and asserts that they are evenly distributed.
#[track_caller]
fn assert_placement(cluster: &TestCluster, nodes: &[u64], replicas: usize) {
    let status = eventually("replicas reach their target placement", SETTLE_TIMEOUT, || {
        let status = cluster.status()?;
        let settled = status.moves.is_empty() && status.rebalance.is_none();
        settled
            .then_some(status.clone())
            .ok_or_else(|| format!("{:?}", status.moves))
    });
    assert_eq!(ids(&status), nodes);
    for shard in &status.shards {
        assert_eq!(shard.voters.len(), replicas, "{shard:?}");
        assert!(shard.voters.iter().all(|id| nodes.contains(id)), "{shard:?}");
        assert!(shard.learners.is_empty(), "{shard:?}");
    }
    assert!(
        status.catalog.voters.iter().all(|id| nodes.contains(id)),
        "{:?}",
        status.catalog
    );
    assert_eq!(status.catalog.voters.len() % 2, 1, "{:?}", status.catalog);
    let replica_counts: Vec<u32> = status.nodes.iter().map(|node| node.replicas).collect();
    let spread = replica_counts.iter().max().unwrap() - replica_counts.iter().min().unwrap();
    assert!(spread <= 2, "replicas per node: {replica_counts:?}");
}

#[track_caller]
fn assert_rejected(cluster: &TestCluster, arguments: &[&str], reason: &str) {
    let output = cluster
        .try_command(arguments)
        .expect_err("the command should be rejected");
    assert!(
        output.contains("exit status: 65") && output.contains(reason),
        "{output}"
    );
}

/// Starts a light, steady load, so that a shard's acknowledgement gap measures its pause. ([`Workload`] resets its own
/// gaps whenever it waits for all shards.)
fn pulse(cluster: &TestCluster) -> WitnessFleet {
    let devices = 96;
    let config = FleetConfig {
        endpoints: cluster.mqtt(),
        devices,
        device_prefix: "pulse".into(),
        load: WitnessLoad::open(1_000.0, devices, 8),
        payload_bytes: 64,
        shards: cluster.file.shards,
        record: false,
        ..Default::default()
    };
    let fleet = WitnessFleet::start(config).unwrap();
    assert!(
        fleet.wait_connected(devices, SETTLE_TIMEOUT),
        "devices failed to connect"
    );
    fleet.publish();
    fleet
}

/// Returns the longest acknowledgement gap of any shard while `change` runs.
fn longest_pause(pulse: &WitnessFleet, change: impl FnOnce()) -> Duration {
    pulse.progress.reset_gaps();
    change();
    let gaps = pulse.progress.shard_gaps();
    gaps.into_iter().flatten().max().expect("some shard has acknowledged")
}

#[test]
fn scales_from_three_to_five_and_back_under_load() {
    let mut cluster = TestCluster::up_with_default_shards(3);
    let work = Workload::start(&cluster, plan("grow"));
    let pulse = pulse(&cluster);
    // Write enough data that copying replicas takes time.
    work.wait_for_acks_within(count("GROW_MESSAGES", ACKS_PER_STEP, 200_000), Duration::from_secs(600));
    let drained = longest_pause(&pulse, || {
        cluster.command(&["cluster", "drain", "2"]);
        work.wait_for_acks_on_all_shards();
        cluster.command(&["cluster", "undrain", "2"]);
        eventually("leaders are rebalanced", SETTLE_TIMEOUT, || {
            cluster.leaders_are_spread()
        });
    });
    assert_rejected(
        &cluster,
        &["cluster", "remove", "2"],
        "2 nodes would be left for 3 replicas",
    );
    let grown = longest_pause(&pulse, || {
        cluster.command(&["cluster", "add", "--nodes", "2"]);
        cluster.reload();
        assert_placement(&cluster, &[1, 2, 3, 4, 5], 3);
        work.wait_for_acks_on_all_shards();
    });
    // Any node serves any device, with or without a local replica.
    for id in cluster.ids() {
        eventually("a node knows who leads each shard", SETTLE_TIMEOUT, || {
            let shards = cluster.status_of(id)?.shards;
            let led = shards.iter().filter(|shard| shard.leader.is_some()).count();
            (led == 16)
                .then_some(())
                .ok_or_else(|| format!("node {id} knows {led} leaders"))
        });
    }
    let shrunk = longest_pause(&pulse, || {
        cluster.command(&["cluster", "remove", "1"]);
        work.wait_for_acks(ACKS_PER_STEP);
        cluster.command(&["cluster", "remove", "4"]);
        cluster.reload();
        assert_placement(&cluster, &[2, 3, 5], 3);
        work.wait_for_acks_on_all_shards();
    });
    assert_eq!(cluster.ids(), [2, 3, 5], "removed nodes should not be in cluster.json");
    println!("longest pause of a shard: {drained:?} in a drain, {grown:?} growing, {shrunk:?} shrinking");
    let allowed = drained * PAUSE_RATIO_MAX + PAUSE_MARGIN;
    assert!(
        grown.max(shrunk) < allowed,
        "a shard paused for {grown:?} growing and {shrunk:?} shrinking; a drain took {drained:?}"
    );
    pulse.finish(Duration::from_secs(20)).unwrap();
    assert_eq!(work.permanent_rejections(), 0, "a device was rejected permanently");
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// After scaling from one replica per shard to three, any node can fail.
#[test]
fn single_node_scales_to_three_and_tolerates_any_failure() {
    let mut cluster = TestCluster::up_with_default_shards(1);
    let work = Workload::start(&cluster, plan("single"));
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.command(&["cluster", "add", "--nodes", "2"]);
    cluster.reload();
    assert_placement(&cluster, &[1, 2, 3], 3);
    assert_eq!(cluster.status().unwrap().replication, 3);
    work.wait_for_acks_on_all_shards();
    // This fleet knows only the first node, which is about to be killed.
    work.finish_and_verify(&cluster);
    let work = Workload::start(&cluster, plan("grown"));
    for id in [1, 2, 3] {
        cluster.kill(id);
        work.wait_for_acks_on_all_shards();
        cluster.start(id);
        wait_healthy(&cluster);
    }
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// Waits until every node is up, every shard has a leader, and no replica lags far behind.
#[track_caller]
fn wait_healthy(cluster: &TestCluster) {
    eventually("every node is healthy", SETTLE_TIMEOUT, || {
        let mut applied = Vec::new();
        for id in cluster.ids() {
            let status = cluster.status_of(id)?;
            if let Some(node) = status.nodes.iter().find(|node| node.state != "up") {
                return Err(format!("{node:?}"));
            }
            if let Some(shard) = status.shards.iter().find(|shard| shard.leader.is_none()) {
                return Err(format!("{shard:?}"));
            }
            applied.push(status.shards.iter().map(|shard| shard.applied).sum::<u64>());
        }
        let (min, max) = (applied.iter().min().unwrap(), applied.iter().max().unwrap());
        (max - min < 2_000)
            .then_some(())
            .ok_or_else(|| format!("applied: {applied:?}"))
    });
}

#[test]
fn stepwise_scale_out_reports_replication() {
    let mut cluster = TestCluster::up_with_default_shards(1);
    let work = Workload::start(&cluster, plan("steps"));
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.command(&["cluster", "add"]);
    cluster.reload();
    assert_placement(&cluster, &[1, 2], 1);
    let output = cluster.command_output(&["cluster", "status"]);
    assert!(output.contains("one replica, on one of 2 nodes"), "{output}");
    work.wait_for_acks_on_all_shards();
    cluster.command(&["cluster", "add"]);
    cluster.reload();
    assert_placement(&cluster, &[1, 2, 3], 3);
    let output = cluster.command_output(&["cluster", "status"]);
    assert!(!output.contains("one replica"), "{output}");
    cluster.kill(3);
    work.wait_for_acks_on_all_shards();
    cluster.start(3);
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// The same process holds a shard's only replica and coordinates its move.
#[test]
fn scale_out_survives_killing_the_only_replica() {
    let mut cluster = TestCluster::up_with_default_shards(1);
    let work = Workload::start(&cluster, plan("middle"));
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.command(&["cluster", "add", "--nodes", "2", "--no-rebalance"]);
    cluster.reload();
    cluster.command(&["cluster", "rebalance", "--no-wait"]);
    // Kill once at the start and once after some progress, when the rebalance may already be complete.
    for min in [0, 1] {
        let coordinator = as_soon_as(
            "the rebalance has a coordinator and enough progress",
            SETTLE_TIMEOUT,
            || {
                let status = cluster.status()?;
                let leader = status.catalog.leader.ok_or("the catalog has no leader")?;
                let far_enough = |moving: &HarnessRebalanceStatus| moving.replicas_done >= min;
                let is_due = status.rebalance.as_ref().is_none_or(far_enough);
                is_due
                    .then_some(leader)
                    .ok_or_else(|| format!("{:?}", status.rebalance))
            },
        );
        cluster.kill(coordinator);
        cluster.start(coordinator);
    }
    cluster.command(&["cluster", "rebalance"]);
    assert_placement(&cluster, &[1, 2, 3], 3);
    work.wait_for_acks_on_all_shards();
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

#[test]
fn rebalance_survives_coordinator_failure() {
    let mut cluster = TestCluster::up_with_default_shards(3);
    let work = Workload::start(&cluster, plan("drive"));
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.command(&["cluster", "add", "--no-rebalance"]);
    cluster.reload();
    cluster.command(&["cluster", "rebalance", "--no-wait"]);
    let coordinator = as_soon_as("some replicas are moved, not all", SETTLE_TIMEOUT, || {
        let status = cluster.status()?;
        let moving = status.rebalance.as_ref().ok_or("no rebalance is running")?;
        let middle = moving.replicas_done > 0 && moving.replicas_done < moving.replicas_total;
        let leader = status.catalog.leader.filter(|_| middle);
        leader.ok_or_else(|| format!("{moving:?}"))
    });
    cluster.kill(coordinator);
    work.wait_for_acks_on_all_shards();
    cluster.start(coordinator);
    cluster.command(&["cluster", "rebalance"]);
    assert_placement(&cluster, &[1, 2, 3, 4], 3);
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

#[test]
fn a_dead_node_is_replaced_by_a_new_one() {
    let mut cluster = TestCluster::up_with_default_shards(3);
    let work = Workload::start(&cluster, plan("dead"));
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.kill(2);
    assert_rejected(&cluster, &["cluster", "remove", "2", "--dead"], "2 nodes would be left");
    cluster.command(&["cluster", "add"]);
    cluster.reload();
    assert_rejected(&cluster, &["cluster", "remove", "3", "--dead"], "node 3 is up");
    assert_rejected(&cluster, &["cluster", "remove", "2"], "node 2 is down");
    assert_rejected(&cluster, &["cluster", "remove", "9"], "there is no node 9");
    cluster.command(&["cluster", "remove", "2", "--dead"]);
    cluster.reload();
    assert_placement(&cluster, &[1, 3, 4], 3);
    work.wait_for_acks_on_all_shards();
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}
