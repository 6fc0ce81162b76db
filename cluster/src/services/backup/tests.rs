//! Tests of what a restored Raft group keeps from the original one, and what changes.

use std::sync::Arc;

use actors::device::{
    after_restore, twin_version_after_restore, Command, SectionWrite, TwinSection, WriteMode, WriteOrigin,
};
use actors::feed::{DecodedFeedRecord, FeedId, FeedTopic};
use actors::id::{DeviceKey, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use actors::wire::codec;
use bytes::Bytes;

use super::{FullBackup, GroupReplay, PlainLogEntry, ReplayOutcome, StateRestore};
use crate::background::BackgroundWorker;
use crate::feed::{FeedWriter, ShardCommand};
use crate::keys::KeyRange;
use crate::payload::{PAYLOAD_FEED, PAYLOAD_RENUMBER};
use crate::raft::machine::{GroupMachine, GroupShared, RaftPosition};
use crate::shard::apply::ShardApply;
use crate::shard::renumbering;
use crate::storage::memory::MemoryState;
use crate::testing::fleet::{device, payload, TestFleet};
use crate::testing::{stored, SHARD};

/// A running Raft group and its log.
struct LiveGroup {
    shared: Arc<GroupShared>,
    machine: GroupMachine,
    fleet: TestFleet,
    log: Vec<PlainLogEntry>,
}

impl LiveGroup {
    fn new() -> Self {
        let background = Arc::new(BackgroundWorker::start("test background").unwrap());
        let state = Arc::new(MemoryState::new());
        let shared = Arc::new(GroupShared::open(SHARD, state, background.clone(), background).unwrap());
        let machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared).unwrap()));
        Self {
            shared,
            machine,
            fleet: TestFleet::default(),
            log: Vec::new(),
        }
    }

    fn commit(&mut self, payload: Bytes) {
        let index = self.log.len() as u64 + 1;
        let at = RaftPosition { term: 3, index };
        self.machine.replay(at, Some(payload.clone())).unwrap();
        self.log.push(PlainLogEntry {
            index,
            term: 3,
            payload: Some(payload),
        });
    }

    fn report(&mut self, name: &str, body: u8) {
        let report = self.fleet.report(name, vec![body]);
        self.commit(report);
    }

    fn desire(&mut self, name: &str, json: &str) {
        self.fleet.now = self.fleet.now.plus_millis(1);
        let write = Command::UpdateTwin {
            origin: WriteOrigin::Operator,
            writes: vec![SectionWrite {
                section: TwinSection::Desired,
                mode: WriteMode::Replace,
                json: json.into(),
            }],
            condition: None,
        };
        let item = self.fleet.decide(&device(name), &write).unwrap();
        self.commit(payload(&[item]));
    }

    fn full_backup(&self) -> FullBackup {
        FullBackup::of(&self.shared, Level::MAX_SUPPORTED).unwrap()
    }
}

fn restore(full_backup: &mut FullBackup) -> (tempfile::TempDir, StateRestore, GroupReplay) {
    let dir = tempfile::tempdir().unwrap();
    let restoration = StateRestore::create(&dir.path().join("state"), Default::default()).unwrap();
    let group = restoration.group(full_backup.head.clone()).unwrap();
    loop {
        let rows = full_backup.rows(100).unwrap();
        if rows.is_empty() {
            break;
        }
        group.write(rows).unwrap();
    }
    let group = group.complete().unwrap();
    (dir, restoration, group)
}

const FIRST_START: Timestamp = Timestamp(1_800_000_000_000);

/// Opens a restored shard and applies the proposals of its first leader. With `flushes`, the replica flushes after each
/// entry.
fn start(shared: &Arc<GroupShared>, now: Timestamp, flushes: bool) -> GroupMachine {
    let mut machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(shared).unwrap()));
    let mut renumber = vec![PAYLOAD_RENUMBER];
    codec::encode_into(&mut renumber, &now);
    assert!(renumbering::is_pending(shared));
    // More entries than needed, because a new leader repeats them.
    for _ in 0..4 {
        let index = shared.meta().applied_index() + 1;
        let at = RaftPosition { term: 1 << 21, index };
        machine.replay(at, Some(renumber.clone().into())).unwrap();
        if flushes {
            shared.write_back().unwrap();
        }
    }
    assert!(!renumbering::is_pending(shared));
    shared.write_back().unwrap();
    machine
}

fn last_seq(shared: &GroupShared, key: &DeviceKey) -> u64 {
    stored(shared, key).telemetry.last_seq
}

