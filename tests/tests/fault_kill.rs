#![allow(clippy::unwrap_used)]
//! Tests `kill -9` under load: one node, a leader, two nodes in turn, and all nodes together.
//!
//! Afterwards no acknowledged write is lost or duplicated, order and seq are intact, and all replicas agree. The same
//! applies to cloud-to-device messages. KILL_ROUNDS sets the number of repetitions (1; 10 under `make soak`).

use std::time::Duration;

use holdfast_tests::clients::inbox::{InboxConnectOptions, InboxDevice};
use holdfast_tests::harness::{count, eventually, TestCluster};
use holdfast_tests::message_workload::MessageWorkload;
use holdfast_tests::workload::{Workload, WorkloadPlan};

/// Acknowledgements before, during and after each fault.
const ACKS_PER_STEP: u64 = 1_500;
/// Messages queued around each fault.
const MESSAGES: u64 = 20;
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

fn rounds() -> u64 {
    count("KILL_ROUNDS", 1, 10)
}

/// Any one of three nodes can be killed and restarted under load.
#[test]
fn nothing_is_lost_when_one_node_is_killed() {
    let mut cluster = TestCluster::up_with_default_shards(3);
    let work = Workload::start(&cluster, WorkloadPlan::busy("one"));
    let sender = MessageWorkload::start(&cluster, "one");
    for round in 0..rounds() {
        for victim in cluster.ids() {
            println!("round {round}: node {victim}");
            work.wait_for_acks(ACKS_PER_STEP);
            cluster.kill(victim);
            work.wait_for_acks_on_all_shards();
            work.wait_for_acks(ACKS_PER_STEP);
            sender.wait_for_acks(MESSAGES);
            cluster.start(victim);
        }
    }
    work.wait_for_acks(ACKS_PER_STEP);
    sender.finish_and_verify(&cluster);
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// The node that leads the most shards is killed under load and stays down during verification, so its acknowledged
/// writes must be on the other nodes.
#[test]
fn acked_messages_survive_their_leader() {
    let mut cluster = TestCluster::up_with_default_shards(3);
    for round in 0..rounds() {
        let work = Workload::start(&cluster, WorkloadPlan::busy(&format!("leader-{round}")));
        work.wait_for_acks(ACKS_PER_STEP);
        let victim = cluster.busiest_leader();
        cluster.kill(victim);
        work.wait_for_acks_on_all_shards();
        work.wait_for_acks(ACKS_PER_STEP);
        work.finish_and_verify(&cluster);
        cluster.start(victim);
        cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
    }
}

/// Two nodes are killed in turn; the first catches up before the second is killed.
#[test]
fn nothing_is_lost_when_two_nodes_are_killed_in_turn() {
    let mut cluster = TestCluster::up_with_default_shards(3);
    let work = Workload::start(&cluster, WorkloadPlan::busy("turn"));
    for _ in 0..rounds() {
        let first = cluster.busiest_leader();
        work.wait_for_acks(ACKS_PER_STEP);
        cluster.kill(first);
        work.wait_for_acks(ACKS_PER_STEP);
        cluster.start(first);
        // Recovered: every replica, the restarted one included, holds the same state.
        cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
        let second = cluster.ids().into_iter().find(|id| *id != first).unwrap();
        cluster.kill(second);
        work.wait_for_acks_on_all_shards();
        work.wait_for_acks(ACKS_PER_STEP);
        cluster.start(second);
    }
    work.wait_for_acks(ACKS_PER_STEP);
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// All three nodes are killed together and restarted, so acknowledged writes must be on disk.
#[test]
fn nothing_is_lost_when_all_nodes_are_killed_at_once() {
    let mut cluster = TestCluster::up_with_default_shards(3);
    let work = Workload::start(&cluster, WorkloadPlan::busy("all"));
    let sender = MessageWorkload::start(&cluster, "all");
    for _ in 0..rounds() {
        work.wait_for_acks(ACKS_PER_STEP);
        sender.wait_for_acks(MESSAGES);
        cluster.kill_all();
        cluster.start_all();
        work.wait_for_acks_on_all_shards();
    }
    work.wait_for_acks(ACKS_PER_STEP);
    sender.finish_and_verify(&cluster);
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// A device has unacknowledged messages while its shard leader and then its gateway node are killed. All are
/// redelivered in order, and each is settled once.
#[test]
fn messages_survive_their_leader_and_their_gateway() {
    let mut cluster = TestCluster::up_with_default_shards(3);
    let (device, ids) = ("patient", ["a", "b", "c", "d", "e", "f"]);
    let path = format!("/api/v1/devices/{device}");
    cluster.api(1).put(&path, "").expect(201);
    let shard = cluster.api(1).get_json(&path)["shard"].as_u64().unwrap();
    let status = cluster.status_of(1).unwrap();
    let leader = status.shards[shard as usize]
        .leader
        .expect("every shard should have a leader");
    let gateway = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    let third = cluster
        .ids()
        .into_iter()
        .find(|id| ![leader, gateway].contains(id))
        .unwrap();

    let mut mailbox = InboxDevice::subscribed(cluster.node(gateway).mqtt, device, InboxConnectOptions::RESUMED);
    let (before, after) = ids.split_at(3);
    let queue = |cluster: &TestCluster, id: &str| {
        let body = format!(r#"{{"payload":"{id}","message_id":"{id}"}}"#);
        let sent = || {
            cluster.api(third).try_send(
                reqwest::Method::POST,
                &format!("{path}/messages"),
                &[],
                body.clone().into(),
            )
        };
        eventually("a message is queued", CONVERGENCE_TIMEOUT, || match sent() {
            Some(response) if matches!(response.status, 200 | 201) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    before.iter().for_each(|id| queue(&cluster, id));
    let mut received: Vec<String> = before.iter().map(|_| mailbox.take().unwrap().message_id).collect();
    cluster.kill(leader);
    after.iter().for_each(|id| queue(&cluster, id));
    received.extend(
        after
            .iter()
            .map(|_| mailbox.take().expect("the device should stay connected").message_id),
    );
    assert_eq!(
        received, ids,
        "messages from the new leader should arrive on the same connection"
    );
    cluster.start(leader);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);

    cluster.kill(gateway);
    let login = InboxConnectOptions::RESUMED;
    let mut again = eventually("another node accepts the device", CONVERGENCE_TIMEOUT, || {
        InboxDevice::try_open(cluster.node(third).mqtt, device, login).ok_or_else(|| "refused".to_owned())
    });
    assert!(again.session_present);
    for id in ids {
        let delivery = again.take().expect("every message should be redelivered");
        assert_eq!((delivery.message_id.as_str(), delivery.dup), (id, true));
        again.acknowledge(&delivery);
    }
    eventually("every message is completed", CONVERGENCE_TIMEOUT, || {
        let feedback = cluster.api(third).get_json(&format!("{path}/messages/feedback"));
        let items = feedback["items"].as_array().unwrap().clone();
        let ended = |id: &&str| items.iter().any(|item| item["message_id"] == *id);
        let completed = items.iter().all(|item| item["outcome"] == "completed");
        let all = items.len() == ids.len() && completed && ids.iter().all(ended);
        all.then_some(()).ok_or_else(|| feedback.to_string())
    });
}

/// Negative control: the checker reports losses after a single-node cluster's data is deleted.
#[test]
fn checker_reports_loss_after_data_is_deleted() {
    let mut cluster = TestCluster::up_with_default_shards(1);
    let work = Workload::start(&cluster, WorkloadPlan::busy("gone"));
    work.wait_for_acks(ACKS_PER_STEP);
    let ledger = work.abandon();
    cluster.kill_all();
    std::fs::remove_dir_all(cluster.node(1).dir.join("data")).unwrap();
    cluster.start_all();
    let findings = holdfast_tests::workload::findings(&cluster, ledger.clone());
    assert_eq!(findings.lost(), ledger.acknowledged(), "{findings:#?}");
}
