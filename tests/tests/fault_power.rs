#![allow(clippy::unwrap_used, clippy::disallowed_methods)] // tests run in real time
//! Simulates power cuts: data that was not fsynced is lost, but acknowledged writes survive.
//!
//! POWER_CUTS sets the number of cuts under load (3; 20 under `make soak`). They alternate between losing all unsynced
//! data and leaving torn writes. Negative controls disable fsync for the log and for votes.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_tests::harness::{count, eventually, eventually_true, TestCluster};
use holdfast_tests::message_workload::MessageWorkload;
use holdfast_tests::powercut::{PowerCut, UnsyncedDataModel};
use holdfast_tests::witness::WitnessVerdict;
use holdfast_tests::workload::{findings, Workload, WorkloadPlan};

const ACKS_PER_STEP: u64 = 1_000;
/// Messages queued before each cut.
const MESSAGES: u64 = 20;
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long syncs are blocked while waiting for an election to be won without them. An election takes less than a
/// second if votes are not synced.
const SYNC_BLOCK_DURATION: Duration = Duration::from_secs(5);

#[test]
fn nothing_acknowledged_is_lost_when_the_power_is_cut() {
    let power = PowerCut::prepare();
    let mut cluster = power.cluster(3, &[]);
    let work = Workload::start(&cluster, WorkloadPlan::busy("power"));
    let sender = MessageWorkload::start(&cluster, "power");
    for cut in 0..count("POWER_CUTS", 3, 20) {
        work.wait_for_acks(ACKS_PER_STEP);
        sender.wait_for_acks(MESSAGES);
        cluster.kill_all();
        let unsynced = match cut % 2 {
            0 => UnsyncedDataModel::Lost,
            _ => UnsyncedDataModel::Torn { seed: cut },
        };
        let discarded = power.cut(&cluster, unsynced);
        println!("cut {cut} ({unsynced:?}): {discarded:?}");
        cluster.start_all();
        work.wait_for_acks_on_all_shards();
    }
    work.wait_for_acks(ACKS_PER_STEP);
    sender.finish_and_verify(&cluster);
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// A new data directory's entry is synced before any write in it is acknowledged.
#[test]
fn new_data_directory_survives_a_power_cut() {
    let power = PowerCut::prepare().require_data_dir_sync();
    let mut cluster = power.cluster(3, &[]);
    let work = Workload::start(&cluster, WorkloadPlan::busy("new"));
    work.wait_for_acks(100);
    cluster.kill_all();
    power.cut(&cluster, UnsyncedDataModel::Lost);
    for id in cluster.ids() {
        let data = cluster.node(id).dir.join("data");
        assert!(data.exists(), "{} is gone: its parent was never synced", data.display());
    }
    cluster.start_all();
    work.finish_and_verify(&cluster);
}

/// Negative control: without log fsync, a power cut causes data loss or nodes that refuse to start.
#[test]
fn missing_log_fsync_is_detected() {
    let power = PowerCut::prepare();
    let mut cluster = power.cluster(
        3,
        &[
            ("HOLDFAST_ALLOW_UNSAFE", "1"),
            ("HOLDFAST_STORAGE_UNSAFE_SKIP_LOG_FSYNC", "true"),
        ],
    );
    let work = Workload::start(&cluster, WorkloadPlan::busy("unsafe"));
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.kill_all();
    let ledger = work.abandon();
    println!("cut: {:?}", power.cut(&cluster, UnsyncedDataModel::Lost));
    match cluster.try_start_all() {
        Err(refusal) => println!("the nodes refuse to start: {refusal}"),
        Ok(()) => {
            let findings = findings(&cluster, ledger);
            println!("{} of {} lost", findings.lost(), findings.acknowledged);
            assert!(findings.lost() > 0, "{findings:#?}");
            assert!(matches!(
                WitnessVerdict::of(&findings),
                WitnessVerdict::Violation { .. }
            ));
        }
    }
}

/// After an election, a majority still has the new term even if the power is cut before any other write in that term.
#[test]
fn a_granted_vote_survives_a_power_cut() {
    let lost_votes = votes_lost_in_power_cut(&[]);
    assert!(lost_votes.is_empty(), "{lost_votes:#?}");
}

/// Negative control. An unrelated sync can persist the votes by chance, so the cut is retried.
#[test]
fn missing_vote_fsync_is_detected() {
    const CUTS: usize = 3;
    let unsafe_votes = [
        ("HOLDFAST_ALLOW_UNSAFE", "1"),
        ("HOLDFAST_STORAGE_UNSAFE_SKIP_VOTE_FSYNC", "true"),
    ];
    let is_detected = (0..CUTS).any(|_| {
        let lost_votes = votes_lost_in_power_cut(&unsafe_votes);
        println!("{lost_votes:#?}");
        !lost_votes.is_empty()
    });
    assert!(is_detected, "the loss of unsynced votes was not detected");
}

/// Runs elections while syncs are blocked, cuts the power, and returns the leader terms that a majority of voters lost.
///
/// Killing a leader triggers elections. While syncs are blocked, no node may win, because votes are not durable; a node
/// that does win relies on votes that the cut discards. If no node wins, syncs are unblocked and the power is cut right
/// after the elections.
fn votes_lost_in_power_cut(env: &[(&str, &str)]) -> Vec<String> {
    let power = PowerCut::prepare();
    let mut cluster = power.cluster(3, env);
    let dead = cluster.busiest_leader();
    let voters: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != dead).collect();
    let before = terms(&cluster, voters[0]);
    voters.iter().for_each(|id| power.hold_syncs(*id, true));
    cluster.kill(dead);
    eventually_true("a vote or an entry waits for the disk", Duration::from_secs(30), || {
        voters.iter().any(|id| power.counted(*id).held > 0)
    });
    let mut won = claims_within(SYNC_BLOCK_DURATION, || claims(&cluster, &voters, &before));
    if won.is_empty() {
        println!("no election was won while syncs were blocked");
        voters.iter().for_each(|id| power.hold_syncs(*id, false));
        won = eventually("an election is won", Duration::from_secs(60), || {
            let won = claims(&cluster, &voters, &before);
            (!won.is_empty())
                .then_some(won)
                .ok_or_else(|| "no new leader".to_owned())
        });
    }
    cluster.kill_all();
    let discarded = power.cut(&cluster, UnsyncedDataModel::Lost);
    println!("won: {won:?}; cut: {discarded:?}");
    // Start each voter alone, so that it reports only what it had on disk.
    let mut persisted_terms: BTreeMap<u64, BTreeMap<u16, u64>> = BTreeMap::new();
    for id in &voters {
        cluster.start(*id);
        persisted_terms.insert(*id, terms(&cluster, *id));
        cluster.kill(*id);
    }
    let lost_by = |shard: u16, term: u64| -> Vec<u64> {
        let knows = |id: &&u64| persisted_terms[*id].get(&shard).is_some_and(|t| *t >= term);
        voters.iter().filter(|id| !knows(id)).copied().collect()
    };
    won.into_iter()
        .map(|((shard, term), leader)| (shard, term, leader, lost_by(shard, term)))
        // Two of three voters elected this leader and the third is down, so losing one vote loses the majority.
        .filter(|(_, _, _, lost_by)| !lost_by.is_empty())
        .map(|(shard, term, leader, lost_by)| {
            format!("node {leader} led shard {shard} in term {term}, which nodes {lost_by:?} lost")
        })
        .collect()
}

