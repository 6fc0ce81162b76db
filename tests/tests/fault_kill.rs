#![allow(clippy::unwrap_used)]
//! `kill -9` under load: of one node, of a leader, of two in turn, of all at once.
//!
//! After each: nothing acknowledged is lost, nothing stored twice, order and seq hold, and all
//! replicas agree. Messages to devices are held to the same. KILL_ROUNDS repeats each matrix (1; 10 under `make soak`).

use std::time::Duration;

use holdfast_tests::clients::http::TestHttpClient;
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

/// Any one node of three may die under load, and come back.
#[test]
fn nothing_is_lost_when_one_node_is_killed() {
    let mut cluster = TestCluster::up(3);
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

/// The node that leads most shards dies while it is busiest, and is not yet back when the fleet
/// is judged: what it had acknowledged is on the others.
#[test]
fn acked_messages_survive_their_leader() {
    let mut cluster = TestCluster::up(3);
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

/// Two nodes die in turn, the first back and caught up before the second goes.
#[test]
fn nothing_is_lost_when_two_nodes_are_killed_in_turn() {
    let mut cluster = TestCluster::up(3);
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

/// All three die at once and start again: what was acknowledged was on disk.
#[test]
fn nothing_is_lost_when_all_nodes_are_killed_at_once() {
    let mut cluster = TestCluster::up(3);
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

/// A device holds messages that it has not acknowledged while the leader of its shard dies, and
/// then the node it is connected to. It gets all of them again, in order, and each ends once.
#[test]
fn messages_survive_their_leader_and_their_gateway() {
    let mut cluster = TestCluster::up(3);
    let (device, ids) = ("patient", ["a", "b", "c", "d", "e", "f"]);
    let path = format!("/api/v1/devices/{device}");
    let http = |cluster: &TestCluster, id: u64| TestHttpClient::new(cluster.node(id).http, &cluster.file.token);
    http(&cluster, 1).send("PUT", &path, &[], "").expect(201);
    let shard = http(&cluster, 1).get(&path).expect(200).json()["shard"]
        .as_u64()
        .unwrap();
    let status = cluster.status_of(1).unwrap();
    let leader = status.shards[shard as usize].leader.expect("every shard is led");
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
            http(cluster, third).try_send(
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
            .map(|_| mailbox.take().expect("it stays connected").message_id),
    );
    assert_eq!(received, ids, "the new leader's come over the same connection");
    cluster.start(leader);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);

    cluster.kill(gateway);
    let login = InboxConnectOptions::RESUMED;
    let mut again = eventually("another node lets it in", CONVERGENCE_TIMEOUT, || {
        InboxDevice::try_open(cluster.node(third).mqtt, device, login).ok_or_else(|| "refused".to_owned())
    });
    assert!(again.session_present);
    for id in ids {
        let delivery = again.take().expect("all of them come again");
        assert_eq!((delivery.message_id.as_str(), delivery.dup), (id, true));
        again.acknowledge(&delivery);
    }
    eventually("each has ended", CONVERGENCE_TIMEOUT, || {
        let feedback = http(&cluster, third)
            .get(&format!("{path}/messages/feedback"))
            .expect(200)
            .json();
        let items = feedback["items"].as_array().unwrap().clone();
        let ended = |id: &&str| items.iter().any(|item| item["message_id"] == *id);
        let completed = items.iter().all(|item| item["outcome"] == "completed");
        let all = items.len() == ids.len() && completed && ids.iter().all(ended);
        all.then_some(()).ok_or_else(|| feedback.to_string())
    });
}

/// The judge is awake: with one replica of three and its data gone, losses are reported.
#[test]
fn checker_reports_loss_after_data_is_deleted() {
    let mut cluster = TestCluster::up(1);
    let work = Workload::start(&cluster, WorkloadPlan::busy("gone"));
    work.wait_for_acks(ACKS_PER_STEP);
    let ledger = work.abandon();
    cluster.kill_all();
    std::fs::remove_dir_all(cluster.node(1).dir.join("data")).unwrap();
    cluster.start_all();
    let findings = holdfast_tests::workload::findings(&cluster, ledger.clone());
    assert_eq!(findings.lost(), ledger.acknowledged(), "{findings:#?}");
}
