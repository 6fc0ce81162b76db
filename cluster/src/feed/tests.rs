//! Tests that readers get each record once and in order, whether it is in memory or in the store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::device::Command;
use actors::feed::{DecodedFeedRecord, FeedId, FeedTopic};
use actors::id::{DeviceKey, TenantId};
use actors::ports::CallError;
use actors::time::{ClockStep, ClockSteps, Timestamp};

use super::trimming::{oldest, trim};
use super::{enable, page};
use crate::api::{FeedCursor, FeedGroupKey, FeedPage, FeedQuery, FeedStart, FEED_GROUPS_MAX};
use crate::background::BackgroundWorker;
use crate::config::FeedLimits;
use crate::feed::ShardCommand;
use crate::raft::group::RaftGroup;
use crate::testing::fleet::{device, payload, telemetry, TestFleet};
use crate::testing::replicas::{propose, TestReplicaSet};
use crate::testing::{run, SHARD};

const FEED: FeedId = FeedId {
    tenant: TenantId::DEFAULT,
    topic: FeedTopic::Telemetry,
};

struct TestFeedReader {
    reads: Arc<BackgroundWorker>,
}

impl TestFeedReader {
    fn new() -> Self {
        let reads = Arc::new(BackgroundWorker::start("test feeds").unwrap());
        Self { reads }
    }

    async fn read_page(&self, group: &RaftGroup, from: FeedStart, bytes_max: u64) -> Result<FeedPage, CallError> {
        let query = FeedQuery {
            shard: SHARD,
            feed: FEED,
            from,
            bytes_max,
            wait_ms: 0,
        };
        page(group, &query, &self.reads).await
    }

    /// Offsets and bodies of all records starting at `from`.
    async fn all(&self, group: &RaftGroup, from: u64, bytes_max: u64) -> Vec<(u64, Vec<u8>)> {
        let (mut at, mut all) = (from, Vec::new());
        loop {
            let page = self.read_page(group, FeedStart::Number(at), bytes_max).await.unwrap();
            if page.runs.is_empty() {
                return all;
            }
            for (number, record) in page.records() {
                let Ok(DecodedFeedRecord::Telemetry(sent)) = DecodedFeedRecord::decode(FeedTopic::Telemetry, record)
                else {
                    panic!("failed to decode record {number}");
                };
                all.push((number, sent.telemetry.body));
            }
            assert!(page.next() > at, "the reader makes progress");
            at = page.next();
        }
    }
}

/// Sends telemetry bodies of `bytes` bytes, each starting with its number.
async fn report(group: &RaftGroup, fleet: &mut TestFleet, numbers: std::ops::Range<u32>, bytes: usize) {
    let mut outcomes = Vec::new();
    for number in numbers {
        let mut body = number.to_be_bytes().to_vec();
        body.resize(bytes.max(4), 7);
        let payload = fleet.report(&format!("d{}", number % 3), body);
        outcomes.push(propose(group, payload).await);
    }
    for outcome in outcomes {
        outcome.await.unwrap().unwrap();
    }
}

fn numbers(records: &[(u64, Vec<u8>)]) -> Vec<(u64, u32)> {
    let body = |body: &[u8]| u32::from_be_bytes(body[..4].try_into().unwrap());
    records.iter().map(|(number, bytes)| (*number, body(bytes))).collect()
}

fn expected(range: std::ops::Range<u32>) -> Vec<(u64, u32)> {
    range.map(|number| (u64::from(number), number)).collect()
}

#[test]
fn records_are_read_once_in_order() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let (group, mut fleet, reader) = (
            &replicas.leader().await.group,
            TestFleet::default(),
            TestFeedReader::new(),
        );
        report(group, &mut fleet, 900..910, 4).await;
        assert!(enable(group).await);
        for (range, bytes) in [(0..7, 4), (7..40, 30_000), (40..50, 4), (50..60, 100_000), (60..65, 4)] {
            report(group, &mut fleet, range.clone(), bytes).await;
            for bytes_max in [1, 5_000, 1 << 20] {
                let all = reader.all(group, 0, bytes_max).await;
                assert_eq!(numbers(&all), expected(0..range.end), "up to {bytes_max} bytes");
            }
            if range.end % 2 == 0 {
                group.shared.write_back().unwrap();
            }
            for from in [1, 8, 39, 41] {
                let all = reader.all(group, from, 70_000).await;
                let expected_records = expected(0..range.end).into_iter().skip(from as usize);
                assert_eq!(numbers(&all), expected_records.collect::<Vec<_>>(), "from {from}");
            }
        }
    });
}

