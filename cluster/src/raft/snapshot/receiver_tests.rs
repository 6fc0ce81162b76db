//! Tests snapshot installation with a crash at every stage: between chunks, and before and after the generation switch,
//! the flush and the deletion of old rows.

use std::collections::BTreeSet;

use openraft::storage::RaftStateMachine;

use super::*;
use crate::background::BackgroundWorker;
use crate::keys;
use crate::raft::machine::GroupMachine;
use crate::raft::snapshot::sender::read_chunk;
use crate::shard::apply::ShardApply;
use crate::storage::disk_space::unmonitored;
use crate::storage::memory::MemoryState;
use crate::storage::StateStore;
use crate::testing::fleet::TestFleet;
use crate::testing::tape::{crash_images, RecordingState, StoreEvent};
use crate::testing::{fingerprint, normal, rows_of, run, SHARD};

fn background() -> Arc<BackgroundWorker> {
    Arc::new(BackgroundWorker::start("test background").unwrap())
}

fn open(state: Arc<dyn StateStore>) -> (Arc<GroupShared>, GroupMachine) {
    let shared = Arc::new(GroupShared::open(SHARD, state, background(), background()).unwrap());
    let machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared).unwrap()));
    (shared, machine)
}

/// Applies `entries` rows of telemetry from index 1 on.
async fn fill(machine: &mut GroupMachine, entries: u64) {
    let mut fleet = TestFleet::default();
    let all = (1..=entries).map(|index| {
        let body = vec![index as u8; 8_000];
        Ok((normal(1, index, fleet.report(&format!("d{}", index % 7), body)), None))
    });
    machine.apply(futures::stream::iter(all)).await.unwrap();
}

/// The messages that a leader would send for its current snapshot.
async fn sent(from: &mut GroupMachine) -> (SnapshotHeader, Vec<Vec<u8>>) {
    let snapshot = from.get_current_snapshot().await.unwrap().unwrap();
    let RaftSnapshotPayload::View {
        view,
        generation,
        terms,
    } = snapshot.snapshot
    else {
        panic!("a leader sends a view");
    };
    let begin = SnapshotHeader {
        session: 100,
        vote: RaftVote::new(1, 1),
        meta: snapshot.meta,
        terms,
    };
    let range = KeySpace {
        shard: SHARD,
        generation,
    }
    .all();
    let (mut chunks, mut from) = (Vec::new(), range.from);
    loop {
        let (rows, next) = read_chunk(&*view, &from, &range.to, false).unwrap();
        let number = chunks.len() as u64;
        chunks.push(codec::encode(&SnapshotChunk {
            session: 100,
            number,
            rows,
        }));
        match next {
            Some(key) => from = key,
            None => return (begin, chunks),
        }
    }
}

