//! What a group that is restored has in common with the former one, and what it has not.

use std::sync::Arc;

use actors::device::{after_restore, twin_version_after_restore, Command, Origin, Section, SectionWrite, WriteMode};
use actors::feed::{FeedId, Record, Topic};
use actors::id::{DeviceKey, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use actors::wire::codec;
use bytes::Bytes;

use super::{Base, GroupReplay, Logged, Replayed, Restoration};
use crate::background::Background;
use crate::feed::{FeedChange, Feeds};
use crate::raft::machine::{GroupMachine, GroupShared, Position, PAYLOAD_FEED, PAYLOAD_RENUMBER};
use crate::shard::apply::ShardApply;
use crate::storage::keys::KeyRange;
use crate::storage::memory::MemoryState;
use crate::testing::fleet::{device, payload, Fleet};
use crate::testing::{stored, SHARD};

/// A group that lives, and its log.
struct Living {
    shared: Arc<GroupShared>,
    machine: GroupMachine,
    fleet: Fleet,
    log: Vec<Logged>,
}

impl Living {
    fn new() -> Self {
        let background = Arc::new(Background::start("test background").unwrap());
        let state = Arc::new(MemoryState::new());
        let shared = Arc::new(GroupShared::open(SHARD, state, background.clone(), background).unwrap());
        let machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared).unwrap()));
        Self {
            shared,
            machine,
            fleet: Fleet::default(),
            log: Vec::new(),
        }
    }

    fn commit(&mut self, payload: Bytes) {
        let index = self.log.len() as u64 + 1;
        let at = Position { term: 3, index };
        self.machine.replay(at, Some(payload.clone())).unwrap();
        self.log.push(Logged {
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
            origin: Origin::Operator,
            writes: vec![SectionWrite {
                section: Section::Desired,
                mode: WriteMode::Replace,
                json: json.into(),
            }],
            condition: None,
        };
        let item = self.fleet.decide(&device(name), &write).unwrap();
        self.commit(payload(&[item]));
    }

    fn base(&self) -> Base {
        Base::of(&self.shared, Level::SPOKEN).unwrap()
    }
}

fn restore(base: &mut Base) -> (tempfile::TempDir, Restoration, GroupReplay) {
    let dir = tempfile::tempdir().unwrap();
    let restoration = Restoration::begin(&dir.path().join("state")).unwrap();
    let group = restoration.group(base.head.clone()).unwrap();
    loop {
        let rows = base.rows(100).unwrap();
        if rows.is_empty() {
            break;
        }
        group.write(rows).unwrap();
    }
    let group = group.complete().unwrap();
    (dir, restoration, group)
}

const FIRST_START: Timestamp = Timestamp(1_800_000_000_000);

/// Opens a restored shard and applies what its first leader proposes. `settles`: this replica writes after each entry.
fn start(shared: &Arc<GroupShared>, now: Timestamp, settles: bool) -> GroupMachine {
    let mut machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(shared).unwrap()));
    let mut renumber = vec![PAYLOAD_RENUMBER];
    codec::encode_into(&mut renumber, &now);
    // More entries than needed: a new leader repeats them.
    for _ in 0..4 {
        let index = shared.meta().applied_index() + 1;
        let at = Position { term: 1 << 21, index };
        machine.replay(at, Some(renumber.clone().into())).unwrap();
        if settles {
            shared.settle().unwrap();
        }
    }
    shared.settle().unwrap();
    machine
}

fn last_seq(shared: &GroupShared, key: &DeviceKey) -> u64 {
    stored(shared, key).telemetry.last_seq
}