/// Polls for new leaders until there are some or `timeout` passes. The first blocked sync need not be a vote, so a
/// single poll could come before any election.
fn claims_within(timeout: Duration, poll: impl Fn() -> BTreeMap<(u16, u64), u64>) -> BTreeMap<(u16, u64), u64> {
    let until = std::time::Instant::now() + timeout;
    loop {
        let claims = poll();
        if !claims.is_empty() || std::time::Instant::now() > until {
            return claims;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns each shard's term as reported by node `id`. A starting node lists shards before it opens their replicas; a
/// node that lost its votes keeps reporting 0.
fn terms(cluster: &TestCluster, id: u64) -> BTreeMap<u16, u64> {
    let opened_by = std::time::Instant::now() + Duration::from_secs(5);
    eventually("the node reports its terms", Duration::from_secs(30), || {
        let status = cluster.status_of(id)?;
        let terms: BTreeMap<u16, u64> = status.shards.iter().map(|shard| (shard.id, shard.term)).collect();
        let all = !terms.is_empty() && terms.values().all(|term| *term > 0);
        (all || std::time::Instant::now() > opened_by)
            .then_some(terms)
            .ok_or_else(|| "not every replica is open".to_owned())
    })
}

/// Returns the shards and new terms that one of `nodes` leads, as reported by those nodes.
fn claims(cluster: &TestCluster, nodes: &[u64], before: &BTreeMap<u16, u64>) -> BTreeMap<(u16, u64), u64> {
    let mut claims = BTreeMap::new();
    for id in nodes {
        let Ok(status) = cluster.status_of(*id) else { continue };
        for shard in status.shards {
            let newer = shard.term > before.get(&shard.id).copied().unwrap_or(0);
            if let Some(leader) = shard.leader.filter(|leader| newer && nodes.contains(leader)) {
                claims.insert((shard.id, shard.term), leader);
            }
        }
    }
    claims
}
