//! A shard never decides with an older catalog than it has already used.

use std::rc::Rc;
use std::sync::Arc;

use actors::device::{Command, CommandResponse};
use actors::level::{CurrentLevel, Level};
use actors::ports::{EventJournal as _, ReplyTo, Submission};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::freshness::{CatalogVersion, Freshness};
use crate::raft::group::{seeded, RaftGroup};
use crate::shard::fence::CatalogFence;
use crate::shard::journal::ShardJournal;
use crate::testing::fleet::{device, TestFleet};
use crate::testing::replicas::TestReplicaSet;
use crate::testing::run;

fn version(jobs: u64) -> CatalogVersion {
    CatalogVersion {
        jobs,
        ..CatalogVersion::default()
    }
}

/// A node with a valid lease and this version.
fn node(jobs: u64) -> Arc<Freshness> {
    let freshness = Arc::<Freshness>::default();
    freshness.install(version(jobs), || {});
    freshness.confirm(Instant::now() - std::time::Duration::from_millis(1));
    freshness.update(false);
    freshness
}

fn fence_at(group: &RaftGroup, node: &Arc<Freshness>, level: Level) -> CatalogFence {
    let current = Arc::<CurrentLevel>::default();
    current.raise(level);
    CatalogFence::read(&group.shared, node.clone(), current).unwrap()
}

fn fence(group: &RaftGroup, node: &Arc<Freshness>) -> CatalogFence {
    fence_at(group, node, Level::CATALOG_FENCE)
}

/// Registers a device as a leader with this fence; returns the number of log entries that it took.
async fn write(group: &RaftGroup, fence: CatalogFence, name: &str) -> u64 {
    group.barrier().await.unwrap();
    let before = group.applied_index();
    let journal = ShardJournal::new(group.clone(), Arc::default(), Rc::new(|_| {}));
    journal.set_fence(Rc::new(fence));
    let (_stop, stopped) = watch::channel(false);
    tokio::task::spawn_local(seeded(1, journal.clone().run(stopped)));
    let item = TestFleet::default()
        .decide(&device(name), &Command::register())
        .unwrap();
    let (tx, rx) = oneshot::channel();
    journal.submit(Submission {
        key: item.key,
        prev_version: item.prev_version,
        at: item.at,
        events: item.events,
        outcome: Ok(CommandResponse::Done),
        reply: ReplyTo::new(move |result| drop(tx.send(result))),
        downlinks: Vec::new(),
        duplicates: Vec::new(),
    });
    rx.await.unwrap().unwrap();
    group.applied_index() - before
}

#[test]
fn leader_with_older_catalog_waits_for_recorded_version() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let group = replicas.leader().await.group.clone();
        assert_eq!(write(&group, fence(&group, &node(5)), "a").await, 2);
        assert_eq!(write(&group, fence(&group, &node(5)), "b").await, 1, "recorded once");
        let stale = node(4);
        let closed = fence(&group, &stale);
        assert!(!closed.is_open(), "a valid lease is not enough");
        stale.install(version(5), || {});
        assert!(closed.is_open());
    });
}

#[test]
fn a_version_from_another_history_does_not_block_the_shard() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let group = replicas.leader().await.group.clone();
        write(&group, fence(&group, &node(9)), "a").await;
        let copied = node(2);
        let waiting = fence(&group, &copied);
        copied.confirm(Instant::now());
        assert!(waiting.is_open());
        write(&group, waiting, "b").await;
        assert!(fence(&group, &node(2)).is_open() && !fence(&group, &node(1)).is_open());
        group.shared.write_back().unwrap();
        crate::services::backup::finalize::clear_rows(&group.shared).unwrap();
        assert!(fence(&group, &node(1)).is_open(), "a restored shard has no fence");
    });
}

#[test]
fn nothing_is_recorded_while_an_older_release_may_be_a_replica() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let group = replicas.leader().await.group.clone();
        assert_eq!(write(&group, fence_at(&group, &node(5), Level(1)), "a").await, 1);
    });
}
