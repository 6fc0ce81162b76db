//! Tests of a replicated Raft group: acknowledged writes survive, and uncommitted writes are never reported as
//! successful.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use actors::id::NodeId;

use crate::raft::group::{ProposeError, RaftRole};
use crate::raft::machine::DigestStatus;
use crate::testing::fleet::{device, TestFleet};
use crate::testing::replicas::{propose, TestReplica, TestReplicaSet};
use crate::testing::{fingerprint, run, stored};
use crate::transport::testing::eventually;

fn last_seq(replica: &TestReplica, name: &str) -> u64 {
    stored(&replica.group.shared, &device(name)).telemetry.last_seq
}

async fn assert_same_rows(replicas: &TestReplicaSet) {
    // A replica computes no digest for a marker that its snapshot covers.
    let barrier = replicas.leader().await.group.barrier().await.unwrap();
    replicas.applied(barrier.at.index).await;
    let marker = replicas.leader().await.group.digest_marker().await.unwrap().at.index;
    replicas.applied(marker).await;
    let mut digests = BTreeSet::new();
    for replica in replicas.all.iter().filter(|r| replicas.net.is_connected(r.id, r.id)) {
        let digest = || replica.group.shared.digest_at(marker);
        eventually("a digest is taken", || {
            !matches!(digest(), None | Some(DigestStatus::Pending))
        })
        .await;
        digests.insert(match digest() {
            Some(DigestStatus::Done(digest)) => digest,
            other => panic!("no digest: {other:?}"),
        });
    }
    assert_eq!(digests.len(), 1, "replicas differ at index {marker}");
}

#[test]
fn committed_entries_apply_everywhere_in_order() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = replicas.leader().await;
        let mut fleet = TestFleet::default();
        let mut last = None;
        for i in 0..50u8 {
            let payload = fleet.report("lamp", vec![i]);
            let done = propose(&leader.group, payload).await.await.unwrap().unwrap();
            assert!(done.mismatched.is_empty());
            assert!(Some(done.at) > last);
            last = Some(done.at);
            assert!(
                leader.group.applied_index() >= done.at.index,
                "acknowledged before it was applied"
            );
        }
        assert_same_rows(&replicas).await;
        assert!(replicas.all.iter().all(|replica| last_seq(replica, "lamp") == 50));
    });
}

#[test]
fn acknowledged_writes_survive_leader_loss() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = replicas.leader().await;
        let mut fleet = TestFleet::default();
        let mut outcomes = Vec::new();
        for i in 0..200u8 {
            outcomes.push(propose(&leader.group, fleet.report("lamp", vec![i])).await);
            if i == 150 {
                for outcome in outcomes.iter_mut().take(100) {
                    outcome.await.unwrap().unwrap();
                }
                outcomes.drain(..100);
                replicas.net.isolate(leader.id);
                leader.group.shutdown().await;
            }
        }
        let mut acknowledged = 100;
        for outcome in outcomes {
            match outcome.await.unwrap() {
                Ok(_) => acknowledged += 1,
                Err(ProposeError::Rejected { .. } | ProposeError::Unknown) => {}
            }
        }
        let next = replicas.leader().await;
        assert_ne!(next.id, leader.id);
        assert!(last_seq(next, "lamp") >= acknowledged, "an acknowledged write was lost");
    });
}

#[test]
fn deposed_leader_proposals_never_succeed() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let old = replicas.leader().await;
        let mut fleet = TestFleet::default();
        propose(&old.group, fleet.report("lamp", vec![0]))
            .await
            .await
            .unwrap()
            .unwrap();
        replicas.net.isolate(old.id);
        let mut lost = Vec::new();
        for i in 0..20u8 {
            lost.push(propose(&old.group, fleet.report("lamp", vec![i])).await);
        }
        let new = replicas.leader().await;
        assert_ne!(new.id, old.id);
        let mut other = TestFleet::default();
        for i in 0..20u8 {
            propose(&new.group, other.report("clock", vec![i]))
                .await
                .await
                .unwrap()
                .unwrap();
        }
        replicas.net.heal();
        for outcome in lost {
            assert!(
                outcome.await.unwrap().is_err(),
                "success reported for an entry that a new leader overwrote"
            );
        }
        assert_same_rows(&replicas).await;
        assert!(replicas.all.iter().all(|replica| last_seq(replica, "lamp") == 1));
        assert!(replicas.all.iter().all(|replica| last_seq(replica, "clock") == 20));
    });
}

#[test]
fn isolated_leader_fails_read_index() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let old = replicas.leader().await;
        assert_eq!(old.group.read_index().await, Ok(()));
        replicas.net.isolate(old.id);
        assert!(old.group.read_index().await.is_err(), "a stale read");
        replicas.leader().await;
        replicas.net.heal();
        assert_same_rows(&replicas).await;
    });
}

