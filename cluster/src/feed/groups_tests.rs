//! Tests for consumer group limits, session fencing and session expiry on a replica.

use std::collections::BTreeMap;

use actors::feed::FeedTopic;
use actors::id::TenantId;
use actors::time::Timestamp;

use super::ShardCommand;
use crate::api::{
    ConditionalCommit, FeedCursor, FeedGroup, FeedGroupKey, FeedPartition, SessionAction, SessionCommit,
    FEED_GROUPS_MAX,
};
use crate::raft::group::RaftGroup;
use crate::testing::replicas::TestReplicaSet;
use crate::testing::{run, SHARD};

const PART: FeedPartition = (FeedTopic::Telemetry, SHARD);
const MONTH_MS: u64 = 30 * 24 * 3600 * 1000;

fn key(name: &str) -> FeedGroupKey {
    FeedGroupKey {
        tenant: TenantId(2),
        name: name.to_owned(),
    }
}

fn cursors(next: u64) -> BTreeMap<FeedPartition, FeedCursor> {
    let metadata = String::new();
    BTreeMap::from([(PART, FeedCursor { next, metadata })])
}

fn commit(name: &str, at: u64) -> ShardCommand {
    ShardCommand::Commit {
        group: key(name),
        at: Timestamp(at),
        cursors: cursors(1),
    }
}

/// At second 1. The offset is the connection's number.
fn session(name: &str, action: SessionAction, connection: u64, ttl_secs: Option<u64>) -> ShardCommand {
    ShardCommand::CommitSession {
        group: key(name),
        at: Timestamp(1_000),
        commit: SessionCommit {
            action,
            owner: format!("token:{connection}"),
            connection,
            ttl_secs,
            cursors: cursors(connection),
        },
    }
}

async fn accepts(replica: &RaftGroup, change: ShardCommand) -> bool {
    replica.change_feeds(&change).await.unwrap().mismatched.is_empty()
}

#[test]
fn conditional_commit_does_not_undo_a_reset() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let replica = &replicas.leader().await.group;
        let read = || replica.shared.feed_group(&key("route/a")).unwrap_or_default();
        let advance = |from: &FeedGroup, next| ShardCommand::CommitIfUnchanged {
            group: key("route/a"),
            at: Timestamp(1_000),
            commit: ConditionalCommit::new(from, cursors(next)),
        };
        let missing = read();
        assert!(accepts(replica, advance(&missing, 50)).await);
        assert!(!accepts(replica, advance(&missing, 60)).await);

        let before_reset = read();
        assert!(accepts(replica, commit("route/a", 2_000)).await);
        assert!(!accepts(replica, advance(&before_reset, 70)).await);
        assert_eq!(read().cursors, cursors(1));
        assert!(accepts(replica, advance(&read(), 2)).await);
        assert_eq!(read().cursors, cursors(2));
    });
}

#[test]
fn consumers_neither_take_nor_evict_the_slots_of_routes() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let replica = &replicas.leader().await.group;
        assert!(accepts(replica, commit("route/idle", 0)).await);
        for number in 0..FEED_GROUPS_MAX {
            assert!(accepts(replica, commit(&format!("g{number}"), 1_000)).await);
        }
        assert!(!accepts(replica, commit("late", 2_000)).await);
        assert!(!accepts(replica, session("mqtt/late", SessionAction::Open, 1, None)).await);
        assert_eq!(replica.shared.consumer_session(&key("mqtt/late")), None);
        assert!(accepts(replica, commit("route/new", 2_000)).await);

        assert!(accepts(replica, commit("late", MONTH_MS)).await);
        assert!(replica.shared.feed_group(&key("route/idle")).is_some());

        // Below feature level 2 every replica must decide as the previous release does.
        let advance = ShardCommand::Advance {
            group: key("route/old"),
            at: Timestamp(2_000),
            cursors: cursors(1),
        };
        assert!(!accepts(replica, advance).await);
    });
}

#[test]
fn only_the_connection_that_holds_a_session_commits() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let leader = replicas.leader().await;
        for (action, connection, ttl_secs, expected) in [
            (SessionAction::Renew, 1, None, false),
            (SessionAction::Open, 1, None, true),
            (SessionAction::Open, 2, None, true),
            (SessionAction::Renew, 1, None, false),
            (SessionAction::Close, 1, Some(0), false),
            (SessionAction::Renew, 2, Some(95), true),
            (SessionAction::Close, 2, Some(5), true),
            (SessionAction::Renew, 2, Some(95), false),
        ] {
            let accepted = accepts(&leader.group, session("mqtt/a", action, connection, ttl_secs)).await;
            assert_eq!(accepted, expected, "{action:?} by {connection}");
        }
        leader.group.shared.write_back().unwrap();
        let reopened = replicas.reopen(leader).await;
        let stored = reopened.shared.consumer_session(&key("mqtt/a")).unwrap();
        assert_eq!((stored.owner.as_str(), stored.ttl_secs), ("token:2", Some(5)));
        assert_eq!(reopened.shared.feed_group(&key("mqtt/a")).unwrap().cursors, cursors(2));
    });
}

#[test]
fn a_session_expires_after_its_ttl_but_not_during_a_restore_pause() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let leader = replicas.leader().await;
        let replica = &leader.group;
        assert!(accepts(replica, session("mqtt/short", SessionAction::Open, 1, Some(5))).await);
        assert!(accepts(replica, session("mqtt/forever", SessionAction::Open, 2, None)).await);
        replica.shared.write_back().unwrap();
        for (now, counted_from, remaining) in [(5_999, 0, 2), (MONTH_MS, MONTH_MS, 2), (6_000, 0, 1), (MONTH_MS, 0, 1)]
        {
            let (now, counted_from) = (Timestamp(now), Timestamp(counted_from));
            assert!(accepts(replica, ShardCommand::ExpireSessions { now, counted_from }).await);
            assert_eq!(replica.shared.feed_groups(TenantId(2)).len(), remaining, "{now:?}");
        }
        replica.shared.write_back().unwrap();
        let reopened = replicas.reopen(leader).await;
        assert_eq!(reopened.shared.feed_group(&key("mqtt/short")), None);
        assert_eq!(reopened.shared.consumer_session(&key("mqtt/short")), None);
    });
}
