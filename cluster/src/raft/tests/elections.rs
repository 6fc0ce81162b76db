//! Elections and commits with lagging successors, distant followers and partial partitions.

use std::time::Duration;

use serde_json::json;

use crate::faults::LeaseRequest;
use crate::testing::fleet::TestFleet;
use crate::testing::replicas::{propose, TestReplica, TestReplicaSet};
use crate::testing::run;
use crate::transport::testing::eventually;

#[test]
fn lagging_successor_does_not_increment_term() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let dead = replicas.leader().await;
        let followers: Vec<&TestReplica> = replicas.followers(dead).collect();
        let (lagging, current) = (followers[0], followers[1]);
        replicas.net.partition(dead.id, lagging.id);
        let done = propose(&dead.group, TestFleet::default().report("lamp", vec![1])).await;
        done.await.unwrap().unwrap();
        replicas.net.isolate(dead.id);
        let term = dead.group.role().term;

        lagging.group.on_peer_exit(dead.id);
        current.group.on_peer_exit(dead.id);
        assert_eq!(replicas.leader().await.id, current.id);
        assert_eq!(current.group.role().term, term + 1);
    });
}

/// The round trip is five heartbeat intervals, and as long as the shortest election timeout.
#[test]
fn distant_replicas_commit_read_quiesce_and_elect() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        for replica in &replicas.all {
            let lease = json!({ "fault": { "kind": "link.latency", "peer": "*", "ms": 100 }, "ttl_ms": 600_000 });
            replica
                .faults
                .install("wan", LeaseRequest::parse(&lease).unwrap())
                .unwrap();
        }
        eventually("every replica has measured the round trip", || {
            let measured = |r: &TestReplica| r.group.transport.round_trip_max() >= Duration::from_millis(199);
            replicas.all.iter().all(measured)
        })
        .await;
        let first = replicas.leader().await;
        first.group.read_index().await.unwrap();
        eventually("the group is quiescent", || {
            replicas.all.iter().all(|r| r.group.is_quiesced())
        })
        .await;
        replicas.net.isolate(first.id);
        let second = replicas.leader().await;
        assert_ne!(second.id, first.id);
        second.group.read_index().await.unwrap();
    });
}

/// One voter has crashed. The leader reaches only one of the other three, which therefore rejects all candidates.
#[test]
fn a_leader_of_five_that_reaches_one_follower_steps_down() {
    run(async {
        let replicas = TestReplicaSet::start(5).await;
        let old = replicas.leader().await;
        let others: Vec<&TestReplica> = replicas.followers(old).collect();
        replicas.net.partition(old.id, others[1].id);
        replicas.net.partition(old.id, others[2].id);
        replicas.net.isolate(others[3].id);
        let mut silent = None;
        eventually("the leader detects the lost quorum", || {
            silent = old.group.blocks_election(Duration::from_millis(500));
            silent.is_some() || !old.group.role().leading
        })
        .await;
        if let Some(silent) = silent {
            old.group.step_down(silent).await;
        }
        assert_ne!(replicas.leader().await.id, old.id);
    });
}
