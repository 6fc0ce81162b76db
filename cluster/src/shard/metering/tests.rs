//! The usage of any period equals the events in it, whatever the clock does and whenever a replica restarts.

use actors::device::{Command, Precondition};
use actors::usage::{DAY_MS, HOUR_MS, QUARTER_MS};
use actors::wire::codec;
use proptest::prelude::*;

use super::*;
use crate::api::{PeriodUsage, UsageCounts, UsageEvent, UsageReport};
use crate::payload::PAYLOAD_FEED;
use crate::raft::machine::{hash_rows, GroupMachine};
use crate::shard::apply::ShardApply;
use crate::storage::memory::MemoryState;
use crate::storage::{StateBatch, StateOp};
use crate::testing::applied::{commit, entry, replica};
use crate::testing::fleet::{device, payload, TestFleet};
use crate::testing::SHARD;

const TENANT: TenantId = TenantId::DEFAULT;
const START: u64 = 20_000 * DAY_MS;
const SPACE: KeySpace = KeySpace {
    shard: SHARD,
    generation: 0,
};

/// The usage between hours after `START`.
fn usage(store: &dyn StateStore, space: KeySpace, hours: &[u64]) -> Vec<UsageCounts> {
    let times: Vec<_> = hours.iter().map(|hour| Timestamp(START + hour * HOUR_MS)).collect();
    let report = query::read(&*store.view(), space, &[TENANT], &times, Timestamp(u64::MAX)).unwrap();
    (0..hours.len() as u32 - 1)
        .map(|index| report.periods.get(&(TENANT, index)).copied().unwrap_or_default().counts)
        .collect()
}

/// Each event is a message at a minute after `START`, with a change of the connections.
fn write(store: &dyn StateStore, (space, tenant): (KeySpace, TenantId), events: impl IntoIterator<Item = (u64, i64)>) {
    let batch = RowWriter::collect(space, |rows| {
        let mut last_active = 0;
        let mut ledger = UsageLedger::new(tenant);
        ledger.quarters = Some(QuarterLedger::new(ledger.current, 0));
        for (minute, connections) in events {
            let reading = ledger.advance(Timestamp(START + minute * 60_000), rows);
            reading.totals.messages += 1;
            reading.connections += connections;
            ledger.quarters.as_mut().unwrap().count_active(&mut last_active);
        }
        ledger.drain(rows);
        Ok(())
    });
    store.write(batch.unwrap()).unwrap();
}

fn messages(event_hours: &[u64], boundaries: &[u64]) -> Vec<i64> {
    let store = MemoryState::new();
    write(&store, (SPACE, TENANT), event_hours.iter().map(|hour| (hour * 60, 0)));
    usage(&store, SPACE, boundaries).iter().map(|it| it.messages).collect()
}

proptest! {
    #[test]
    fn periods_contain_exactly_their_events(
        mut events in prop::collection::vec(0..600u64, 0..60),
        boundaries in prop::collection::btree_set(prop_oneof![0..700u64, (0..30u64).prop_map(|day| day * 24)], 2..40),
    ) {
        events.sort_unstable();
        let boundaries = Vec::from_iter(boundaries);
        let within = |period: &[u64]| events.iter().filter(|at| (period[0]..period[1]).contains(at)).count() as i64;
        prop_assert_eq!(messages(&events, &boundaries), boundaries.windows(2).map(within).collect::<Vec<_>>());
    }
}

#[test]
fn a_wrong_clock_loses_no_usage() {
    let ahead = 24 * 1000 + 23;
    assert_eq!(
        messages(&[0, 1, ahead, ahead + 1, 2, 3], &[0, 1, 2, 3, 4]),
        [1, 1, 3, 1]
    );
    assert_eq!(messages(&[ahead, 2, 3], &[0, 2, 3, 4]), [0, 2, 1]);
    assert_eq!(messages(&[0, 30, 31, 28], &[0, 30, 31, 32]), [1, 1, 2]);
    let days: Vec<u64> = (100..150).chain([0, 150]).collect();
    assert_eq!(messages(&days, &[0, 100, 149, 150, 151]), [0, 49, 2, 1]);
}

#[test]
fn usage_is_retained_for_400_days() {
    let days: Vec<u64> = (0..=420).map(|day| day * 24).collect();
    assert_eq!(messages(&days, &[0, 10 * 24, 20 * 24, 420 * 24]), [0, 2, 400]);
}

