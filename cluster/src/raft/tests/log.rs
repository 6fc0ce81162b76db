//! Tests of a group's Raft log: the guarantees that openraft relies on, and the state after a crash.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::RaftLogReader;
use proptest::prelude::*;

use crate::raft::log::{truncate_conflicts, GroupLog};
use crate::raft::types::{RaftEntry, RaftVote, TypeConfig};
use crate::storage::memory::MemoryLog;
use crate::storage::LogStore;
use crate::testing::{log_id, normal, run, SHARD};

fn open(store: &Arc<MemoryLog>) -> GroupLog {
    GroupLog::open(SHARD, store.clone()).unwrap()
}

fn entry(term: u64, index: u64, len: usize) -> RaftEntry {
    normal(term, index, Bytes::from(vec![index as u8; len]))
}

async fn append(log: &mut GroupLog, entries: Vec<RaftEntry>) {
    log.append(entries, IOFlushed::<TypeConfig>::noop()).await.unwrap();
}

#[derive(Clone, Debug)]
enum LogTestStep {
    Append {
        count: usize,
        len: usize,
    },
    /// Drops this many entries from the end; a new term follows.
    Truncate(u64),
    /// Drops up to this many entries from the start.
    Purge(u64),
    Vote(u64),
    Committed,
    Reopen,
    Quiesce,
    Read {
        skip: u64,
        count: u64,
    },
}

fn step() -> impl Strategy<Value = LogTestStep> {
    prop_oneof![
        6 => (1..40usize, 0..50usize).prop_map(|(count, len)| LogTestStep::Append { count, len }),
        2 => (0..30u64).prop_map(LogTestStep::Truncate),
        2 => (1..30u64).prop_map(LogTestStep::Purge),
        1 => (1..50u64).prop_map(LogTestStep::Vote),
        1 => Just(LogTestStep::Committed),
        1 => Just(LogTestStep::Reopen),
        3 => Just(LogTestStep::Quiesce),
        4 => (0..60u64, 0..60u64).prop_map(|(skip, count)| LogTestStep::Read { skip, count }),
    ]
}

/// The expected contents of the log.
#[derive(Default)]
struct Model {
    entries: BTreeMap<u64, RaftEntry>,
    purged: Option<u64>,
    term: u64,
    vote: Option<RaftVote>,
}

impl Model {
    fn next(&self) -> u64 {
        let last = self.entries.keys().next_back().copied().or(self.purged);
        last.map_or(0, |last| last + 1)
    }
}

async fn check(log: &mut GroupLog, model: &Model) -> Result<(), TestCaseError> {
    let state = log.get_log_state().await.unwrap();
    prop_assert_eq!(state.last_purged_log_id.map(|id| id.index), model.purged);
    prop_assert_eq!(state.last_log_id.map_or(0, |id| id.index + 1), model.next());
    prop_assert_eq!(log.read_vote().await.unwrap(), model.vote);
    let all = log.try_get_log_entries(..).await.unwrap();
    prop_assert_eq!(all, model.entries.values().cloned().collect::<Vec<_>>());
    Ok(())
}

async fn run_steps(steps: Vec<LogTestStep>) -> Result<(), TestCaseError> {
    let store = Arc::new(MemoryLog::new());
    let mut log = open(&store);
    let mut model = Model {
        term: 1,
        ..Model::default()
    };
    for step in steps {
        match step {
            LogTestStep::Append { count, len } => {
                let first = model.next();
                let new: Vec<_> = (first..first + count as u64)
                    .map(|i| entry(model.term, i, len))
                    .collect();
                model.entries.extend(new.iter().map(|e| (e.log_id.index, e.clone())));
                append(&mut log, new).await;
            }
            LogTestStep::Truncate(count) => {
                let keep = model
                    .next()
                    .saturating_sub(count)
                    .max(model.purged.map_or(0, |p| p + 1));
                model.entries.split_off(&keep);
                model.term += 1;
                let last = keep.checked_sub(1).map(|index| log_id(1, index));
                log.truncate_after(last).await.unwrap();
            }
            LogTestStep::Purge(count) => {
                let Some(up_to) = model.entries.keys().copied().take(count as usize).last() else {
                    continue;
                };
                let id = model.entries[&up_to].log_id;
                model.entries = model.entries.split_off(&(up_to + 1));
                model.purged = Some(up_to);
                log.purge(id).await.unwrap();
            }
            LogTestStep::Vote(term) => {
                let vote = RaftVote::new(term, 1);
                log.save_vote(&vote).await.unwrap();
                model.vote = Some(vote);
            }
            LogTestStep::Committed => {
                let committed = model.entries.values().next_back().map(|e| e.log_id);
                log.save_committed(committed).await.unwrap();
                prop_assert_eq!(log.read_committed().await.unwrap(), committed);
            }
            LogTestStep::Reopen => {
                store.crash();
                log = open(&store);
            }
            LogTestStep::Quiesce => log.evict_unused(),
            LogTestStep::Read { skip, count } => {
                let from = model.purged.map_or(0, |p| p + 1) + skip;
                let expected: Vec<_> = model
                    .entries
                    .range(from..from + count)
                    .map(|(_, e)| e.clone())
                    .collect();
                let cached = log.try_get_log_entries(from..from + count).await.unwrap();
                let disk = open(&store).try_get_log_entries(from..from + count).await.unwrap();
                prop_assert_eq!(&cached, &expected, "read from memory");
                prop_assert_eq!(&disk, &expected, "read from disk");
            }
        }
    }
    check(&mut log, &model).await?;
    store.crash();
    check(&mut open(&store), &model).await
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn memory_and_disk_logs_match(steps in proptest::collection::vec(step(), 1..40)) {
        run(run_steps(steps))?;
    }
}

