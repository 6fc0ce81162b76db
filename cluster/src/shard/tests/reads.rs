//! Tests of shard reads: receipt states for every index and term, message receipts, device searches and telemetry
//! queries.

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::device::{device_view, Command, Precondition, SectionWrite, TwinSection, WriteMode, WriteOrigin};
use actors::expr::{DeviceFacts, Expr, ExprDialect, FieldPath};
use actors::id::DeviceKey;
use actors::time::Timestamp;
use actors::wire::receipt::Receipt;
use bytes::Bytes;
use openraft::storage::RaftStateMachine;

use crate::api::ReceiptState::{Absent, Committed, Unknown};
use crate::api::{
    CountQuery, DeviceCount, DeviceOrder, DeviceQuery, FirstDevices, SortQuery, TelemetryQuery, WireSortQuery,
    GROUPS_MAX,
};
use crate::background::BackgroundWorker;
use crate::raft::machine::{GroupMachine, GroupShared};
use crate::shard::apply::ShardApply;
use crate::shard::expiry::TelemetryExpiry;
use crate::shard::reads::{
    count as count_of, devices, find, named, receipt_of, receipt_state, search_context, sort, telemetry,
};
use crate::storage::memory::MemoryState;
use crate::testing::fleet::{device, payload, TestFleet};
use crate::testing::{normal, run, SHARD};

pub fn replica() -> (Arc<GroupShared>, GroupMachine) {
    let background = Arc::new(BackgroundWorker::start("test background").unwrap());
    let state = Arc::new(MemoryState::new());
    let shared = Arc::new(GroupShared::open(SHARD, state, background.clone(), background).unwrap());
    let machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared).unwrap()));
    (shared, machine)
}

/// Applies entries of these terms and indexes.
pub async fn apply(machine: &mut GroupMachine, entries: Vec<((u64, u64), Bytes)>) {
    let entries = entries
        .into_iter()
        .map(|((term, index), payload)| Ok((normal(term, index, payload), None)));
    machine.apply(futures::stream::iter(entries)).await.unwrap();
}

#[test]
fn receipt_state_is_correct_for_every_term_and_index() {
    run(async {
        let (shared, mut machine) = replica();
        let state_of = |term, index| {
            let receipt = Receipt {
                shard: SHARD,
                term,
                index,
                seq: 1,
            };
            receipt_state(&shared, &receipt)
        };
        assert_eq!(state_of(1, 1), Unknown, "nothing is applied yet");
        // Terms 2 (index 1..=3) and 5 (index 4..=6).
        let mut fleet = TestFleet::default();
        let entries = [(2, 1), (2, 2), (2, 3), (5, 4), (5, 5), (5, 6)];
        let entries = entries.map(|at| (at, fleet.report("a", vec![1])));
        apply(&mut machine, entries.into()).await;
        let table = [
            ((2, 1), Committed),
            ((2, 3), Committed),
            ((2, 4), Absent),
            ((3, 3), Absent),
            ((3, 4), Absent),
            ((5, 3), Absent),
            ((5, 4), Committed),
            ((5, 6), Committed),
            // Beyond the applied index, only the current or a later term can still commit.
            ((2, 7), Absent),
            ((4, 7), Absent),
            ((5, 7), Unknown),
            ((6, 7), Unknown),
            // No entry has term 0 or index 0.
            ((0, 3), Absent),
            ((2, 0), Absent),
        ];
        for ((term, index), expected) in table {
            assert_eq!(state_of(term, index), expected, "term {term}, index {index}");
        }
    });
}

/// Right after a device is registered again, the store may still hold the deleted device's messages.
#[test]
fn receipt_is_not_taken_from_deleted_device() {
    run(async {
        let (shared, mut machine) = replica();
        let (mut fleet, lamp) = (TestFleet::default(), device("lamp"));
        apply(&mut machine, vec![((1, 1), fleet.report("lamp", vec![1]))]).await;
        shared.write_back().unwrap();
        let delete = Command::DeleteDevice {
            condition: Precondition::None,
        };
        let again = [delete, Command::register()].map(|command| fleet.decide(&lamp, &command).unwrap());
        let entries = vec![((1, 2), payload(&again)), ((1, 3), fleet.report("lamp", vec![2]))];
        apply(&mut machine, entries).await;
        for _ in ["buffered", "in the store"] {
            let receipt = receipt_of(&shared, &lamp, 1).unwrap().unwrap();
            assert_eq!((receipt.index, receipt.seq), (3, 1));
        }
    });
}

