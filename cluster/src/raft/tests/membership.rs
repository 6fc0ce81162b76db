//! Tests of membership changes under writes, and of the voting guarantees of a retired replica.

use std::collections::BTreeSet;
use std::sync::Arc;

use actors::wire::codec;
use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};

use crate::raft::log::decode_entry;
use crate::raft::membership::{GroupMembership, MembershipStep, StepError};
use crate::raft::types::{RaftVote, TypeConfig};
use crate::raft::{retire, rpc};
use crate::storage::{LogRecord, LogStore, StateStore};
use crate::testing::fleet::TestFleet;
use crate::testing::replicas::{propose, TestReplica, TestReplicaSet};
use crate::testing::{fingerprint, log_id, rows_of, run, SHARD};
use crate::transport::testing::eventually;

async fn write(replica: &TestReplica, fleet: &mut TestFleet, count: u8) {
    for i in 0..count {
        let payload = fleet.report("lamp", vec![i]);
        propose(&replica.group, payload).await.await.unwrap().unwrap();
    }
}

/// Returns the leader's view of the membership once it is committed.
async fn committed_membership(leader: &TestReplica) -> GroupMembership {
    eventually("the membership is committed", || {
        leader.group.membership().is_some_and(|membership| membership.committed)
    })
    .await;
    leader.group.membership().unwrap()
}

async fn step(leader: &TestReplica, step: MembershipStep) {
    let from = committed_membership(leader).await.at;
    leader.group.change_membership(from, step).await.unwrap();
}

fn set(ids: &[u64]) -> BTreeSet<u64> {
    ids.iter().copied().collect()
}

#[test]
fn learner_catches_up_and_replaces_voter() {
    run(async {
        let replicas = TestReplicaSet::start_voting(4, 3).await;
        let leader = replicas.leader().await;
        let mut fleet = TestFleet::default();
        write(leader, &mut fleet, 50).await;
        let out = replicas.followers(leader).find(|r| r.id <= 3).unwrap().id;
        step(leader, MembershipStep::AddLearner(4)).await;
        eventually("the learner has caught up", || {
            leader
                .group
                .membership()
                .is_some_and(|membership| membership.lag.get(&4) == Some(&0))
        })
        .await;
        let mut voters = set(&[1, 2, 3, 4]);
        voters.remove(&out);
        step(leader, MembershipStep::Voters(voters.clone())).await;
        let now = committed_membership(leader).await;
        assert_eq!((now.voters, now.learners.len()), (vec![voters], 0));
        write(leader, &mut fleet, 10).await;
        let index = leader.group.applied_index();
        let new = &replicas.all[3];
        eventually("the new replica applies the writes", || {
            new.group.applied_index() >= index
        })
        .await;
        assert_eq!(fingerprint(&new.rows()), fingerprint(&leader.rows()));
    });
}

#[test]
fn a_snapshot_holds_the_log_until_its_receiver_has_caught_up() {
    run(async {
        let replicas = TestReplicaSet::start_voting(2, 1).await;
        let (leader, mut fleet) = (replicas.leader().await, TestFleet::default());
        let index = leader.group.applied_index();
        let transfer = leader.group.holds.start_transfer(2, index);
        transfer.advance(70);
        assert_eq!(leader.group.snapshots_in_progress(), [(2, 70)]);
        write(leader, &mut fleet, 20).await;
        leader.flush().await;
        drop(transfer);
        assert_eq!(
            (leader.group.held_index(), leader.group.snapshots_in_progress()),
            (Some(index), vec![])
        );
        step(leader, MembershipStep::AddLearner(2)).await;
        eventually("the log is released", || leader.group.held_index().is_none()).await;
    });
}

#[test]
fn step_based_on_stale_membership_is_rejected() {
    run(async {
        let replicas = TestReplicaSet::start_voting(5, 3).await;
        let leader = replicas.leader().await;
        let old = committed_membership(leader).await.at;
        leader
            .group
            .change_membership(old, MembershipStep::AddLearner(4))
            .await
            .unwrap();
        let late = leader.group.change_membership(old, MembershipStep::AddLearner(5)).await;
        assert!(matches!(late, Err(StepError::Refused(_))), "{late:?}");
        assert_eq!(committed_membership(leader).await.learners, set(&[4]));
        let follower = replicas.followers(leader).next().unwrap();
        let refused = follower
            .group
            .change_membership(old, MembershipStep::AddLearner(5))
            .await;
        assert_eq!(
            refused,
            Err(StepError::NotLeader {
                leader: Some(leader.id)
            })
        );
        assert_eq!(
            follower.group.membership(),
            None,
            "only a leader reports the membership"
        );
    });
}

