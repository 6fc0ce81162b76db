//! Simulates power loss at every point: the applied index must match the rows, and the log must contain every entry
//! that the rows lack.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::RaftLogReader;

use crate::background::BackgroundWorker;
use crate::raft::log::{decode_entry, GroupLog};
use crate::raft::machine::{GroupMachine, GroupShared};
use crate::raft::types::RaftEntry;
use crate::shard::apply::ShardApply;
use crate::storage::memory::MemoryState;
use crate::storage::{LogOp, StateStore};
use crate::testing::fleet::TestFleet;
use crate::testing::replicas::{propose, TestReplica, TestReplicaSet};
use crate::testing::tape::{appended, crash_images, StoreEvent};
use crate::testing::{fingerprint, normal, rows_of, run, SHARD};
use crate::transport::testing::eventually;

/// openraft retains 500 entries below a snapshot, so this many force a purge.
const ENTRIES_TO_FORCE_PURGE: u64 = 700;

fn open(state: Arc<dyn StateStore>, background: &Arc<BackgroundWorker>) -> (Arc<GroupShared>, GroupMachine) {
    let shared = Arc::new(GroupShared::open(SHARD, state, background.clone(), background.clone()).unwrap());
    let machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared).unwrap()));
    (shared, machine)
}

async fn apply(machine: &mut GroupMachine, entries: Vec<RaftEntry>) {
    let entries = entries.into_iter().map(|entry| Ok((entry, None)));
    machine.apply(futures::stream::iter(entries)).await.unwrap();
}

/// The fingerprint of the rows after each index on a replica that never fails.
async fn history(log: &BTreeMap<u64, Bytes>, background: &Arc<BackgroundWorker>) -> BTreeMap<u64, u128> {
    let state = Arc::new(MemoryState::new());
    let (shared, mut machine) = open(state.clone(), background);
    let mut history = BTreeMap::from([(0, fingerprint(&rows_of(&*state, 0)))]);
    for (index, bytes) in log {
        apply(&mut machine, vec![decode_entry(bytes).unwrap()]).await;
        shared.write_back().unwrap();
        history.insert(*index, fingerprint(&rows_of(&*state, 0)));
    }
    history
}

async fn write(replica: &TestReplica, fleet: &mut TestFleet, entries: u64, body: usize) {
    let mut outcomes = Vec::new();
    for i in 0..entries {
        let payload = fleet.report(&format!("d{}", i % 5), vec![i as u8; body]);
        outcomes.push(propose(&replica.group, payload).await);
        if i % 16 == 0 {
            // Otherwise all entries would be combined into one write.
            replica.group.barrier().await.unwrap();
            replica.group.shared.write_back().unwrap();
        }
    }
    for outcome in outcomes {
        outcome.await.unwrap().unwrap();
    }
}

async fn check_every_crash(
    marks: &[StoreEvent],
    history: &BTreeMap<u64, u128>,
    should_check: impl Fn(usize) -> bool,
) -> usize {
    let background = Arc::new(BackgroundWorker::start("test background").unwrap());
    let mut checked = 0;
    for crash in crash_images(marks, should_check) {
        let at = format!("after {} marks, {} batches on disk", crash.at, crash.batches);
        let (shared, mut machine) = open(crash.state.clone(), &background);
        let meta = shared.meta();
        let rows = |generation| fingerprint(&rows_of(&*crash.state, generation));
        assert_eq!(
            Some(&rows(meta.generation)),
            history.get(&meta.applied_index()),
            "rows do not match the applied index, {at}"
        );

        let mut log = GroupLog::open(SHARD, crash.log.clone()).unwrap();
        let purged = log.get_log_state().await.unwrap().last_purged_log_id;
        assert!(
            purged <= meta.applied,
            "entries were purged before the state was durable, {at}"
        );
        let next = meta.applied.map_or(0, |id| id.index + 1);
        let remaining = log.try_get_log_entries(next..).await.unwrap();
        let indexes: Vec<u64> = remaining.iter().map(|entry| entry.log_id.index).collect();
        let expected: Vec<u64> = (next..next + remaining.len() as u64).collect();
        assert_eq!(indexes, expected, "gap between state and log, {at}");
        let last = indexes.last().copied().unwrap_or(meta.applied_index());
        apply(&mut machine, remaining).await;
        shared.write_back().unwrap();
        assert_eq!(
            Some(&rows(meta.generation)),
            history.get(&last),
            "replay produced different rows, {at}"
        );
        checked += 1;
    }
    checked
}

/// Checks every crash point of a replica that has the complete log.
async fn check_every_crash_of(one: &TestReplica, should_check: impl Fn(usize) -> bool) -> usize {
    one.group.barrier().await.unwrap();
    let marks = one.log.recorder.events();
    let background = Arc::new(BackgroundWorker::start("test background").unwrap());
    let history = history(&appended(&marks), &background).await;
    check_every_crash(&marks, &history, should_check).await
}

fn purges(marks: &[StoreEvent]) -> usize {
    marks
        .iter()
        .filter(|m| matches!(m, StoreEvent::Log(LogOp::Purge { .. })))
        .count()
}