fn query_for(filter: &str) -> DeviceQuery {
    DeviceQuery {
        tenant: device("lamp").tenant,
        after: None,
        limit: 10,
        filter: (!filter.is_empty()).then(|| Expr::parse(filter, ExprDialect::Device).unwrap()),
    }
}

fn tags(json: String) -> Command {
    Command::UpdateTwin {
        origin: WriteOrigin::Operator,
        writes: vec![SectionWrite {
            section: TwinSection::Tags,
            mode: WriteMode::Merge,
            json,
        }],
        condition: None,
    }
}

/// Such a device has a tags version but no tags document.
#[test]
fn search_handles_reregistered_device() {
    run(async {
        let (shared, mut machine) = replica();
        let (mut fleet, lamp) = (TestFleet::default(), device("lamp"));
        let delete = Command::DeleteDevice {
            condition: Precondition::None,
        };
        let commands = [
            Command::register(),
            tags(r#"{"last":true}"#.into()),
            delete,
            Command::register(),
        ];
        let all = commands.map(|command| fleet.decide(&lamp, &command).unwrap());
        apply(&mut machine, vec![((1, 1), payload(&all))]).await;
        for (filter, found) in [("tags.last", 0), ("tags.last is null", 1)] {
            assert_eq!(
                devices(&shared, &query_for(filter), 50).unwrap().devices.len(),
                found,
                "{filter}"
            );
        }
    });
}

/// Creates more devices than one read batch holds, some with large tags and some with none.
async fn lamps(machine: &mut GroupMachine) -> TestFleet {
    let mut fleet = TestFleet::default();
    for number in 0..900_u64 {
        let id = device(&format!("lamp-{number:03}"));
        let mut items: Vec<_> = fleet.decide(&id, &Command::register()).into_iter().collect();
        let site = ["north", "south", r#"the \"old\" one"#][number as usize % 3];
        let note = "x".repeat(if number % 4 == 0 { 6_000 } else { 0 });
        if number % 5 > 0 {
            let json = format!(r#"{{"site":"{site}","floor":{},"note":"{note}"}}"#, number % 7);
            items.extend(fleet.decide(&id, &tags(json)));
        }
        apply(machine, vec![((1, number + 1), payload(&items))]).await;
    }
    fleet
}

/// Batched reads with the byte-level prefilter must find the same devices as evaluating each one separately.
#[test]
fn search_matches_per_device_evaluation() {
    run(async {
        let (shared, mut machine) = replica();
        let fleet = lamps(&mut machine).await;
        let by = FieldPath::parse_list("tags.site, tags.floor", ExprDialect::Device).unwrap();
        for text in [
            "true",
            "tags.site = 'north'",
            "tags.site = 'the \"old\" one' and tags.floor > 3",
            "tags.site in ('south', 'west') or tags.floor = 0",
            "tags.site is null",
            "not tags.site = 'north'",
            "desired.site = 'north'",
            "id like 'lamp-1%' and length(tags.note) > 9",
        ] {
            let mut query = query_for(text);
            query.limit = 1000;
            let filter = query.filter.clone().unwrap();
            let (mut expected, mut groups) = (Vec::new(), BTreeMap::new());
            for (key, state) in &fleet.states {
                let view = device_view(&key.device, state).unwrap();
                let mut read = |section| {
                    let json = state.twin.section(section).json.as_deref();
                    serde_json::from_str::<serde_json::Value>(json.unwrap_or("{}"))
                };
                if filter.selects(&view, &mut read).unwrap() {
                    let mut facts = DeviceFacts::new(&view);
                    let labels = by
                        .iter()
                        .map(|name| facts.evaluate_lazily(&mut read, |facts| name.label(facts)));
                    *groups
                        .entry(labels.collect::<Result<Vec<_>, _>>().unwrap())
                        .or_insert(0_u64) += 1;
                    expected.push(view.id);
                }
            }
            let count = CountQuery {
                tenant: query.tenant,
                after: None,
                filter: Some(filter),
                by: by.clone(),
            };
            let (space, view) = shared.pinned().unwrap();
            let tally = count_of(search_context(&shared, space, &*view).unwrap(), &count, usize::MAX).unwrap();
            assert_eq!((tally.total, &tally.groups), (expected.len() as u64, &groups), "{text}");
            assert_eq!((tally.as_of, tally.next), (vec![900], None), "{text}");
            for work in [100, usize::MAX] {
                let mut found = Vec::new();
                query.after = None;
                loop {
                    let page = find(
                        search_context(&shared, space, &*view).unwrap(),
                        &query,
                        Some(100_000),
                        work,
                    )
                    .unwrap();
                    for device in page.devices {
                        let twin = device.twin.unwrap();
                        let key = DeviceKey::new(query.tenant, device.view.id.clone());
                        let json = fleet.states[&key].twin.section(TwinSection::Tags).json.as_deref();
                        assert_eq!(twin.sections[0].json, json.unwrap_or("{}"));
                        found.push(device.view.id);
                    }
                    assert!(page.next.is_none() || page.next > query.after, "{text}");
                    query.after = page.next;
                    if query.after.is_none() {
                        break;
                    }
                }
                assert_eq!(found, expected, "{text}, {work}");
            }
        }
    });
}

#[test]
fn sorted_parts_contain_the_first_devices_whatever_their_budgets() {
    run(async {
        let (shared, mut machine) = replica();
        lamps(&mut machine).await;
        let (space, view) = shared.pinned().unwrap();
        let context = search_context(&shared, space, &*view).unwrap();
        let query = SortQuery {
            tenant: device("lamp").tenant,
            filter: query_for("not id like 'lamp-0%'").filter,
            order: DeviceOrder::parse("-tags.floor").unwrap(),
            limit: 150,
        };
        let mut numbers: Vec<u64> = (100..900).collect();
        numbers.sort_by_key(|number| (number % 5 == 0, std::cmp::Reverse(number % 7)));
        let id = |number: &u64| device(&format!("lamp-{number:03}")).device;
        let mut expected: Vec<_> = numbers[..150].iter().map(id).collect();
        for (work, bytes_max, is_split) in [
            (u32::MAX, u32::MAX, false),
            (100, u32::MAX, true),
            (u32::MAX, 500, true),
        ] {
            let mut part = WireSortQuery {
                work,
                bytes_max,
                ..query.to_wire(1)
            };
            let (mut first, mut requests) = (FirstDevices::new(&query.order, query.limit), 0);
            while requests == 0 || part.after.is_some() {
                let page = sort(context, &part.parse().unwrap(), &part).unwrap();
                assert!(page.devices.len() <= 150);
                for (id, json) in page.devices {
                    first.add(id, &json, || ());
                }
                (part.after, requests) = (page.next, requests + 1);
            }
            let ids: Vec<_> = first.into_sorted().into_iter().map(|(id, ())| id).collect();
            assert_eq!((&ids, requests > 1), (&expected, is_split), "{work}, {bytes_max}");
        }
        expected.push(device("unknown").device);
        let found = named(context, query.tenant, expected, true).unwrap().devices;
        assert_eq!(found.len(), 150);
        assert!(found[0].twin.as_ref().unwrap().sections[0]
            .json
            .contains(r#""floor":6"#));
    });
}

/// This allows the counts of shards to be added up.
#[test]
fn every_reported_group_has_its_full_count() {
    let label = |number: u64| vec![format!("{number:05}")];
    let mut all = DeviceCount::default();
    for shard in 0..3 {
        let mut part = DeviceCount::default();
        // Each shard has different groups, added out of order.
        for number in (0..3_000).rev().filter(|number| number % 3 != shard) {
            part.add(label(number), 2);
        }
        part.add(vec!["x".repeat(300)], 1);
        all.merge(part);
    }
    assert_eq!(all.total, 3_000 * 4 + 3);
    let expected: BTreeMap<_, _> = (0..GROUPS_MAX as u64).map(|number| (label(number), 4)).collect();
    assert_eq!(all.groups, expected);
}

/// However few devices match, each page ends, returns a cursor and makes progress.
#[test]
fn search_respects_work_limit() {
    run(async {
        let (shared, mut machine) = replica();
        let mut fleet = TestFleet::default();
        let ids: Vec<String> = (0..40).map(|number| format!("lamp-{number:02}")).collect();
        for (index, id) in (1..).step_by(2).zip(&ids) {
            let report = fleet.report(id, vec![1]);
            let write = tags(format!(r#"{{"last":{}}}"#, id == "lamp-39"));
            let written = payload(&[fleet.decide(&device(id), &write).unwrap()]);
            apply(&mut machine, vec![((1, index), report), ((1, index + 1), written)]).await;
        }
        for (filter, found, pages) in [
            ("", 40, 4),
            ("tags.last", 1, 2),
            ("tags.last and id like 'lamp-3_'", 1, 1),
            ("starts_with(id, 'lamp-0')", 10, 1),
            ("tags.last and not id like 'lamp-%'", 0, 1),
        ] {
            let (mut query, mut listed, mut requests) = (query_for(filter), 0, 0);
            loop {
                let page = devices(&shared, &query, 20).unwrap();
                (listed, requests) = (listed + page.devices.len(), requests + 1);
                assert!(page.next.is_none() || page.next > query.after, "{filter}");
                match page.next {
                    Some(next) => query.after = Some(next),
                    None => break,
                }
            }
            assert!(
                listed == found && requests == pages,
                "{filter}: {listed} devices, {requests} pages"
            );
        }
    });
}

/// A list read that races with the replica's retirement must fail instead of omitting devices.
#[test]
fn closed_replica_fails_list_reads() {
    run(async {
        let (shared, mut machine) = replica();
        let query = query_for("");
        let report = TestFleet::default().report("lamp", vec![1]);
        apply(&mut machine, vec![((1, 1), report)]).await;
        assert_eq!(devices(&shared, &query, 10).unwrap().devices.len(), 1);
        drop(machine);
        assert!(devices(&shared, &query, 10).is_err());
    });
}

/// Time range queries stay correct when a second leader's clock is slightly behind.
#[test]
fn time_range_query_tolerates_clock_skew() {
    run(async {
        const HOUR: u64 = 3_600_000;
        let (shared, mut machine) = replica();
        let (mut fleet, lamp) = (TestFleet::default(), device("lamp"));
        fleet.now = Timestamp(1_000 * HOUR);
        let mut times = vec![0];
        for index in 1..=400 {
            let behind = if index % 7 == 0 { HOUR } else { 0 };
            fleet.now = Timestamp((1_000 + index) * HOUR - behind);
            apply(&mut machine, vec![((1, index), fleet.report("lamp", vec![0; 512]))]).await;
            times.push(fleet.now.0);
        }
        for (from, to) in [
            (0, u64::MAX),
            (1_300, 1_310),
            (1_399, u64::MAX),
            (1_006, 1_008),
            (2_000, u64::MAX),
            (0, 1_002),
        ] {
            let (from, to) = (from * HOUR, to.saturating_mul(HOUR));
            let query = TelemetryQuery {
                after_seq: 0,
                from: Some(Timestamp(from)),
                to: Some(Timestamp(to)),
                limit: 1000,
            };
            let page = telemetry(&shared, &lamp, &query).unwrap();
            let expected = (1..=400).filter(|seq| (from..to).contains(&times[*seq as usize]));
            let found: Vec<u64> = page.rows.iter().map(|row| row.seq).collect();
            assert_eq!((found, page.next), (expected.collect(), None), "{from}..{to}");
        }
    });
}

#[test]
fn expired_messages_are_hidden_before_they_are_trimmed() {
    use actors::device::{answer, Command, CommandResponse};
    use actors::ports::{CallReply, ReplyTo};

    run(async {
        let ((shared, mut machine), mut fleet, lamp) = (replica(), TestFleet::default(), device("lamp"));
        for seq in 1..=50 {
            fleet.now = Timestamp(seq * 1_000);
            apply(&mut machine, vec![((1, seq), fleet.report("lamp", vec![0; 4_000]))]).await;
        }
        let state = crate::testing::stored(&shared, &lamp);
        for (now_ms, first) in [(60_500, 1), (90_500, 31), (200_000, 51)] {
            let expiry = TelemetryExpiry::new(
                Timestamp(now_ms),
                Default::default(),
                std::time::Duration::from_secs(60),
            );
            let (sender, receiver) = tokio::sync::oneshot::channel();
            let reply = ReplyTo::new(move |result| drop(sender.send(result)));
            let answer = answer(&lamp.device, &state, &state, &Command::ReadDevice, &[]);
            crate::shard::reads::hide_expired(shared.clone(), lamp.clone(), expiry, reply)
                .send(Ok(CallReply { answer, receipt: None }));
            let answer = receiver.await.unwrap().unwrap().answer;
            assert!(
                matches!(&answer, CommandResponse::Device(view) if view.first_seq == first),
                "{answer:?}"
            );
        }
    });
}