#[test]
fn connections_are_split_at_the_hour_and_stop_counting_in_an_outage() {
    let store = MemoryState::new();
    write(
        &store,
        (SPACE, TENANT),
        [(58, 2), (62, -1), (66, 0), (200, 0), (201, -1)],
    );
    let minutes = usage(&store, SPACE, &[0, 1, 2, 3, 9])
        .iter()
        .map(UsageCounts::connected_minutes)
        .collect::<Vec<_>>();
    assert_eq!(minutes, [4.0, 4.0 + 4.0 + 6.0, 0.0, 1.0]);
    write(&store, (SPACE, TenantId(7)), [(0, 1)]);
    let due = |minute: u64| query::heartbeats_due(&*store.view(), SPACE, Timestamp(START + minute * 60_000)).unwrap();
    assert_eq!((due(3), due(4)), (vec![], vec![TenantId(7)]));
}

#[test]
fn replicas_agree_and_repeated_entries_count_once() {
    let (mut replicas, mut fleet) = (
        [replica(), replica()],
        TestFleet {
            now: Timestamp(START),
            ..TestFleet::default()
        },
    );
    commit(&mut replicas, &fleet.report("old", vec![0; 7]));
    let (space, view) = replicas[0].0.pinned().unwrap();
    codec::decode::<DeviceState>(&view.get(&space.device(&device("old"))).unwrap().unwrap())
        .expect("the released format");

    let call = |id| {
        entry(
            PAYLOAD_FEED,
            &ShardCommand::Usage {
                tenant: TENANT,
                at: Timestamp(START),
                event: UsageEvent::MethodCall { id },
            },
        )
    };
    let mut entries = vec![
        entry(PAYLOAD_FEED, &ShardCommand::EnableMetering(fleet.now)),
        call(1),
        call(2),
    ];
    entries.extend([("old", 0), ("old", 4097), ("gone", 100)].map(|(name, bytes)| fleet.report(name, vec![0; bytes])));
    entries.push(payload(&[fleet
        .decide(
            &device("gone"),
            &Command::DeleteDevice {
                condition: Precondition::None,
            },
        )
        .unwrap()]));
    for entry in entries.iter().flat_map(|entry| [entry, entry]) {
        commit(&mut replicas, entry);
        let (shared, machine) = &mut replicas[1];
        shared.write_back().unwrap();
        *machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(shared).unwrap()));
    }
    let digests = replicas.each_ref().map(|(shared, _)| {
        let (space, view) = shared.pinned().unwrap();
        let expected = UsageCounts {
            messages: 3,
            bytes: 4197,
            units_4k: 4,
            units_5k: 3,
            method_calls: 2,
            stored_bytes: 4097,
            ..UsageCounts::default()
        };
        assert_eq!(usage(&*shared.store, space, &[0, 1]), [expected]);
        assert_eq!(
            query::read(&*view, space, &[TENANT], &[], fleet.now)
                .unwrap()
                .counted_since,
            Some(Timestamp(START + 1))
        );
        hash_rows(&*view, space, crate::shard::packs::visit_canonical_rows).unwrap()
    });
    assert_eq!(digests[0], digests[1]);
}

#[test]
fn the_index_of_midnights_changes_no_result() {
    let store = MemoryState::new();
    // Busy, quiet and empty days, and a clock that is ahead over a midnight, at a time that is reached later.
    let busy = |from: u64, to: u64| (from..to).step_by(35);
    let days = (3..100).flat_map(|day| busy(day * 1440, day * 1440 + [1440, 1440, 40, 1440, 0][day as usize % 5]));
    let minutes = busy(0, 2000)
        .chain(busy(52 * 1440 + 600, 53 * 1440 + 100))
        .chain(busy(2000, 3000))
        .chain(days);
    write(&store, (SPACE, TENANT), minutes.map(|minute| (minute, 1)));
    let read = || {
        let forms = [0, 4, 73, 74, 95]
            .into_iter()
            .flat_map(|offset| [1, 28, 31].map(|days| (offset, days)));
        Vec::from_iter(forms.map(|(offset, days)| {
            let times = (0..110)
                .step_by(days)
                .map(|day| Timestamp(START + day * DAY_MS + offset * QUARTER_MS));
            let times = Vec::from_iter(times);
            query::read(&*store.view(), SPACE, &[TENANT], &times, Timestamp(u64::MAX))
                .unwrap()
                .periods
        }))
    };
    let delete = |kind| {
        let crate::keys::KeyRange { from, to } = SPACE.range(kind);
        let mut rows = 0;
        let mut count = |_: &[u8], _: &[u8]| {
            rows += 1;
            true
        };
        store.view().scan(&from, &to, &mut count).unwrap();
        let ops = vec![StateOp::DeleteRange { from, to }];
        store.write(StateBatch { ops }).unwrap();
        rows
    };
    let indexed = read();
    assert!(delete(RowKind::UsageMidnight) > 37 * 50);
    assert_eq!(indexed, read());
}

