//! Tests that purging a deleted device removes all of its rows.

use std::sync::Arc;

use actors::device::{CloudToDeviceMessage, Command, Event, ExecutionReason, JobExecution, JobId, Precondition};
use actors::id::TenantId;

use crate::background::BackgroundWorker;
use crate::keys::KeyRange;
use crate::raft::machine::{GroupMachine, GroupShared, RaftPosition};
use crate::shard::apply::ShardApply;
use crate::shard::batch::ShardBatchItem;
use crate::shard::tombstones::{page, VersionFloors};
use crate::storage::memory::MemoryState;
use crate::testing::fleet::{device, payload, telemetry, TestFleet};
use crate::testing::SHARD;

const DEVICES: usize = 300;

/// The kind of each row whose key contains `text`.
fn row_kinds(shared: &GroupShared, text: &str) -> String {
    let (space, view) = shared.pinned().unwrap();
    let KeyRange { from, to } = space.all();
    let mut kinds = String::new();
    view.scan(&from, &to, &mut |key, _| {
        if key.windows(text.len()).any(|part| part == text.as_bytes()) {
            kinds.push(char::from(key[from.len()]));
        }
        true
    })
    .unwrap();
    kinds
}

#[test]
fn a_purged_device_has_no_rows_and_raises_the_floor_of_its_tenant() {
    let background = Arc::new(BackgroundWorker::start("test background").unwrap());
    let store = Arc::new(MemoryState::new());
    let shared = Arc::new(GroupShared::open(SHARD, store, background.clone(), background).unwrap());
    let mut machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared).unwrap()));
    let (mut fleet, mut index) = (TestFleet::default(), 0);
    let mut commit = |item: ShardBatchItem| {
        index += 1;
        let at = RaftPosition { term: 1, index };
        machine.replay(at, Some(payload(&[item]))).unwrap();
    };
    commit(fleet.decide(&device("stays"), &Command::register()).unwrap());
    for number in 0..DEVICES {
        let key = device(&format!("gone-{number:03}"));
        let enqueue = Command::EnqueueMessage {
            message: Box::new(CloudToDeviceMessage {
                id: "m1".into(),
                ..CloudToDeviceMessage::default()
            }),
            ttl_secs: None,
        };
        for command in [Command::register(), telemetry(vec![1]), enqueue] {
            commit(fleet.decide(&key, &command).unwrap());
        }
        let event = Event::JobExecutionChanged(Box::new(JobExecution {
            reason: ExecutionReason::Verified,
            due: None,
            ..JobExecution::new(JobId(1), 0, fleet.now)
        }));
        let state = fleet.states.get_mut(&key).unwrap();
        let prev_version = state.version;
        actors::device::apply(state, &event, fleet.now).unwrap();
        commit(ShardBatchItem {
            key: key.clone(),
            prev_version,
            at: fleet.now,
            events: vec![event],
        });
        let condition = Precondition::None;
        commit(fleet.decide(&key, &Command::DeleteDevice { condition }).unwrap());
    }
    assert_eq!(row_kinds(&shared, "gone-007"), "djk");
    assert_eq!(shared.tombstones_written(), DEVICES as u64);
    let deleted_version = fleet.states[&device("gone-007")].version;

    let (mut after, mut pages) = (None, 0);
    while pages == 0 || after.is_some() {
        let (space, view) = shared.pinned().unwrap();
        let found = page(&*view, space, after.as_ref()).unwrap();
        for tombstone in &found.tombstones {
            commit(fleet.decide(&tombstone.key, &Command::PurgeTombstone).unwrap());
        }
        (after, pages) = (found.next, pages + 1);
    }
    assert_eq!(pages, 2);
    assert_eq!(
        row_kinds(&shared, "gone-"),
        "j".repeat(DEVICES),
        "only the job's results"
    );
    assert_eq!(row_kinds(&shared, "stays"), "d");
    let stored = VersionFloors::read(&*shared.store, shared.space()).unwrap();
    assert_eq!(stored.of(TenantId::DEFAULT).unwrap().state().version, deleted_version);
    assert_eq!(stored.of(TenantId(7)), None);
}
