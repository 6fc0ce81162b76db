//! Tests that the same log produces the same rows on every replica, however it is split into writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::device::jobs::ExecutionCounts;
use actors::device::{Command, Event, ExecutionReason, JobId, TelemetryRecorded};
use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;
use openraft::storage::RaftStateMachine;
use proptest::prelude::*;

use super::generators;
use crate::background::BackgroundWorker;
use crate::keys::{DueKind, DueRow};
use crate::payload::PAYLOAD_APP;
use crate::raft::machine::{GroupMachine, GroupShared};
use crate::raft::types::RaftEntry;
use crate::shard::apply::ShardApply;
use crate::shard::batch::ShardBatchItem;
use crate::shard::{job_executions, packs, quarantine};
use crate::storage::memory::MemoryState;
use crate::testing::fleet::{device, payload, telemetry, TestFleet};
use crate::testing::replicas::{propose, TestReplica, TestReplicaSet};
use crate::testing::{normal, omitted_from_copy, rows_of, run, stored, SHARD};

const DEVICES: [&str; 3] = ["a", "ab", "b"];

async fn replica(entries: &[RaftEntry], chunk_sizes: &[usize]) -> (Arc<GroupShared>, Arc<MemoryState>) {
    let state = Arc::new(MemoryState::new());
    let background = Arc::new(BackgroundWorker::start("test background").unwrap());
    let shared = Arc::new(GroupShared::open(SHARD, state.clone(), background.clone(), background).unwrap());
    let new = || GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared).unwrap()));
    let mut machine = new();
    let (mut rest, mut chunk_sizes) = (entries, chunk_sizes.iter().cycle());
    while !rest.is_empty() {
        let cut = (*chunk_sizes.next().unwrap()).clamp(1, rest.len());
        let (chunk, after) = rest.split_at(cut);
        let chunk: Vec<_> = chunk.iter().cloned().map(|entry| Ok((entry, None))).collect();
        let applied = machine.apply(futures::stream::iter(chunk)).await;
        assert_eq!(applied.is_err(), shared.halt.reason().is_some(), "{applied:?}");
        rest = after;
        if cut % 5 == 0 {
            // A restarted replica has nothing cached.
            shared.write_back().unwrap();
            machine = new();
        }
    }
    shared.write_back().unwrap();
    (shared, state)
}

/// Returns the index rows expected for the devices' states.
fn expected_index(fleet: &TestFleet, shared: &GroupShared) -> Vec<(Vec<u8>, Vec<u8>)> {
    let space = shared.space();
    let mut expected = BTreeMap::new();
    for (key, state) in &fleet.states {
        let due = state.due();
        let dues = [
            (DueKind::SessionExpiry, due.session_expiry),
            (DueKind::Will, due.will),
            (DueKind::Telemetry, due.telemetry_oldest),
            (DueKind::Messages, due.messages),
            (DueKind::JobExecutions, due.executions),
            (DueKind::Rules, due.rules),
            (DueKind::Notifications, due.notifications),
        ];
        for (kind, at) in dues {
            if let Some(at) = at {
                let row = DueRow {
                    at,
                    kind,
                    device: key.clone(),
                };
                expected.insert(space.due(&row), Vec::new());
            }
        }
        if let Some(gateway) = state.connected_via() {
            let generation = state.session.as_deref().unwrap().generation;
            expected.insert(space.gateway(gateway, key), generation.to_be_bytes().to_vec());
        }
    }
    expected.into_iter().collect()
}

fn index(shared: &GroupShared) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let space = shared.space();
    for range in space.indexes() {
        shared
            .store
            .view()
            .scan(&range.from, &range.to, &mut |key, value| {
                rows.push((key.to_vec(), value.to_vec()));
                true
            })
            .unwrap();
    }
    rows.sort();
    rows
}

/// Counts a job's execution rows by state.
fn counted(shared: &GroupShared, job: JobId) -> ExecutionCounts {
    let mut counts = ExecutionCounts::default();
    let all = (TenantId::DEFAULT, job, None);
    job_executions::scan(&*shared.store.view(), shared.space(), all, &mut |_, row| {
        counts.count(None, Some(row.share.reason));
        true
    })
    .unwrap();
    counts
}

