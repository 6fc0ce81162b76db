//! Elections and commits with lagging successors, distant followers and partial partitions.

use std::time::Duration;

use serde_json::json;

use crate::faults::Wanted;
use crate::testing::fleet::Fleet;
use crate::testing::replicas::{propose, Replica, Replicas};
use crate::testing::run;
use crate::transport::tests::harness::eventually;

#[test]
fn a_lagging_successor_uses_up_no_term() {
    run(async {
        let replicas = Replicas::start(3).await;
        let dead = replicas.leader().await;
        let followers: Vec<&Replica> = replicas.followers(dead).collect();
        let (lagging, current) = (followers[0], followers[1]);
        for follower in &followers {
            follower.group.stand_for_election(false);
        }
        replicas.net.part(dead.id, lagging.id);
        let done = propose(&dead.group, Fleet::default().report("lamp", vec![1])).await;
        done.await.unwrap().unwrap();
        replicas.net.cut(dead.id);
        let term = dead.group.role().term;

        current.group.give_up_on(dead.id, false).await;
        let asked = || current.asked.load(std::sync::atomic::Ordering::Relaxed);
        let before = asked();
        lagging.group.give_up_on(dead.id, true).await;
        eventually("the lagging voter has asked", || asked() > before).await;
        assert_eq!(lagging.group.role().term, term);

        crate::node::failover::elect(&current.group, dead.id, 1, Duration::ZERO).await;
        assert_eq!(replicas.leader().await.id, current.id);
    });
}

/// The round trip is five heartbeat intervals, and as long as the shortest election timeout.
#[test]
fn distant_replicas_commit_read_rest_and_elect() {
    run(async {
        let replicas = Replicas::start(3).await;
        for replica in &replicas.all {
            let lease = json!({ "fault": { "kind": "link.latency", "peer": "*", "ms": 100 }, "ttl_ms": 600_000 });
            replica.faults.install("wan", Wanted::parse(&lease).unwrap()).unwrap();
        }
        eventually("every replica has measured the round trip", || {
            let measured = |r: &Replica| r.group.transport.round_trip_max() >= Duration::from_millis(199);
            replicas.all.iter().all(measured)
        })
        .await;
        let first = replicas.leader().await;
        first.group.read_index().await.unwrap();
        eventually("the group rests", || replicas.all.iter().all(|r| r.group.rests())).await;
        replicas.net.cut(first.id);
        let second = replicas.leader().await;
        assert_ne!(second.id, first.id);
        second.group.read_index().await.unwrap();
    });
}

/// One voter has crashed, and the leader reaches one of the other three, which refuses all candidates.
#[test]
fn a_leader_of_five_that_reaches_one_follower_steps_down() {
    run(async {
        let replicas = Replicas::start(5).await;
        let old = replicas.leader().await;
        let others: Vec<&Replica> = replicas.followers(old).collect();
        replicas.net.part(old.id, others[1].id);
        replicas.net.part(old.id, others[2].id);
        replicas.net.cut(others[3].id);
        let mut silent = None;
        eventually("the leader notices", || {
            silent = old.group.obstructs(Duration::from_millis(500));
            silent.is_some() || !old.group.role().leading
        })
        .await;
        if let Some(silent) = silent {
            old.group.step_down(silent).await;
        }
        assert_ne!(replicas.leader().await.id, old.id);
    });
}