/// Checks the durable-index rule on a replica that writes, flushes and purges.
#[test]
fn purged_entries_were_durable_and_replay_matches() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let one = &replicas.all[0];
        let mut fleet = TestFleet::default();
        for _ in 0..3 {
            write(one, &mut fleet, ENTRIES_TO_FORCE_PURGE / 2, 10).await;
            one.flush().await;
        }
        // Write enough between the flush and the purge to distinguish their indexes.
        write(one, &mut fleet, 20, 10).await;
        let checkpoint = one.group.shared.checkpoint().unwrap();
        one.state.flush().unwrap();
        write(one, &mut fleet, ENTRIES_TO_FORCE_PURGE, 10).await;
        assert!(one.group.shared.set_durable(checkpoint));
        one.purge().await;
        write(one, &mut fleet, 20, 10).await;
        eventually("the log is purged", || purges(&one.log.recorder.events()) > 0).await;
        assert!(check_every_crash_of(one, |_| true).await > 20);
    });
}

/// A few large entries are purged by size, under the same rule.
#[test]
fn a_log_of_large_entries_is_purged_by_its_bytes() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let one = &replicas.all[0];
        let mut fleet = TestFleet::default();
        for _ in 0..4 {
            write(one, &mut fleet, 15, 100_000).await;
            one.flush().await;
        }
        eventually("the log is purged", || purges(&one.log.recorder.events()) > 0).await;
        assert!(check_every_crash_of(one, |at| at % 4 == 0).await > 10);
    });
}

/// A follower that is behind the retained log receives a snapshot and may lose power at any point.
#[test]
fn follower_survives_crash_during_snapshot_catch_up() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = replicas.leader().await;
        let mut fleet = TestFleet::default();
        write(leader, &mut fleet, 20, 10).await;
        let lagging = replicas.followers(leader).next().unwrap();
        replicas.applied(leader.group.applied_index()).await;
        lagging.flush().await;
        replicas.net.isolate(lagging.id);
        write(leader, &mut fleet, ENTRIES_TO_FORCE_PURGE, 1_000).await;
        leader.flush().await;
        eventually("the leader purges", || purges(&leader.log.recorder.events()) > 0).await;

        let before = lagging.log.recorder.len();
        replicas.net.heal();
        // Writes continue in the meantime.
        write(replicas.leader().await, &mut fleet, 50, 10).await;
        let marker = replicas.leader().await.group.digest_marker().await.unwrap().at.index;
        replicas.applied(marker).await;
        assert!(
            lagging.snapshots.load(Ordering::Relaxed) > 0,
            "the follower caught up from the log, so no snapshot was tested"
        );
        assert_eq!(fingerprint(&lagging.rows()), fingerprint(&leader.rows()));

        let marks = lagging.log.recorder.events();
        let background = Arc::new(BackgroundWorker::start("test background").unwrap());
        let history = history(&appended(&leader.log.recorder.events()), &background).await;
        let catching_up = |at: usize| at + 1 >= before;
        assert!(check_every_crash(&marks, &history, catching_up).await > 10);
    });
}

/// Entries written between `checkpoint` and `set_durable` do not count as durable.
#[test]
fn writes_during_flush_are_not_durable() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let one = &replicas.all[0];
        let mut fleet = TestFleet::default();
        write(one, &mut fleet, 10, 10).await;
        let shared = &one.group.shared;
        let checkpoint = shared.checkpoint().unwrap();
        let at = one.group.applied_index();
        one.state.flush().unwrap();
        write(one, &mut fleet, 10, 10).await;
        assert!(shared.set_durable(checkpoint));
        assert!(one.group.applied_index() > at);
        use openraft::storage::RaftSnapshotBuilder;
        let (_, mut machine) = (
            0,
            GroupMachine::new(shared.clone(), Box::new(ShardApply::new(shared).unwrap())),
        );
        let built = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        assert_eq!(
            built.meta.last_log_id.map(|id| id.index),
            Some(at),
            "purging is limited to the checkpoint"
        );
        assert!(!shared.set_durable(None), "the durable index never decreases");
    });
}

/// After a failed write, the changes exist only in the log. Writing a later applied index would lose them permanently.
#[test]
fn no_writes_after_failed_write() {
    run(async {
        let background = Arc::new(BackgroundWorker::start("test background").unwrap());
        let state = Arc::new(MemoryState::new());
        let (shared, mut machine) = open(state.clone(), &background);
        let mut fleet = TestFleet::default();
        let mut entry = |index| normal(1, index, fleet.report("lamp", vec![index as u8]));
        apply(&mut machine, vec![entry(1)]).await;
        shared.write_back().unwrap();
        apply(&mut machine, vec![entry(2)]).await;
        state.fail_next_write();
        assert!(shared.write_back().is_err());
        apply(&mut machine, vec![entry(3)]).await;
        assert!(shared.write_back().is_err());
        assert_eq!(open(state, &background).0.meta().applied_index(), 1);
    });
}