/// Includes what a cluster adds to the reads: encoding, decoding and adding up the responses of the shards.
#[test]
#[ignore = "measures the machine"]
#[allow(clippy::disallowed_methods, clippy::print_stdout)]
fn measure_a_year_of_100_tenants() {
    let dir = tempfile::tempdir().unwrap();
    let store = crate::storage::rocks::RocksState::open(
        dir.path(),
        crate::storage::rocks::StateOptions::new(crate::storage::rocks::BlockCache::new(128 << 20)),
    )
    .unwrap();
    let tenants: Vec<_> = (1..=100).map(TenantId).collect();
    let spaces = || {
        (0..16).map(|shard| KeySpace {
            shard: actors::id::ShardId(shard),
            ..SPACE
        })
    };
    let template = MemoryState::new();
    write(
        &template,
        (SPACE, TENANT),
        (0..=366 * 96).map(|quarter| (quarter * 15, 1)),
    );
    // In key order, so that nothing is compacted. The hourly readings are not read.
    let kinds = [
        RowKind::UsageDay,
        RowKind::UsageHead,
        RowKind::UsageMidnight,
        RowKind::UsageQuarter,
    ];
    for (space, kind) in spaces().flat_map(|space| kinds.map(|kind| (space, kind))) {
        for tenant in &tenants {
            let (range, mut ops) = (SPACE.range(kind), Vec::new());
            let mut copy = |key: &[u8], value: &[u8]| {
                let rest = &crate::keys::after_kind(key, kind).unwrap()[4..];
                let value = match kind {
                    RowKind::UsageHead => [&codec::encode(tenant), &value[codec::encode(&TENANT).len()..]].concat(),
                    _ => value.to_vec(),
                };
                let key = space.key_with(kind, &[&tenant.0.to_be_bytes(), rest]);
                ops.push(StateOp::Put { key, value });
                true
            };
            template.view().scan(&range.from, &range.to, &mut copy).unwrap();
            store.write(StateBatch { ops }).unwrap();
        }
    }
    store.flush().unwrap();
    // The quarter-hours of midnight in winter and in summer.
    for (zone, winter, summer) in [("UTC", 0, 0), ("+05:45", 73, 73), ("+01:00 with summer time", 92, 88)] {
        for days in [365, 30, 1] {
            let midnight = |day| if (88..298).contains(&day) { summer } else { winter };
            let starts = (0..360)
                .step_by(days)
                .chain(360..365)
                .filter(|day| days == 1 || *day < 360);
            let times = starts
                .chain([365])
                .map(|day| Timestamp(START + day * DAY_MS + midnight(day) * QUARTER_MS));
            let (times, started) = (Vec::from_iter(times), std::time::Instant::now());
            let mut sum = BTreeMap::<_, PeriodUsage>::new();
            for space in spaces() {
                let part = query::read(&*store.view(), space, &tenants, &times, Timestamp(u64::MAX)).unwrap();
                let part: UsageReport = codec::decode(&codec::encode(&part)).unwrap();
                part.periods
                    .iter()
                    .for_each(|(key, it)| sum.entry(*key).or_default().add(it));
            }
            println!("{zone}, periods of {days} days: {:?}", started.elapsed());
            assert_eq!(
                sum.values().map(|it| it.counts.messages).sum::<i64>(),
                16 * 100 * 365 * 96
            );
            assert!(sum.values().all(|it| it.active() == Some(16)));
        }
    }
}
