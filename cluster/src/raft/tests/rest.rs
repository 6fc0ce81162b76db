//! A group at rest says nothing, and misses nothing that it would have noticed awake.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::Instant as _;

use crate::raft::group::Role;
use crate::testing::fleet::Fleet;
use crate::testing::replicas::{cluster_config, propose, Replica, Replicas};
use crate::testing::run;
use crate::transport::tests::harness::eventually;

fn asked(replicas: &Replicas) -> u64 {
    replicas.all.iter().map(|r| r.asked.load(Ordering::Relaxed)).sum()
}

fn roles(replicas: &Replicas) -> Vec<Role> {
    replicas.all.iter().map(|r| r.group.role()).collect()
}

/// The leader, once all have rested for so long that every timer of openraft is overdue.
async fn resting(replicas: &Replicas) -> &Replica {
    let leader = replicas.leader().await;
    let overdue = 3 * cluster_config(1).election_max;
    eventually("the group rests", || {
        let acked = leader.group.raft.metrics().borrow_watched().last_quorum_acked;
        replicas.all.iter().all(|r| r.group.rests()) && acked.is_some_and(|at| at.elapsed() > overdue)
    })
    .await;
    leader
}

#[test]
fn a_resting_leader_leads_and_its_first_write_is_taken() {
    run(async {
        let replicas = Replicas::start(3).await;
        let leader = resting(&replicas).await;
        let (before, said) = (roles(&replicas), asked(&replicas));
        assert!(leader.group.leads());
        let mut followers = replicas.followers(leader);
        assert!(followers.all(|r| leader.group.hears_from(r.id, Duration::from_secs(1))));
        let done = propose(&leader.group, Fleet::default().report("lamp", vec![1])).await;
        replicas.applied(done.await.unwrap().unwrap().at.index).await;
        assert!(asked(&replicas) > said);
        assert_eq!(roles(&replicas), before);
    });
}

#[test]
fn a_leader_that_vanishes_at_rest_is_replaced_and_hears_of_it() {
    run(async {
        let replicas = Replicas::start(3).await;
        let old = resting(&replicas).await;
        replicas.net.cut(old.id);
        assert!(old.group.read_index().await.is_err(), "a vouch is no read index");
        // Nobody asks the others for anything.
        eventually("another leads", || replicas.followers(old).any(|r| r.group.leads())).await;
        replicas.net.heal();
        let new = resting(&replicas).await;
        assert_eq!(old.group.role().leader, Some(new.id));
    });
}

#[test]
fn a_follower_that_lost_its_leader_deposes_nobody() {
    run(async {
        let replicas = Replicas::start(3).await;
        let leader = resting(&replicas).await;
        let before = roles(&replicas);
        let [lost, loyal] = replicas.followers(leader).collect::<Vec<_>>()[..] else {
            panic!("two follow")
        };
        // The leader's own heartbeats would keep the other one loyal.
        leader.group.raft.runtime_config().heartbeat(false);
        let said = loyal.asked.load(Ordering::Relaxed);
        replicas.net.part(leader.id, lost.id);
        eventually("it stands again and again", || {
            loyal.asked.load(Ordering::Relaxed) >= said + 3
        })
        .await;
        assert_eq!(roles(&replicas), before);
    });
}

/// The one that was cut off first stands in vain, for its log is shorter; the other one must not go on resting.
#[test]
fn two_cuts_one_after_the_other_leave_a_leader() {
    run(async {
        let replicas = Replicas::start(3).await;
        let old = resting(&replicas).await;
        let [behind, ahead] = replicas.followers(old).collect::<Vec<_>>()[..] else {
            panic!("two follow")
        };
        replicas.net.part(old.id, behind.id);
        let done = propose(&old.group, Fleet::default().report("lamp", vec![1])).await;
        let index = done.await.unwrap().unwrap().at.index;
        eventually("the other rests", || ahead.group.rests()).await;
        replicas.net.cut(old.id);
        eventually("it leads", || ahead.group.leads()).await;
        replicas.applied(index).await;
    });
}

#[test]
fn a_follower_that_was_away_catches_up_and_all_rest_again() {
    run(async {
        let replicas = Replicas::start(3).await;
        let leader = resting(&replicas).await;
        let away = replicas.followers(leader).next().unwrap();
        replicas.net.cut(away.id);
        let done = propose(&leader.group, Fleet::default().report("lamp", vec![1])).await;
        let index = done.await.unwrap().unwrap().at.index;
        replicas.net.heal();
        replicas.applied(index).await;
        resting(&replicas).await;
    });
}

/// Its node lives and answers, so that nothing but the missing vouch tells the others.
#[test]
fn a_leader_whose_thread_stands_still_is_replaced() {
    run(async {
        let replicas = Replicas::start(3).await;
        let old = resting(&replicas).await;
        old.group.raft.runtime_config().heartbeat(false);
        old.runs.store(false, Ordering::Relaxed);
        eventually("another leads", || replicas.followers(old).any(|r| r.group.leads())).await;
    });
}

#[test]
fn a_leader_that_gets_nothing_done_is_replaced() {
    run(async {
        let replicas = Replicas::start(3).await;
        let old = resting(&replicas).await;
        old.group.raft.runtime_config().heartbeat(false);
        let _never_answered = old.group.rest.open();
        eventually("another leads", || replicas.followers(old).any(|r| r.group.leads())).await;
    });
}

#[test]
fn the_first_reader_of_a_follower_misses_nothing_that_was_acknowledged() {
    run(async {
        let replicas = Replicas::start(2).await;
        let leader = resting(&replicas).await;
        let follower = replicas.followers(leader).next().unwrap();
        let done = propose(&leader.group, Fleet::default().report("lamp", vec![1])).await;
        let index = done.await.unwrap().unwrap().at.index;
        follower.group.admit_reader().await;
        assert!(follower.group.applied_index() >= index);
    });
}