/// Covers more entries than the in-memory tail holds, and entries so large that it holds only a few.
#[test]
fn entries_older_than_the_tail_are_read_from_disk() {
    run(async {
        for (count, len) in [(5_000, 10), (30, 1024 * 1024)] {
            let store = Arc::new(MemoryLog::new());
            let mut log = open(&store);
            for i in 0..count {
                append(&mut log, vec![entry(1, i, len)]).await;
            }
            for from in [0, count / 2, count - 1] {
                let found = log.try_get_log_entries(from..count).await.unwrap();
                let indexes: Vec<_> = found.iter().map(|e| e.log_id.index).collect();
                assert_eq!(indexes, (from..count).collect::<Vec<_>>());
                let some = log.limited_get_log_entries(from, count).await.unwrap();
                assert_eq!(
                    some.first().map(|e| e.log_id.index),
                    Some(from),
                    "returns at least the first entry"
                );
            }
        }
    });
}

#[test]
fn newest_entries_are_selected_by_size() {
    run(async {
        let mut log = open(&Arc::new(MemoryLog::new()));
        assert_eq!(log.newest_within(0), None);
        for i in 0..10 {
            append(&mut log, vec![entry(1, i, 1_000)]).await;
        }
        assert_eq!(log.newest_within(20_000), None, "all entries fit");
        assert_eq!(log.newest_within(3_500), Some(7));
        assert_eq!(log.newest_within(10), Some(10), "not even the last entry fits");
    });
}

/// An interrupted rebuild leaves an applied state that is ahead of uncommitted log entries.
#[test]
fn only_entries_conflicting_with_applied_state_are_truncated() {
    run(async {
        let store = Arc::new(MemoryLog::new());
        append(&mut open(&store), (0..10).map(|i| entry(1, i, 5)).collect()).await;
        let steps = [
            (log_id(1, 6), 9),
            (log_id(2, 12), 9),
            (log_id(2, 6), 5),
            (log_id(2, 6), 5),
        ];
        for (applied, last) in steps {
            truncate_conflicts(&*store, SHARD, applied).await.unwrap();
            assert_eq!(
                store.last_index(SHARD).unwrap(),
                Some(last),
                "applied up to {applied:?}"
            );
        }
    });
}

#[test]
fn vote_is_granted_only_when_durable() {
    run(async {
        let store = Arc::new(MemoryLog::with_manual_sync());
        let mut log = open(&store);
        let granted = Arc::new(AtomicBool::new(false));
        let (mut voting, flag) = (log.clone(), granted.clone());
        let task = tokio::task::spawn_local(async move {
            voting.save_vote(&RaftVote::new(3, 1)).await.unwrap();
            flag.store(true, Ordering::Relaxed);
        });
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
        assert!(!granted.load(Ordering::Relaxed));
        assert_eq!(
            log.read_vote().await.unwrap(),
            None,
            "a vote must not be visible before it is durable"
        );
        store.sync();
        task.await.unwrap();
        store.crash();
        assert_eq!(open(&store).read_vote().await.unwrap(), Some(RaftVote::new(3, 1)));
    });
}

/// For any prefix of the writes that survives a crash, no entry is stored without the vote that preceded it.
#[test]
fn the_order_of_votes_and_entries_survives_a_crash() {
    run(async {
        for surviving in 0..=4 {
            let store = Arc::new(MemoryLog::with_manual_sync());
            let mut log = open(&store);
            let mut tasks = Vec::new();
            for term in 1..=2u64 {
                let mut voting = log.clone();
                tasks.push(tokio::task::spawn_local(async move {
                    let _ = voting.save_vote(&RaftVote::new(term, 1)).await;
                }));
                tokio::task::yield_now().await;
                append(&mut log, vec![entry(term, term - 1, 5)]).await;
            }
            store.crash_keeping(surviving);
            let mut log = open(&store);
            let vote = log.read_vote().await.unwrap().map_or(0, |v| v.leader_id.term);
            let last = log.get_log_state().await.unwrap().last_log_id;
            let term = last.map_or(0, |id| crate::raft::types::term_of(&id));
            assert!(term <= vote, "an entry of term {term} with a vote of term {vote}");
            assert_eq!(
                (vote, last.map_or(0, |id| id.index + 1)),
                ((surviving as u64).div_ceil(2), surviving as u64 / 2)
            );
        }
    });
}

/// A failed write is reported to openraft.
#[test]
fn a_failed_append_is_reported() {
    run(async {
        let store = Arc::new(MemoryLog::new());
        let mut log = open(&store);
        store.fail_next_sync();
        let (tx, rx) = TypeConfig::oneshot();
        let callback = IOFlushed::<TypeConfig>::signal(tx);
        log.append([entry(1, 0, 1)], callback).await.unwrap();
        assert!(rx.await.unwrap().is_err());
        assert!(log.save_vote(&RaftVote::new(1, 1)).await.is_err());
    });
}