#[test]
fn offsets_match_across_replicas_and_restarts() {
    run(async {
        let replicas = TestReplicaSet::start_voting(3, 2).await;
        let leader = replicas.leader().await;
        assert!(enable(&leader.group).await);
        let (mut fleet, reader) = (TestFleet::default(), TestFeedReader::new());
        report(&leader.group, &mut fleet, 0..50, 3_000).await;
        leader.flush().await;
        report(&leader.group, &mut fleet, 50..80, 4).await;
        replicas.applied_by_voters(leader.group.applied_index()).await;
        let expected_records = reader.all(&leader.group, 0, 1 << 20).await;
        assert_eq!(numbers(&expected_records), expected(0..80));
        for replica in replicas.all.iter().filter(|replica| replica.id <= 2) {
            assert_eq!(
                reader.all(&replica.group, 0, 9_000).await,
                expected_records,
                "replica {}",
                replica.id
            );
        }
        // Simulate a restart: nothing is in memory.
        let again = replicas.reopen(leader).await;
        assert_eq!(reader.all(&again, 0, 9_000).await, expected_records);
    });
}

#[test]
fn reader_seeks_by_time_and_detects_retention() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let (group, mut fleet, reader) = (
            &replicas.leader().await.group,
            TestFleet::default(),
            TestFeedReader::new(),
        );
        assert!(enable(group).await);
        // One record a millisecond.
        report(group, &mut fleet, 0..99, 10_000).await;
        group.shared.write_back().unwrap();
        report(group, &mut fleet, 99..100, 10_000).await;
        let found = reader.read_page(group, FeedStart::Time(fleet.now), 1).await.unwrap();
        assert_eq!((found.from, found.next()), (99, 100), "the record was only in memory");
        let start = |from| reader.read_page(group, from, 0);
        let page = start(FeedStart::Oldest).await.unwrap();
        assert_eq!((page.oldest, page.from, page.end), (0, 0, 100));
        assert_eq!(start(FeedStart::End).await.unwrap().from, 100);
        for number in [0, 1, 37, 99] {
            let at = fleet.now.minus_millis(99 - number);
            assert_eq!(start(FeedStart::Time(at)).await.unwrap().from, number);
        }
        assert_eq!(
            start(FeedStart::Time(fleet.now.plus_millis(1))).await.unwrap().from,
            100
        );

        group.shared.write_back().unwrap();
        let limits = FeedLimits {
            bytes: 300_000,
            ..FeedLimits::default()
        };
        assert!(trim(&group.shared, (fleet.now, &ClockSteps::default()), limits, &[].into()).unwrap() >= 600_000);
        let page = start(FeedStart::Oldest).await.unwrap();
        assert!((70..100).contains(&page.oldest), "{page:?}");
        let late = reader.read_page(group, FeedStart::Number(3), 1).await.unwrap();
        assert!(late.oldest > 3 && late.from == late.oldest, "{late:?}");
        let all = reader.all(group, 3, 1 << 20).await;
        assert_eq!(numbers(&all), expected(0..100).split_off(page.oldest as usize));

        let old = FeedLimits {
            age: Duration::from_millis(10),
            ..FeedLimits::default()
        };
        let (later, steps) = (fleet.now.plus_millis(1_000), ClockSteps::default());
        let held = FeedLimits {
            is_archived: true,
            bytes: 0,
            ..old
        };
        for (archived, expected) in [(None, page.oldest..=page.oldest), (Some(95), 85..=95)] {
            let archived = archived.map(|offset| (FEED.tenant, offset)).into_iter().collect();
            trim(&group.shared, (later, &steps), held, &archived).unwrap();
            assert!(expected.contains(&start(FeedStart::Oldest).await.unwrap().oldest));
        }
        trim(
            &group.shared,
            (fleet.now.plus_millis(1_000), &ClockSteps::default()),
            old,
            &[].into(),
        )
        .unwrap();
        let page = start(FeedStart::Oldest).await.unwrap();
        assert_eq!((page.oldest, page.end), (100, 100));
        report(group, &mut fleet, 100..101, 4).await;
        assert_eq!(numbers(&reader.all(group, 100, 1).await), [(100, 100)]);
        assert!(
            start(FeedStart::Number(102)).await.unwrap().upcoming < 102,
            "the offset is beyond the end of this feed"
        );
    });
}

#[test]
fn reader_waits_for_new_records() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let (group, mut fleet, reader) = (
            &replicas.leader().await.group,
            TestFleet::default(),
            TestFeedReader::new(),
        );
        assert!(enable(group).await);
        let query = FeedQuery {
            shard: SHARD,
            feed: FEED,
            from: FeedStart::Number(0),
            bytes_max: 1_000,
            wait_ms: 9_000,
        };
        let (page, ()) = tokio::join!(page(group, &query, &reader.reads), async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            report(group, &mut fleet, 0..1, 4).await;
        });
        assert_eq!(page.unwrap().records().count(), 1);
    });
}

