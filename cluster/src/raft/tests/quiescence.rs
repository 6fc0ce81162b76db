//! Tests that a quiescent group sends no messages, yet detects every failure that an active group would.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::Instant as _;

use crate::raft::group::RaftRole;
use crate::testing::fleet::TestFleet;
use crate::testing::replicas::{cluster_config, propose, TestReplica, TestReplicaSet};
use crate::testing::run;
use crate::transport::testing::eventually;

fn request_count(replicas: &TestReplicaSet) -> u64 {
    replicas
        .all
        .iter()
        .map(|r| r.requests_received.load(Ordering::Relaxed))
        .sum()
}

fn roles(replicas: &TestReplicaSet) -> Vec<RaftRole> {
    replicas.all.iter().map(|r| r.group.role()).collect()
}

/// Returns the leader once all replicas have been quiescent for so long that every openraft timer is overdue.
async fn quiescent_leader(replicas: &TestReplicaSet) -> &TestReplica {
    let leader = replicas.leader().await;
    let overdue = 3 * cluster_config(1).election_max;
    eventually("the group is quiescent", || {
        let acked = leader.group.raft.metrics().borrow_watched().last_quorum_acked;
        replicas.all.iter().all(|r| r.group.is_quiesced()) && acked.is_some_and(|at| at.elapsed() > overdue)
    })
    .await;
    leader
}

#[test]
fn quiescent_leader_accepts_first_write() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = quiescent_leader(&replicas).await;
        let (before, requests_before) = (roles(&replicas), request_count(&replicas));
        assert!(leader.group.leads());
        let mut followers = replicas.followers(leader);
        assert!(followers.all(|r| leader.group.has_contact_with(r.id, Duration::from_secs(1))));
        let done = propose(&leader.group, TestFleet::default().report("lamp", vec![1])).await;
        replicas.applied(done.await.unwrap().unwrap().at.index).await;
        assert!(request_count(&replicas) > requests_before);
        assert_eq!(roles(&replicas), before);
    });
}

#[test]
fn lost_quiescent_leader_is_replaced_and_rejoins() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let old = quiescent_leader(&replicas).await;
        replicas.net.isolate(old.id);
        assert!(
            old.group.read_index().await.is_err(),
            "a node heartbeat must not serve as a read index"
        );
        // No client request wakes the followers.
        eventually("another replica leads", || {
            replicas.followers(old).any(|r| r.group.leads())
        })
        .await;
        replicas.net.heal();
        let new = quiescent_leader(&replicas).await;
        assert_eq!(old.group.role().leader, Some(new.id));
    });
}

#[test]
fn partitioned_follower_does_not_depose_leader() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = quiescent_leader(&replicas).await;
        let before = roles(&replicas);
        let [partitioned, connected] = replicas.followers(leader).collect::<Vec<_>>()[..] else {
            panic!("expected two followers")
        };
        // The leader's own heartbeats would keep the other follower from granting votes.
        leader.group.raft.runtime_config().heartbeat(false);
        let requests_before = connected.requests_received.load(Ordering::Relaxed);
        replicas.net.partition(leader.id, partitioned.id);
        eventually("the partitioned follower campaigns repeatedly", || {
            connected.requests_received.load(Ordering::Relaxed) >= requests_before + 3
        })
        .await;
        assert_eq!(roles(&replicas), before);
    });
}

/// The follower that is partitioned first cannot win, because its log is shorter. The other follower must leave
/// quiescence.
#[test]
fn consecutive_partitions_leave_a_leader() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let old = quiescent_leader(&replicas).await;
        let [behind, ahead] = replicas.followers(old).collect::<Vec<_>>()[..] else {
            panic!("expected two followers")
        };
        replicas.net.partition(old.id, behind.id);
        let done = propose(&old.group, TestFleet::default().report("lamp", vec![1])).await;
        let index = done.await.unwrap().unwrap().at.index;
        eventually("the other follower is quiescent", || ahead.group.is_quiesced()).await;
        replicas.net.isolate(old.id);
        eventually("the up-to-date follower leads", || ahead.group.leads()).await;
        replicas.applied(index).await;
    });
}

#[test]
fn follower_catches_up_and_group_quiesces_again() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = quiescent_leader(&replicas).await;
        let offline = replicas.followers(leader).next().unwrap();
        replicas.net.isolate(offline.id);
        let done = propose(&leader.group, TestFleet::default().report("lamp", vec![1])).await;
        let index = done.await.unwrap().unwrap().at.index;
        replicas.net.heal();
        replicas.applied(index).await;
        quiescent_leader(&replicas).await;
    });
}

/// The leader's node still responds, so the followers can only detect the stall from the missing liveness confirmation.
#[test]
fn leader_with_stalled_thread_is_replaced() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let old = quiescent_leader(&replicas).await;
        old.group.raft.runtime_config().heartbeat(false);
        old.is_running.store(false, Ordering::Relaxed);
        eventually("another replica leads", || {
            replicas.followers(old).any(|r| r.group.leads())
        })
        .await;
    });
}

#[test]
fn leader_without_progress_is_replaced() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let old = quiescent_leader(&replicas).await;
        old.group.raft.runtime_config().heartbeat(false);
        let _never_answered = old.group.quiescence.track_operation();
        eventually("another replica leads", || {
            replicas.followers(old).any(|r| r.group.leads())
        })
        .await;
    });
}

#[test]
fn first_follower_read_sees_acknowledged_writes() {
    run(async {
        let replicas = TestReplicaSet::start(2).await;
        let leader = quiescent_leader(&replicas).await;
        let follower = replicas.followers(leader).next().unwrap();
        let done = propose(&leader.group, TestFleet::default().report("lamp", vec![1])).await;
        let index = done.await.unwrap().unwrap().at.index;
        follower.group.admit_reader().await;
        assert!(follower.group.applied_index() >= index);
    });
}
