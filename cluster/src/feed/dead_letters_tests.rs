//! Dead letters are durable, bounded per tenant, and removed with their device or route.

use actors::device::Command;
use actors::time::Timestamp;

use super::*;
use crate::feed::ShardCommand;
use crate::raft::group::RaftGroup;
use crate::testing::fleet::{device, payload, TestFleet};
use crate::testing::replicas::{propose, TestReplicaSet};
use crate::testing::{run, SHARD};

const SPACE: KeySpace = KeySpace {
    shard: SHARD,
    generation: 0,
};

fn route(tenant: u32, name: &str) -> RouteKey {
    (TenantId(tenant), name.to_owned())
}

fn add(name: &str, number: u64, bytes: u64, stored_at: Timestamp) -> DeadLetterChange {
    let header = DeadLetterHeader {
        device: device(name).device,
        stored_at,
        rejected_at: stored_at,
        reason: "422".into(),
        bytes,
        is_replaying: false,
    };
    let letter = DeadLetterRecord {
        id: (FeedTopic::Telemetry, number),
        header,
        record: name.as_bytes().to_vec(),
    };
    DeadLetterChange::Add { revision: 7, letter }
}

fn apply(letters: &mut DeadLetters, route: &RouteKey, change: DeadLetterChange) -> bool {
    let mut is_found = false;
    let write = |rows: &mut RowWriter<'_>| {
        is_found = letters.apply(route, change, rows);
        Ok(())
    };
    RowWriter::collect(SPACE, write).unwrap();
    is_found
}

/// Records, replaying and dropped, by route.
fn sizes(counts: Vec<DeadLetterCount>) -> Vec<(u64, u64, u64)> {
    let sizes = counts.into_iter();
    sizes
        .map(|count| (count.records, count.replaying, count.dropped))
        .collect()
}

#[test]
fn a_full_list_evicts_from_the_largest_route_of_the_same_tenant() {
    let (quiet, noisy, other) = (route(1, "a"), route(1, "b"), route(2, "a"));
    let mut letters = DeadLetters::default();
    apply(&mut letters, &quiet, add("pump", 0, 10, Timestamp(0)));
    apply(&mut letters, &other, add("pump", 0, 10, Timestamp(0)));
    let limit = DEAD_LETTERS_MAX as u64;
    for number in 0..limit + 4 {
        apply(&mut letters, &noisy, add("pump", number, 10, Timestamp(number)));
    }
    assert_eq!(sizes(letters.counts()), [(1, 0, 0), (limit - 1, 0, 5), (1, 0, 0)]);
    assert_eq!(letters.lists[&noisy].headers.keys().next().unwrap().1, 5);
    for number in 1..=5 {
        let large = add("pump", number, DEAD_LETTER_BYTES_MAX / 4, Timestamp(number));
        apply(&mut letters, &other, large);
    }
    assert_eq!(sizes(letters.counts())[2], (4, 0, 2));
}

#[test]
fn a_stale_catalog_does_not_remove_the_list_of_a_newer_route() {
    let (route, mut letters) = (route(1, "a"), DeadLetters::default());
    apply(&mut letters, &route, add("pump", 0, 10, Timestamp(0)));
    assert!(!apply(
        &mut letters,
        &route,
        DeadLetterChange::RouteRemoved { version: 6 }
    ));
    assert!(apply(
        &mut letters,
        &route,
        DeadLetterChange::RouteRemoved { version: 8 }
    ));
    assert!(letters.counts().is_empty());
}

async fn commit(group: &RaftGroup, change: DeadLetterChange) -> bool {
    let route = (TenantId::DEFAULT, "all".to_owned());
    let committed = group.change_feeds(&ShardCommand::DeadLetters { route, change }).await;
    committed.unwrap().mismatched.is_empty()
}

fn records(group: &RaftGroup) -> Vec<Vec<u8>> {
    let query = DeadLetterQuery {
        route: (TenantId::DEFAULT, "all".to_owned()),
        from: None,
        only_replaying: false,
        with_records: true,
        limit: 10,
    };
    let (space, view) = group.shared.pinned().unwrap();
    let letters = page(&*view, space, &query).unwrap().0;
    letters.into_iter().map(|letter| letter.record).collect()
}

#[test]
fn dead_letters_survive_a_restart_and_are_removed_with_their_device() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let leader = replicas.leader().await;
        let (group, mut fleet) = (&leader.group, TestFleet::default());
        for (number, name) in [(0, "pump"), (1, "lamp")] {
            let report = fleet.report(name, vec![1]);
            propose(group, report).await.await.unwrap().unwrap();
            assert!(commit(group, add(name, number, 4, fleet.now)).await);
        }
        assert!(commit(group, DeadLetterChange::Replay(Some((FeedTopic::Telemetry, 1)))).await);
        assert!(!commit(group, DeadLetterChange::Replay(Some((FeedTopic::Changes, 1)))).await);
        assert_eq!(records(group), [b"pump", b"lamp"]);

        let delete = Command::DeleteDevice {
            condition: Default::default(),
        };
        let deleted = payload(&[fleet.decide(&device("pump"), &delete).unwrap()]);
        propose(group, deleted).await.await.unwrap().unwrap();
        assert!(!commit(group, add("pump", 2, 4, fleet.now)).await, "it is deleted");
        assert_eq!(records(group), [b"lamp"]);

        let reopened = replicas.reopen(leader).await;
        assert_eq!(sizes(reopened.shared.dead_letter_counts()), [(1, 1, 0)]);
        assert_eq!(records(&reopened), [b"lamp"]);
    });
}