#[test]
fn barrier_is_leader_only_and_applies_earlier_entries() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = replicas.leader().await;
        let mut fleet = TestFleet::default();
        let mut outcomes = Vec::new();
        for i in 0..100u8 {
            outcomes.push(propose(&leader.group, fleet.report("lamp", vec![i])).await);
        }
        let at = leader.group.barrier().await.unwrap().at;
        assert_eq!(last_seq(leader, "lamp"), 100);
        for mut outcome in outcomes {
            let position = outcome.try_recv().expect("completed before the barrier").unwrap().at;
            assert!(position < at);
        }
        let follower = replicas.followers(leader).next().unwrap();
        let refused = follower.group.barrier().await.unwrap_err();
        assert_eq!(
            refused,
            ProposeError::Rejected {
                leader: Some(leader.id)
            }
        );
    });
}

#[test]
fn leadership_transfers_to_target() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = replicas.leader().await;
        let mut fleet = TestFleet::default();
        propose(&leader.group, fleet.report("lamp", vec![1]))
            .await
            .await
            .unwrap()
            .unwrap();
        let to: NodeId = replicas.followers(leader).last().unwrap().id;
        leader.group.start_transfer(to).await;
        let led = |role: RaftRole| role.leader == Some(to);
        eventually("all replicas follow the successor", || {
            replicas.all.iter().all(|replica| led(replica.group.role()))
        })
        .await;
        let new = replicas.leader().await;
        assert_eq!(new.id, to);
        propose(&new.group, fleet.report("lamp", vec![2]))
            .await
            .await
            .unwrap()
            .unwrap();
        assert_same_rows(&replicas).await;
    });
}

/// Voters that have evidence of a leader failure do not wait for the election timeout.
#[test]
fn voter_takes_over_immediately_on_leader_failure() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let dead = replicas.leader().await;
        replicas.net.isolate(dead.id);
        let alive: Vec<_> = replicas.followers(dead).collect();
        alive[1].group.on_peer_exit(dead.id);
        alive[0].group.on_peer_exit(dead.id);
        let next = replicas.leader().await;
        assert_ne!(next.id, dead.id);
        // Evidence about a node that is not the leader has no effect.
        let term = next.group.role().term;
        next.group.on_peer_exit(dead.id);
        next.group.barrier().await.unwrap();
        assert_eq!(next.group.role().term, term);
    });
}

#[test]
fn a_snapshot_installed_over_the_transport_gives_the_same_rows() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = replicas.leader().await;
        let offline = replicas.followers(leader).next().unwrap();
        let mut fleet = TestFleet::default();
        replicas.net.isolate(offline.id);
        for round in 0..2 {
            let mut outcomes = Vec::new();
            for i in 0..600u64 {
                outcomes.push(propose(&leader.group, fleet.report("lamp", vec![round; 500 + i as usize])).await);
            }
            for outcome in outcomes {
                outcome.await.unwrap().unwrap();
            }
            leader.flush().await;
        }
        replicas.net.heal();
        assert_same_rows(&replicas).await;
        assert!(offline.snapshots.load(Ordering::Relaxed) > 0);
        assert_eq!(fingerprint(&offline.rows()), fingerprint(&leader.rows()));
        let terms = |replica: &TestReplica| replica.group.shared.meta().terms;
        assert_eq!(terms(offline), terms(leader), "the new replica can verify receipts too");
    });
}

/// The leader of four voters reaches only one follower. The other two need that follower's vote, but it rejects
/// candidates while it receives heartbeats.
#[test]
fn leader_without_quorum_steps_down() {
    run(async {
        let replicas = TestReplicaSet::start(4).await;
        let old = replicas.leader().await;
        let age = std::time::Duration::from_millis(500);
        let others: Vec<_> = replicas.followers(old).collect();
        eventually("all followers respond", || {
            others.iter().all(|r| old.group.has_contact_with(r.id, age))
        })
        .await;
        assert_eq!(old.group.blocks_election(age), None);
        replicas.net.partition(old.id, others[1].id);
        replicas.net.partition(old.id, others[2].id);
        let mut silent = None;
        eventually("the leader detects the lost quorum", || {
            silent = old.group.blocks_election(age);
            silent.is_some() || !old.group.role().leading
        })
        .await;
        if let Some(silent) = silent {
            old.group.step_down(silent).await;
        }
        let leads = |r: &&TestReplica| r.group.role().leading && r.group.blocks_election(age).is_none();
        eventually("a leader with a quorum exists", || others.iter().any(leads)).await;
        assert!(!old.group.role().leading);
    });
}

/// A snapshot requested by a replica without state may arrive after its group has restarted. It then carries the vote
/// of the leader at the time of the request, which may be that replica itself.
#[test]
fn running_replica_accepts_snapshots_only_from_leader() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = replicas.leader().await;
        let mut fleet = TestFleet::default();
        let done = propose(&leader.group, fleet.report("lamp", vec![1])).await;
        replicas.applied(done.await.unwrap().unwrap().at.index).await;
        let follower = replicas.followers(leader).next().unwrap();
        assert!(follower.group.send_state(leader.id).await.is_err());
    });
}