fn seqs(shared: &GroupShared, key: &DeviceKey) -> Vec<u64> {
    let mut seqs = Vec::new();
    let first = stored(shared, key).telemetry.first_seq;
    packs::messages(&*shared.store.view(), shared.space(), key, first, &mut |row| {
        seqs.push(row.seq);
        true
    })
    .unwrap();
    seqs
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn any_history_yields_identical_rows_and_indexes(
        history in proptest::collection::vec((0..3usize, generators::command(), 0..5_000u64), 1..60),
        per_entry in 1..5usize,
        chunk_sizes in proptest::collection::vec(1..20usize, 1..4),
    ) {
        let mut fleet = TestFleet { policy: generators::tight_policy(), ..TestFleet::default() };
        let mut items = Vec::new();
        for (device_index, mut command, pause) in history {
            fleet.now = fleet.now.plus_millis(pause);
            let key = device(DEVICES[device_index]);
            generators::target_live_session(&mut command, fleet.states.entry(key.clone()).or_default());
            items.extend(fleet.decide(&key, &command));
        }
        let entries: Vec<RaftEntry> = (1..).zip(items.chunks(per_entry)).map(|(i, items)| normal(1, i, payload(items))).collect();
        run(async {
            let (one, first) = replica(&entries, &[1]).await;
            let (_, second) = replica(&entries, &chunk_sizes).await;
            prop_assert_eq!(rows_of(&*first, 0), rows_of(&*second, 0));
            prop_assert_eq!(one.meta().applied_index(), entries.len() as u64);
            for (key, state) in &fleet.states {
                prop_assert_eq!(&stored(&one, key), state);
                let retained: Vec<u64> = (state.telemetry.first_seq..=state.telemetry.last_seq).collect();
                prop_assert_eq!(seqs(&one, key), retained);
            }
            prop_assert_eq!(index(&one), expected_index(&fleet, &one));
            let registered = fleet.states.values().filter(|state| state.registration.is_some()).count();
            let counted: u64 = ShardApply::new(&one).unwrap().device_counts().values().sum();
            prop_assert_eq!(counted, registered as u64);
            for job in (1..6).map(JobId) {
                let tally = ShardApply::new(&one).unwrap().job_counts(TenantId::DEFAULT, job);
                let turns = job_executions::startable_devices(&*one.store.view(), one.space(), (TenantId::DEFAULT, job, u64::MAX), 99).unwrap();
                prop_assert_eq!(turns.len() as u64, tally.0.get(&ExecutionReason::Queued).copied().unwrap_or_default());
                prop_assert_eq!(tally, self::counted(&one, job));
            }
            // Only a running replica can be copied.
            let _running = GroupMachine::new(one.clone(), Box::new(ShardApply::new(&one).unwrap()));
            prop_assert_eq!(omitted_from_copy(&one).pop_first(), None);
            Ok(())
        })?;
    }

    /// Every replica handles arbitrary log bytes identically.
    #[test]
    fn invalid_batches_halt_all_replicas_alike(bytes in proptest::collection::vec(any::<u8>(), 0..60), good in any::<bool>()) {
        run(async {
            let mut fleet = TestFleet::default();
            let mut payload = if good { fleet.report("a", vec![1]).to_vec() } else { vec![PAYLOAD_APP] };
            payload.extend(bytes);
            let entries = vec![normal(1, 1, payload.into()), normal(1, 2, fleet.report("b", vec![2]))];
            let (one, first) = replica(&entries, &[1]).await;
            let (other, second) = replica(&entries, &[2]).await;
            prop_assert_eq!(one.halt.reason(), other.halt.reason());
            prop_assert_eq!(rows_of(&*first, 0), rows_of(&*second, 0));
            Ok(())
        })?;
    }
}

async fn committed(replica: &TestReplica, items: &[ShardBatchItem]) -> Vec<u32> {
    propose(&replica.group, payload(items))
        .await
        .await
        .unwrap()
        .unwrap()
        .mismatched
}

#[test]
fn mismatched_item_is_reported_and_has_no_effect() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let one = &replicas.all[0];
        let mut fleet = TestFleet::default();
        let (a, b) = (device("a"), device("b"));
        let first = [
            fleet.decide(&a, &Command::register()).unwrap(),
            fleet.decide(&b, &Command::register()).unwrap(),
        ];
        assert!(committed(one, &first).await.is_empty());
        let before = one.rows();
        assert_eq!(committed(one, &first).await, vec![0, 1], "committed twice");
        assert_eq!(one.rows(), before);

        let good = fleet.decide(&a, &telemetry(vec![1])).unwrap();
        let mut early = fleet.decide(&b, &telemetry(vec![1])).unwrap();
        early.prev_version += 1;
        assert_eq!(
            committed(one, &[early, good]).await,
            vec![0],
            "the other items of the batch apply"
        );
        let version = |key| stored(&one.group.shared, key).version;
        assert_eq!((version(&a), version(&b)), (2, 1));
    });
}

#[test]
fn invalid_event_quarantines_device_on_every_replica() {
    let mut fleet = TestFleet::default();
    let (bad, good) = (device("bad"), device("good"));
    let start = [
        fleet.decide(&bad, &Command::register()).unwrap(),
        fleet.decide(&good, &Command::register()).unwrap(),
    ];
    let wrong = ShardBatchItem {
        key: bad.clone(),
        prev_version: 1,
        at: Timestamp(5),
        events: vec![Event::TelemetryRecorded(Box::new(TelemetryRecorded {
            seq: 77,
            ordinal: 0,
            will: false,
            packet: None,
            message_ids_max: 1,
            packet_ids_max: 1,
            telemetry: Default::default(),
        }))],
    };
    let after = fleet.decide(&good, &telemetry(vec![1])).unwrap();
    let late = ShardBatchItem {
        prev_version: 1,
        ..fleet.decide(&bad, &telemetry(vec![2])).unwrap()
    };
    let batches = [payload(&start), payload(&[wrong, after]), payload(&[late])];
    let entries: Vec<RaftEntry> = (1..).zip(batches).map(|(i, payload)| normal(1, i, payload)).collect();
    run(async {
        let (shared, first) = replica(&entries, &[1]).await;
        // Split after the quarantine with an empty cache, as after a restart.
        let (_, second) = replica(&entries, &[2, 5]).await;
        assert_eq!(rows_of(&*first, 0), rows_of(&*second, 0));
        let load = |key| stored(&shared, key);
        assert!(load(&bad).quarantined);
        assert_eq!(load(&bad).telemetry.last_seq, 0);
        assert!(!load(&good).quarantined);
        assert_eq!(load(&good).telemetry.last_seq, 1, "the shard keeps applying");
        let page = quarantine::page(&*shared.store.view(), shared.space(), None).unwrap();
        assert_eq!(
            page.devices,
            std::slice::from_ref(&bad),
            "a restarted node finds the device"
        );
    });
}