/// Otherwise a wiped voter could help elect a candidate that lacks committed entries.
#[test]
fn retired_replica_rejects_candidates_with_shorter_log() {
    run(async {
        let replicas = TestReplicaSet::start_voting(4, 3).await;
        let leader = replicas.leader().await;
        let mut fleet = TestFleet::default();
        write(leader, &mut fleet, 20).await;
        let index = leader.group.applied_index();
        let removed = replicas.followers(leader).find(|r| r.id <= 3).unwrap();
        eventually("the follower applies", || removed.group.applied_index() >= index).await;
        let term = leader.group.role().term;
        let vote = removed.log.record(SHARD, LogRecord::Vote).unwrap();
        assert!(vote.is_some());
        removed.group.shutdown().await;
        removed.group.shared.close();
        let log: Arc<dyn LogStore> = removed.log.clone();
        let state = removed.state.clone();
        let flush = || async { StateStore::flush(&*state) };
        retire::delete_replica(SHARD, log.clone(), &*removed.state, flush)
            .await
            .unwrap();
        assert!(!retire::has_data(&*log, &*removed.state, SHARD).unwrap());
        assert!(rows_of(&*removed.state, removed.group.shared.space().generation).is_empty());
        assert_eq!(
            log.record(SHARD, LogRecord::Vote).unwrap(),
            vote,
            "the vote is retained"
        );
        let retired = retire::retired(&*log, SHARD).unwrap().unwrap();
        assert!(retired.floor >= Some(log_id(term, index)));
        // After it is reopened, the replica receives vote requests with shorter and longer logs.
        let reopened = replicas.reopen(removed).await;
        let vote_request = |last: u64| {
            let request = VoteRequest::<TypeConfig>::new(RaftVote::new(term + 9, 9), Some(log_id(term, last)));
            Bytes::from(codec::encode(&request))
        };
        assert_eq!(reopened.serve(9, rpc::KIND_VOTE, vote_request(index - 1)).await, None);
        assert_eq!(
            reopened.serve(9, rpc::KIND_PRE_VOTE, vote_request(index - 1)).await,
            None
        );
        assert!(reopened
            .serve(9, rpc::KIND_VOTE, vote_request(index + 5))
            .await
            .is_some());
        assert!(
            reopened.is_initialized().await,
            "the replica never writes an initial membership"
        );
        reopened.shutdown().await;
    });
}

/// The first membership contained only this replica. When the log is replicated again, that membership arrives before
/// the later ones, and under it the replica could win an election without any other vote.
#[test]
fn recovering_replica_does_not_lead_under_obsolete_membership() {
    run(async {
        let replicas = TestReplicaSet::start_voting(2, 1).await;
        let first = &replicas.all[0];
        let mut fleet = TestFleet::default();
        write(first, &mut fleet, 20).await;
        step(first, MembershipStep::AddLearner(2)).await;
        step(first, MembershipStep::Voters(set(&[1, 2]))).await;
        committed_membership(first).await;
        write(first, &mut fleet, 20).await;
        let applied_before = first.group.applied_index();
        first.group.shutdown().await;
        first.group.shared.close();
        let entries = first.log.entries(SHARD, 0..applied_before + 1, usize::MAX).unwrap();
        let state = first.state.clone();
        let log: Arc<dyn LogStore> = first.log.clone();
        let flush = || async { StateStore::flush(&*state) };
        retire::delete_replica(SHARD, log.clone(), &*first.state, flush)
            .await
            .unwrap();
        let reopened = replicas.reopen(first).await;
        // The start of the catch-up: the first membership and a few more entries.
        let (term, leader) = (reopened.role().term + 1, 2);
        let append = |count: usize| {
            let entries = entries[..count]
                .iter()
                .map(|(_, bytes)| decode_entry(bytes).unwrap())
                .collect();
            let request = AppendEntriesRequest::<TypeConfig> {
                vote: RaftVote::new_committed(term, leader),
                prev_log_id: None,
                entries,
                leader_commit: None,
            };
            rpc::encode_append(SHARD, &request).slice(2..)
        };
        assert!(reopened.serve(2, rpc::KIND_APPEND, append(10)).await.is_some());
        // Simulates the node's periodic tick for longer than any election takes.
        for _ in 0..40 {
            reopened.tick(false);
            assert!(
                !reopened.role().leading,
                "the replica leads under an obsolete membership"
            );
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        assert_eq!(reopened.role().term, term, "the replica must not campaign");
        let transfer = TransferLeaderRequest::<TypeConfig>::new(RaftVote::new_committed(term, leader), 1, None);
        let transfer = Bytes::from(codec::encode(&transfer));
        assert_eq!(reopened.serve(2, rpc::KIND_TRANSFER, transfer).await, None);
        // With the complete log it is a normal voter: it campaigns and needs the other replica's vote.
        assert!(reopened
            .serve(2, rpc::KIND_APPEND, append(entries.len()))
            .await
            .is_some());
        eventually("the replica campaigns once it has caught up", || {
            reopened.tick(false);
            reopened.role().leader != Some(leader)
        })
        .await;
        reopened.shutdown().await;
    });
}

#[test]
fn interrupted_retirement_completes_on_retry() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = replicas.leader().await;
        let mut fleet = TestFleet::default();
        write(leader, &mut fleet, 20).await;
        let removed = replicas.followers(leader).next().unwrap();
        removed.group.shutdown().await;
        removed.group.shared.close();
        let log: Arc<dyn LogStore> = removed.log.clone();
        let fails = || async { Err(std::io::Error::other("simulated power failure")) };
        assert!(retire::delete_replica(SHARD, log.clone(), &*removed.state, fails)
            .await
            .is_err());
        assert!(retire::is_half_wiped(&*log, SHARD).unwrap());
        let floor = retire::retired(&*log, SHARD).unwrap().unwrap().floor;
        let fine = || async { Ok(()) };
        retire::delete_replica(SHARD, log.clone(), &*removed.state, fine)
            .await
            .unwrap();
        assert!(!retire::has_data(&*log, &*removed.state, SHARD).unwrap());
        assert_eq!(retire::retired(&*log, SHARD).unwrap().unwrap().floor, floor);
    });
}