#[test]
fn full_backup_plus_log_reproduces_the_digest() {
    let mut live = LiveGroup::new();
    (0..50).for_each(|n| live.report(["lamp", "pump"][n as usize % 2], n));
    let mut full_backup = live.full_backup();
    let backup_digest = full_backup.digest().unwrap();
    (50..90).for_each(|n| live.report("lamp", n));
    live.desire("pump", r#"{"on":true}"#);

    let (_dir, _restoration, mut group) = restore(&mut full_backup);
    assert_eq!(group.digest().unwrap(), backup_digest);
    let ahead = &live.log[60];
    assert_eq!(group.apply(ahead, None).unwrap(), ReplayOutcome::Gap);
    for (index, entry) in live.log.iter().enumerate() {
        let expected = if index < 50 {
            ReplayOutcome::AlreadyApplied
        } else {
            ReplayOutcome::Applied
        };
        assert_eq!(group.apply(entry, None).unwrap(), expected);
    }
    assert_eq!(group.digest().unwrap(), live.full_backup().digest().unwrap());
    assert_eq!(
        stored(&group.shared, &device("pump")),
        stored(&live.shared, &device("pump"))
    );
}

#[test]
fn entry_of_an_unknown_kind_is_not_skipped() {
    let mut live = LiveGroup::new();
    live.report("lamp", 1);
    let (_dir, _restoration, mut group) = restore(&mut live.full_backup());
    let entry = PlainLogEntry {
        index: 2,
        term: 3,
        payload: Some(Bytes::from_static(&[200, 1, 2])),
    };
    let error = group.apply(&entry, None).unwrap_err().to_string();
    assert!(
        error.contains("log entry 2") && error.contains("unknown kind 200"),
        "{error}"
    );
}

#[test]
fn restore_can_stop_within_an_entry() {
    let mut live = LiveGroup::new();
    live.report("lamp", 1);
    let mut full_backup = live.full_backup();
    let until = live.fleet.now.plus_millis(1);
    let both: Vec<_> = (2..4)
        .map(|body| {
            live.fleet.now = live.fleet.now.plus_millis(1);
            let telemetry = crate::testing::fleet::telemetry(vec![body]);
            live.fleet.decide(&device("lamp"), &telemetry).unwrap()
        })
        .collect();
    live.commit(payload(&both));

    let (_dir, _restoration, mut group) = restore(&mut full_backup);
    assert_eq!(
        group.apply(&live.log[1], Some(until)).unwrap(),
        ReplayOutcome::PastRestorePoint
    );
    assert_eq!(last_seq(&group.shared, &device("lamp")), 2);
    let (_dir, _restoration, mut group) = restore(&mut live.full_backup());
    live.report("lamp", 4);
    assert_eq!(
        group.apply(&live.log[2], Some(until)).unwrap(),
        ReplayOutcome::PastRestorePoint
    );
    assert_eq!(group.position().index, 2, "no part of the entry is applied");
}

#[test]
fn restored_device_reuses_no_sequence_numbers() {
    let mut live = LiveGroup::new();
    live.report("lamp", 1);
    live.desire("lamp", r#"{"on":true}"#);
    let before = stored(&live.shared, &device("lamp"));
    let (_dir, _restoration, group) = restore(&mut live.full_backup());
    let shared = group.shared.clone();
    let finished = group.finish(&[], Timestamp(0)).unwrap();
    assert_eq!((finished.devices, finished.erased), (1, 0));
    assert!(finished.position.term > 1 << 20);

    let _machine = start(&shared, FIRST_START, true);
    let after = stored(&shared, &device("lamp"));
    assert_eq!(
        after.telemetry.last_seq,
        after_restore(before.telemetry.last_seq, FIRST_START)
    );
    assert_eq!(after.telemetry.first_seq, 1, "existing telemetry is retained");
    assert_eq!(after.version, after_restore(before.version, FIRST_START));
    let desired = |state: &actors::device::DeviceState| state.twin.section(TwinSection::Desired).clone();
    assert_eq!(
        desired(&after).version,
        twin_version_after_restore(desired(&before).version, FIRST_START, 1)
    );
    assert_eq!(desired(&after).json, desired(&before).json);
}

/// A consumer can continue in a restored feed, the feed contains no erased device, and no offset is reused.
#[test]
fn restored_feed_continues_without_erased_devices() {
    let mut live = LiveGroup::new();
    let mut begin = vec![PAYLOAD_FEED];
    codec::encode_into(&mut begin, &ShardCommand::EnableFeeds);
    live.commit(begin.into());
    (0..6).for_each(|n| live.report(["lamp", "pump"][n as usize % 2], n));
    let erased = [(device("lamp"), live.fleet.now)];
    let (_dir, _restoration, group) = restore(&mut live.full_backup());
    let shared = group.shared.clone();
    let now = Timestamp(1_000_000);
    group.finish(&erased, now).unwrap();
    let _machine = start(&shared, now, true);

    let feed = FeedId {
        tenant: TenantId::DEFAULT,
        topic: FeedTopic::Telemetry,
    };
    let feeds = FeedWriter::read(&*shared.store, shared.space()).unwrap();
    let end = feeds.end(feed, 0, 0);
    assert_eq!((end.end, end.next), (6, 1_000_000 << 10));
    let tenant = TenantId(7);
    let new_feed = feeds.end(FeedId { tenant, ..feed }, 0, 0);
    assert_eq!(new_feed.next, end.next, "the original cluster may have had this feed");
    assert_eq!(crate::feed::backlog::count(&shared, feed, 2..end.next).unwrap(), 4);
    let KeyRange { from, to } = shared.space().feed_records_from(feed, 0);
    let mut remaining = Vec::new();
    let mut collect = |_: &[u8], value: &[u8]| {
        remaining.extend(actors::feed::split(value).map(|record| DecodedFeedRecord::decode(feed.topic, record).ok()));
        true
    };
    shared.store.view().scan(&from, &to, &mut collect).unwrap();
    let remaining: Vec<Option<String>> = remaining
        .iter()
        .map(|record| record.as_ref().map(|record| record.device().to_string()))
        .collect();
    let pump = Some("pump".to_owned());
    assert_eq!(remaining, [None, pump.clone(), None, pump.clone(), None, pump]);
}

#[test]
fn dead_letters_are_restored_except_those_of_erased_devices() {
    use crate::api::{DeadLetterChange, DeadLetterHeader, DeadLetterRecord};
    let mut live = LiveGroup::new();
    for (number, name) in [(0, "lamp"), (1, "pump"), (2, "pump")] {
        live.report(name, 1);
        let header = DeadLetterHeader {
            device: device(name).device,
            stored_at: live.fleet.now,
            rejected_at: live.fleet.now,
            reason: "422".into(),
            bytes: 1,
            is_replaying: false,
        };
        let (id, record) = ((FeedTopic::Telemetry, number), vec![1]);
        let letter = DeadLetterRecord { id, header, record };
        let route = (TenantId::DEFAULT, "all".to_owned());
        let change = DeadLetterChange::Add { revision: 1, letter };
        let mut entry = vec![PAYLOAD_FEED];
        codec::encode_into(&mut entry, &ShardCommand::DeadLetters { route, change });
        live.commit(entry.into());
    }
    let (_dir, _restoration, group) = restore(&mut live.full_backup());
    let shared = group.shared.clone();
    group.finish(&[(device("lamp"), live.fleet.now)], FIRST_START).unwrap();
    let _machine = start(&shared, FIRST_START, true);
    assert_eq!(shared.dead_letter_counts()[0].records, 2);
}

#[test]
fn an_erased_device_is_gone_unless_it_was_registered_again() {
    let mut live = LiveGroup::new();
    live.report("lamp", 1);
    live.report("pump", 1);
    let erased = [
        (device("lamp"), live.fleet.now),
        (device("pump"), Timestamp(0)),
        (device("nobody"), live.fleet.now),
    ];
    let (_dir, _restoration, group) = restore(&mut live.full_backup());
    let shared = group.shared.clone();
    assert_eq!(group.finish(&erased, Timestamp(0)).unwrap().erased, 1);
    assert!(stored(&shared, &device("lamp")).registration.is_none());
    assert!(stored(&shared, &device("pump")).registration.is_some());
}

/// Enough devices for two log entries.
#[test]
fn renumbering_is_equal_across_replicas_and_differs_between_restores() {
    let mut live = LiveGroup::new();
    (0..2_100).for_each(|n| live.report(&format!("lamp-{n}"), 1));
    let restored = |now, flushes| {
        let (_dir, _restoration, group) = restore(&mut live.full_backup());
        let shared = group.shared.clone();
        group.finish(&[], Timestamp(0)).unwrap();
        let _machine = start(&shared, now, flushes);
        let seqs: Vec<u64> = (0..2_100)
            .map(|n| last_seq(&shared, &device(&format!("lamp-{n}"))))
            .collect();
        assert!(seqs.iter().all(|seq| *seq == after_restore(1, now)));
        (
            seqs[0],
            FullBackup::of(&shared, Level::MAX_SUPPORTED).unwrap().digest().unwrap(),
        )
    };
    let first = restored(FIRST_START, true);
    assert_eq!(restored(FIRST_START, false), first);
    assert!(restored(FIRST_START.plus_millis(1_000), true).0 > first.0);
}