#[test]
fn rows_and_the_log_behind_them_give_the_same_digest() {
    let mut living = Living::new();
    (0..50).for_each(|n| living.report(["lamp", "pump"][n as usize % 2], n));
    let mut base = living.base();
    let base_digest = base.digest().unwrap();
    (50..90).for_each(|n| living.report("lamp", n));
    living.desire("pump", r#"{"on":true}"#);

    let (_dir, _restoration, mut group) = restore(&mut base);
    assert_eq!(group.digest().unwrap(), base_digest);
    let ahead = &living.log[60];
    assert_eq!(group.apply(ahead, None).unwrap(), Replayed::Ahead);
    for (place, entry) in living.log.iter().enumerate() {
        let expected = if place < 50 { Replayed::Known } else { Replayed::Applied };
        assert_eq!(group.apply(entry, None).unwrap(), expected);
    }
    assert_eq!(group.digest().unwrap(), living.base().digest().unwrap());
    assert_eq!(
        stored(&group.shared, &device("pump")),
        stored(&living.shared, &device("pump"))
    );
}

#[test]
fn a_restore_ends_within_an_entry() {
    let mut living = Living::new();
    living.report("lamp", 1);
    let mut base = living.base();
    let until = living.fleet.now.plus_millis(1);
    let both: Vec<_> = (2..4)
        .map(|body| {
            living.fleet.now = living.fleet.now.plus_millis(1);
            let telemetry = crate::testing::fleet::telemetry(vec![body]);
            living.fleet.decide(&device("lamp"), &telemetry).unwrap()
        })
        .collect();
    living.commit(payload(&both));

    let (_dir, _restoration, mut group) = restore(&mut base);
    assert_eq!(group.apply(&living.log[1], Some(until)).unwrap(), Replayed::Later);
    assert_eq!(last_seq(&group.shared, &device("lamp")), 2);
    let (_dir, _restoration, mut group) = restore(&mut living.base());
    living.report("lamp", 4);
    assert_eq!(group.apply(&living.log[2], Some(until)).unwrap(), Replayed::Later);
    assert_eq!(group.position().index, 2, "none of it");
}

#[test]
fn no_number_of_a_restored_device_was_given_out_before() {
    let mut living = Living::new();
    living.report("lamp", 1);
    living.desire("lamp", r#"{"on":true}"#);
    let before = stored(&living.shared, &device("lamp"));
    let (_dir, _restoration, group) = restore(&mut living.base());
    let shared = group.shared.clone();
    let renewed = group.finish(&[], Timestamp(0)).unwrap();
    assert_eq!((renewed.devices, renewed.erased), (1, 0));
    assert!(renewed.position.term > 1 << 20);

    let _machine = start(&shared, FIRST_START, true);
    let after = stored(&shared, &device("lamp"));
    assert_eq!(
        after.telemetry.last_seq,
        after_restore(before.telemetry.last_seq, FIRST_START)
    );
    assert_eq!(after.telemetry.first_seq, 1, "what there was is kept");
    assert_eq!(after.version, after_restore(before.version, FIRST_START));
    let desired = |state: &actors::device::DeviceState| state.twin.section(Section::Desired).clone();
    assert_eq!(
        desired(&after).version,
        twin_version_after_restore(desired(&before).version, FIRST_START, 1)
    );
    assert_eq!(desired(&after).json, desired(&before).json);
}

/// A consumer goes on in a restored feed; nobody finds an erased device there, and no number names two records.
#[test]
fn a_restored_feed_goes_on_without_erased_devices() {
    let mut living = Living::new();
    let mut begin = vec![PAYLOAD_FEED];
    codec::encode_into(&mut begin, &FeedChange::Begin);
    living.commit(begin.into());
    (0..6).for_each(|n| living.report(["lamp", "pump"][n as usize % 2], n));
    let erased = [(device("lamp"), living.fleet.now)];
    let (_dir, _restoration, group) = restore(&mut living.base());
    let shared = group.shared.clone();
    let now = Timestamp(1_000_000);
    group.finish(&erased, now).unwrap();
    let _machine = start(&shared, now, true);

    let feed = FeedId {
        tenant: TenantId::DEFAULT,
        topic: Topic::Telemetry,
    };
    let feeds = Feeds::read(&*shared.store, shared.space()).unwrap();
    let end = feeds.end(feed, 0, 0);
    assert_eq!((end.end, end.next), (6, 1_000_000 << 10));
    let tenant = TenantId(7);
    let new_feed = feeds.end(FeedId { tenant, ..feed }, 0, 0);
    assert_eq!(new_feed.next, end.next, "the former cluster may have had this feed");
    assert_eq!(crate::feed::backlog::count(&shared, feed, 2..end.next).unwrap(), 4);
    let KeyRange { from, to } = shared.space().feed_records_from(feed, 0);
    let mut left = Vec::new();
    let mut take = |_: &[u8], value: &[u8]| {
        left.extend(actors::feed::split(value).map(|record| Record::read(feed.topic, record).ok()));
        true
    };
    shared.store.view().scan(&from, &to, &mut take).unwrap();
    let left: Vec<Option<String>> = left
        .iter()
        .map(|record| record.as_ref().map(|record| record.device().to_string()))
        .collect();
    let pump = Some("pump".to_owned());
    assert_eq!(left, [None, pump.clone(), None, pump.clone(), None, pump]);
}

#[test]
fn dead_letters_are_restored_except_those_of_erased_devices() {
    use crate::api::{DeadLetter, DeadLetterChange, DeadLetterHeader};
    let mut living = Living::new();
    for (number, name) in [(0, "lamp"), (1, "pump"), (2, "pump")] {
        living.report(name, 1);
        let header = DeadLetterHeader {
            device: device(name).device,
            stored_at: living.fleet.now,
            rejected_at: living.fleet.now,
            reason: "422".into(),
            bytes: 1,
            is_replaying: false,
        };
        let (id, record) = ((Topic::Telemetry, number), vec![1]);
        let letter = DeadLetter { id, header, record };
        let route = (TenantId::DEFAULT, "all".to_owned());
        let change = DeadLetterChange::Add { revision: 1, letter };
        let mut entry = vec![PAYLOAD_FEED];
        codec::encode_into(&mut entry, &FeedChange::DeadLetters { route, change });
        living.commit(entry.into());
    }
    let (_dir, _restoration, group) = restore(&mut living.base());
    let shared = group.shared.clone();
    group
        .finish(&[(device("lamp"), living.fleet.now)], FIRST_START)
        .unwrap();
    let _machine = start(&shared, FIRST_START, true);
    assert_eq!(shared.dead_letter_counts()[0].records, 2);
}

#[test]
fn an_erased_device_is_gone_unless_it_was_registered_again() {
    let mut living = Living::new();
    living.report("lamp", 1);
    living.report("pump", 1);
    let erased = [
        (device("lamp"), living.fleet.now),
        (device("pump"), Timestamp(0)),
        (device("nobody"), living.fleet.now),
    ];
    let (_dir, _restoration, group) = restore(&mut living.base());
    let shared = group.shared.clone();
    assert_eq!(group.finish(&erased, Timestamp(0)).unwrap().erased, 1);
    assert!(stored(&shared, &device("lamp")).registration.is_none());
    assert!(stored(&shared, &device("pump")).registration.is_some());
}

/// Enough devices for two log entries.
#[test]
fn replicas_renumber_alike_and_a_second_restore_differently() {
    let mut living = Living::new();
    (0..2_100).for_each(|n| living.report(&format!("lamp-{n}"), 1));
    let restored = |now, settles| {
        let (_dir, _restoration, group) = restore(&mut living.base());
        let shared = group.shared.clone();
        group.finish(&[], Timestamp(0)).unwrap();
        let _machine = start(&shared, now, settles);
        let seqs: Vec<u64> = (0..2_100)
            .map(|n| last_seq(&shared, &device(&format!("lamp-{n}"))))
            .collect();
        assert!(seqs.iter().all(|seq| *seq == after_restore(1, now)));
        (seqs[0], Base::of(&shared, Level::SPOKEN).unwrap().digest().unwrap())
    };
    let first = restored(FIRST_START, true);
    assert_eq!(restored(FIRST_START, false), first);
    assert!(restored(FIRST_START.plus_millis(1_000), true).0 > first.0);
}