#[test]
fn group_offsets_are_durable_and_groups_limited() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let leader = replicas.leader().await;
        let group = &leader.group;
        let name = |name: String| FeedGroupKey {
            tenant: TenantId(2),
            name,
        };
        let advance = |group: FeedGroupKey, next, at| ShardCommand::Advance {
            group,
            at: Timestamp(at),
            cursors: BTreeMap::from([(
                (FeedTopic::Telemetry, SHARD),
                FeedCursor {
                    next,
                    metadata: "mine".into(),
                },
            )]),
        };
        for number in 0..FEED_GROUPS_MAX {
            let change = advance(name(format!("g{number}")), 7, 1_000);
            assert!(group.change_feeds(&change).await.unwrap().mismatched.is_empty());
        }
        let late = |at| advance(name("late".into()), 1, at);
        assert_eq!(group.change_feeds(&late(2_000)).await.unwrap().mismatched, [0]);
        group.change_feeds(&advance(name("g5".into()), 9, 3_000)).await.unwrap();
        group.shared.write_back().unwrap();
        let again = replicas.reopen(leader).await;
        let offset = |name| again.shared.feed_group(&name).unwrap().cursors[&(FeedTopic::Telemetry, SHARD)].next;
        assert_eq!((offset(name("g5".into())), offset(name("g6".into()))), (9, 7));
        // An inactive group is evicted to free a slot.
        let month = 30 * 24 * 3600 * 1000;
        assert!(group.change_feeds(&late(month)).await.unwrap().mismatched.is_empty());
        assert_eq!(group.shared.feed_groups(TenantId(2)).len(), FEED_GROUPS_MAX);
    });
}

fn first_retained(group: &RaftGroup, feed: FeedId) -> u64 {
    oldest(&*group.shared.store.view(), group.shared.space(), feed).unwrap()
}

#[test]
fn retention_by_size_trims_the_largest_tenant_and_spares_older_records_of_others() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let (group, mut fleet) = (&replicas.leader().await.group, TestFleet::default());
        assert!(enable(group).await);
        let tenant = TenantId(7);
        let quiet = DeviceKey::new(tenant, device("pump").device);
        let items =
            [Command::register(), telemetry(vec![1; 50_000])].map(|command| fleet.decide(&quiet, &command).unwrap());
        propose(group, payload(&items)).await.await.unwrap().unwrap();
        report(group, &mut fleet, 0..100, 10_000).await;
        group.shared.write_back().unwrap();
        let limits = FeedLimits {
            bytes: 300_000,
            ..FeedLimits::default()
        };
        trim(&group.shared, (fleet.now, &ClockSteps::default()), limits, &[].into()).unwrap();
        assert_eq!(first_retained(group, FeedId { tenant, ..FEED }), 0);
        assert!((75..100).contains(&first_retained(group, FEED)));
    });
}

#[test]
fn retention_by_size_counts_the_records_of_earlier_runs() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let (group, mut fleet) = (&replicas.leader().await.group, TestFleet::default());
        assert!(enable(group).await);
        let limits = FeedLimits {
            bytes: 250_000,
            ..FeedLimits::default()
        };
        for (records, is_trimmed) in [(0..10, false), (10..20, false), (20..30, true)] {
            report(group, &mut fleet, records, 10_000).await;
            group.shared.write_back().unwrap();
            trim(&group.shared, (fleet.now, &ClockSteps::default()), limits, &[].into()).unwrap();
            assert_eq!(first_retained(group, FEED) > 0, is_trimmed);
        }
    });
}

#[test]
fn a_clock_correction_does_not_age_records() {
    const DAY_MS: u64 = 86_400_000;
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let (group, mut fleet) = (&replicas.leader().await.group, TestFleet::default());
        assert!(enable(group).await);
        report(group, &mut fleet, 0..10, 4).await;
        group.shared.write_back().unwrap();
        let (from, to) = (fleet.now, fleet.now.plus_millis(2 * DAY_MS));
        let mut steps = ClockSteps::default();
        steps.push(ClockStep { from, to });
        for (elapsed_ms, expected) in [(DAY_MS / 2, 0), (DAY_MS + 1, 10)] {
            trim(
                &group.shared,
                (to.plus_millis(elapsed_ms), &steps),
                FeedLimits::default(),
                &Default::default(),
            )
            .unwrap();
            assert_eq!(first_retained(group, FEED), expected, "after {elapsed_ms} ms");
        }
    });
}