fn generations(state: &dyn StateStore) -> BTreeSet<u32> {
    let all = keys::all_generations(SHARD);
    let mut found = BTreeSet::new();
    state
        .view()
        .scan(&all.from, &all.to, &mut |key, _| {
            found.insert(u32::from_be_bytes(key[3..7].try_into().unwrap()));
            true
        })
        .unwrap();
    found
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum InstallStage {
    Ingesting,
    IngestedNotFlipped,
    FlippedNotFlushed,
    FlushedNotDeleted,
    Deleted,
}

/// Derives a crashed follower's stage from the marks before the crash and the number of surviving batches.
fn stage(marks: &[StoreEvent], base: usize, batches: usize, chunks: usize) -> Option<InstallStage> {
    let flushed = marks.iter().rposition(|m| matches!(m, StoreEvent::Flushed { .. }));
    let ingested = base + chunks;
    let flip = ingested + 1;
    Some(match batches {
        b if b <= base => return None,
        b if b < ingested => InstallStage::Ingesting,
        b if b == ingested => InstallStage::IngestedNotFlipped,
        b if b == flip && flushed.is_some_and(|at| at > flip) => InstallStage::FlushedNotDeleted,
        b if b == flip => InstallStage::FlippedNotFlushed,
        _ => InstallStage::Deleted,
    })
}

/// After a crash at any point of an install, the replica has either the complete old state or the complete new one,
/// with a matching applied index and no other generations.
#[test]
fn crash_during_install_leaves_old_or_new_state() {
    run(async {
        let (_, mut leader) = open(Arc::new(MemoryState::new()));
        fill(&mut leader, 100).await;
        let (begin, chunks) = sent(&mut leader).await;
        assert!(chunks.len() >= 3, "the test needs several chunks");

        let state = Arc::new(RecordingState::default());
        let tape = state.recorder.clone();
        let (shared, mut follower) = open(state.clone());
        fill(&mut follower, 10).await;
        shared.write_back().unwrap();
        state.flush().unwrap();
        let old = fingerprint(&rows_of(&*state, 0));
        let base = tape
            .events()
            .iter()
            .filter(|m| matches!(m, StoreEvent::State(_)))
            .count();
        let receiver = SnapshotReceiver::new(shared.clone(), unmonitored());
        let (meta, terms) = (begin.meta.clone(), begin.terms.clone());
        receiver.begin(1, &codec::encode(&begin)).unwrap();
        for chunk in &chunks {
            receiver.chunk(1, chunk).unwrap();
        }
        let generation = receiver.lock().take().unwrap().generation;
        follower
            .install_snapshot(&meta, RaftSnapshotPayload::Received { generation, terms })
            .await
            .unwrap();
        let new = fingerprint(&rows_of(&*state, generation));
        assert_ne!(old, new);

        let marks = tape.events();
        let first = marks
            .iter()
            .position(|m| matches!(m, StoreEvent::Flushed { .. }))
            .unwrap();
        let mut seen = BTreeSet::new();
        // Any prefix of the writes since the last flush may have reached the disk.
        for written in crash_images(&marks, |at| at >= first) {
            let stage = stage(&marks[..written.at], base, written.batches, chunks.len());
            seen.extend(stage);
            let (shared, _) = open(written.state.clone());
            let meta = shared.meta();
            let rows = fingerprint(&rows_of(&*written.state, meta.generation));
            let expected = if stage >= Some(InstallStage::FlippedNotFlushed) {
                (100, new)
            } else {
                (10, old)
            };
            assert_eq!((meta.applied_index(), rows), expected, "{stage:?}");
            assert_eq!(
                generations(&*written.state),
                BTreeSet::from([meta.generation]),
                "{stage:?}"
            );
            assert_eq!(
                shared.checkpoint().unwrap().map(|n| n.0.index),
                Some(expected.0),
                "{stage:?}"
            );
        }
        let all = [
            InstallStage::Ingesting,
            InstallStage::IngestedNotFlipped,
            InstallStage::FlippedNotFlushed,
            InstallStage::FlushedNotDeleted,
            InstallStage::Deleted,
        ];
        assert_eq!(seen, BTreeSet::from(all));
    });
}

/// If the flush fails, the switch may or may not be durable, so the group must stop instead of purging.
#[test]
fn install_fails_if_flush_fails() {
    run(async {
        let (_, mut leader) = open(Arc::new(MemoryState::new()));
        fill(&mut leader, 20).await;
        let (begin, chunks) = sent(&mut leader).await;
        let state = Arc::new(MemoryState::new());
        let (shared, mut follower) = open(state.clone());
        let receiver = SnapshotReceiver::new(shared.clone(), unmonitored());
        receiver.begin(1, &codec::encode(&begin)).unwrap();
        for chunk in &chunks {
            receiver.chunk(1, chunk).unwrap();
        }
        state.fail_next_sync();
        let data = RaftSnapshotPayload::Received {
            generation: 1,
            terms: begin.terms.clone(),
        };
        assert!(follower.install_snapshot(&begin.meta, data).await.is_err());
        state.crash();
        assert_eq!(open(state).0.meta().applied_index(), 0);
    });
}

/// Chunks are only accepted in order and from the node that started the snapshot.
#[test]
fn out_of_order_chunks_are_rejected() {
    run(async {
        let (_, mut leader) = open(Arc::new(MemoryState::new()));
        fill(&mut leader, 100).await;
        let (begin, chunks) = sent(&mut leader).await;
        let (shared, _follower) = open(Arc::new(MemoryState::new()));
        let receiver = SnapshotReceiver::new(shared, unmonitored());
        assert!(receiver.chunk(1, &chunks[0]).is_err(), "no snapshot was started");
        receiver.begin(1, &codec::encode(&begin)).unwrap();
        assert!(receiver.chunk(1, &chunks[1]).is_err(), "a chunk is missing before it");
        assert!(
            receiver.chunk(2, &chunks[0]).is_err(),
            "another node started the snapshot"
        );
        receiver.chunk(1, &chunks[0]).unwrap();
        assert!(receiver.chunk(1, &chunks[0]).is_err(), "duplicate chunk");
        assert!(receiver.chunk(1, &chunks[1][..9]).is_err(), "truncated chunk");
    });
}

/// A new leader may start a snapshot before the previous one is activated. It must not modify the previous one's rows.
#[test]
fn new_snapshot_does_not_affect_pending_install() {
    run(async {
        let source = Arc::new(MemoryState::new());
        let (_leading, mut leader) = open(source.clone());
        fill(&mut leader, 100).await;
        let (begin, chunks) = sent(&mut leader).await;
        let state = Arc::new(MemoryState::new());
        let (shared, mut follower) = open(state.clone());
        let receiver = SnapshotReceiver::new(shared.clone(), unmonitored());
        receiver.begin(1, &codec::encode(&begin)).unwrap();
        for chunk in &chunks {
            receiver.chunk(1, chunk).unwrap();
        }
        // The end was received; openraft has not called the state machine yet.
        let ended = receiver.lock().take().unwrap();
        receiver.begin(2, &codec::encode(&begin)).unwrap();
        receiver.chunk(2, &chunks[0]).unwrap();
        let data = RaftSnapshotPayload::Received {
            generation: ended.generation,
            terms: ended.begin.terms,
        };
        follower.install_snapshot(&ended.begin.meta, data).await.unwrap();
        let sent = rows_of(&*source, 0);
        let installed = rows_of(&*state, shared.meta().generation);
        assert_eq!(fingerprint(&installed), fingerprint(&sent));
    });
}

/// A snapshot must not fill the disk that this node's existing shards need.
#[test]
fn snapshot_is_rejected_and_deleted_when_disk_is_low() {
    run(async {
        let (_, mut leader) = open(Arc::new(MemoryState::new()));
        fill(&mut leader, 100).await;
        let (begin, chunks) = sent(&mut leader).await;
        let begin = codec::encode(&begin);
        let state = Arc::new(MemoryState::new());
        let (shared, _follower) = open(state.clone());
        let ample = Arc::new(std::sync::atomic::AtomicBool::new(true));
        let has_space = ample.clone();
        let receiver = SnapshotReceiver::new(shared, Arc::new(move || has_space.load(Ordering::Relaxed)));
        receiver.begin(1, &begin).unwrap();
        receiver.chunk(1, &chunks[0]).unwrap();
        assert!(generations(&*state).contains(&1));

        ample.store(false, Ordering::Relaxed);
        assert!(
            receiver.chunk(1, &chunks[1]).is_err(),
            "the disk filled up during the transfer"
        );
        assert!(
            !generations(&*state).contains(&1),
            "the partial snapshot was not deleted"
        );
        assert!(receiver.begin(1, &begin).is_err());

        ample.store(true, Ordering::Relaxed);
        tokio::time::pause();
        for pause_secs in [120, 240, 300] {
            receiver.begin(1, &begin).unwrap();
            receiver.chunk(1, &chunks[0]).unwrap();
            tokio::time::advance(Duration::from_secs(120)).await;
            ample.store(false, Ordering::Relaxed);
            assert!(receiver.chunk(1, &chunks[1]).is_err());
            ample.store(true, Ordering::Relaxed);
            tokio::time::advance(Duration::from_secs(pause_secs - 1)).await;
            assert!(receiver.begin(1, &begin).is_err(), "a pause of {pause_secs} s is due");
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        receiver.begin(1, &begin).unwrap();
    });
}

/// Cached data belongs to the old state and must not be written into the new generation.
#[test]
fn no_writes_after_failed_install() {
    run(async {
        let (_, mut leader) = open(Arc::new(MemoryState::new()));
        fill(&mut leader, 20).await;
        let (begin, chunks) = sent(&mut leader).await;
        let state = Arc::new(MemoryState::new());
        let (shared, mut follower) = open(state.clone());
        fill(&mut follower, 10).await;
        shared.write_back().unwrap();
        let receiver = SnapshotReceiver::new(shared.clone(), unmonitored());
        receiver.begin(1, &codec::encode(&begin)).unwrap();
        for chunk in &chunks {
            receiver.chunk(1, chunk).unwrap();
        }
        state.fail_next_write();
        let data = RaftSnapshotPayload::Received {
            generation: 1,
            terms: begin.terms.clone(),
        };
        assert!(follower.install_snapshot(&begin.meta, data).await.is_err());
        assert!(shared.write_back().is_err());
    });
}
