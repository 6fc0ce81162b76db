//! Feeds, consumer groups and their offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use actors::ports::CallError;
use cluster::active_consumers::ActiveConsumers;
use cluster::api::{
    ConditionalCommit, FeedCursor, FeedGroup, FeedGroupKey, FeedPage, FeedPartition, FeedQuery, SessionCommit,
};
use cluster::requests::protocol::RequestRejection;
use futures::future::LocalBoxFuture;

use super::{ClusterTopology, KeyWrapping};

/// Reads feeds and manages consumer groups. A feed has one partition per shard, so consumers also need the topology.
pub trait FeedApi: ClusterTopology {
    /// Whether feeds are enabled.
    fn has_feeds(&self) -> bool;
    fn feed(&self, query: FeedQuery, attempt: usize) -> LocalBoxFuture<'_, Result<FeedPage, CallError>>;
    /// The shard that stores a consumer group's offsets.
    fn shard_of_group(&self, group: &FeedGroupKey) -> ShardId;
    fn set_group_offsets(
        &self,
        group: FeedGroupKey,
        cursors: Option<BTreeMap<FeedPartition, FeedCursor>>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>>;
    fn commit_offsets_if_unchanged(
        &self,
        group: FeedGroupKey,
        commit: ConditionalCommit,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>>;
    fn feed_group(
        &self,
        group: FeedGroupKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Option<FeedGroup>, CallError>>;
    fn feed_groups(
        &self,
        tenant: TenantId,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<(FeedGroupKey, FeedGroup)>, CallError>>;
    fn commit_session(
        &self,
        group: FeedGroupKey,
        commit: SessionCommit,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>>;
    fn check_group_inactive(
        &self,
        group: FeedGroupKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>>;
    fn session_owner(
        &self,
        group: FeedGroupKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Option<String>, CallError>>;
    fn active_consumers(&self) -> ActiveConsumers;
}

impl FeedApi for KeyWrapping {
    fn has_feeds(&self) -> bool {
        self.0.has_feeds()
    }

    fn feed(&self, query: FeedQuery, attempt: usize) -> LocalBoxFuture<'_, Result<FeedPage, CallError>> {
        Box::pin(self.0.feed(query, attempt))
    }

    fn shard_of_group(&self, group: &FeedGroupKey) -> ShardId {
        self.0.shard_of_group(group)
    }

    fn set_group_offsets(
        &self,
        group: FeedGroupKey,
        cursors: Option<BTreeMap<FeedPartition, FeedCursor>>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        Box::pin(self.0.commit_offsets(group, cursors, deadline))
    }

    fn commit_offsets_if_unchanged(
        &self,
        group: FeedGroupKey,
        commit: ConditionalCommit,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        Box::pin(self.0.commit_offsets_if_unchanged(group, commit, deadline))
    }

    fn feed_group(
        &self,
        group: FeedGroupKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Option<FeedGroup>, CallError>> {
        Box::pin(self.0.feed_group(group, deadline))
    }

    fn feed_groups(
        &self,
        tenant: TenantId,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<(FeedGroupKey, FeedGroup)>, CallError>> {
        Box::pin(self.0.feed_groups(tenant, deadline))
    }

    fn commit_session(
        &self,
        group: FeedGroupKey,
        commit: SessionCommit,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        Box::pin(self.0.commit_session(group, commit, deadline))
    }

    fn check_group_inactive(
        &self,
        group: FeedGroupKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        Box::pin(self.0.check_group_inactive(group, deadline))
    }

    fn session_owner(
        &self,
        group: FeedGroupKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Option<String>, CallError>> {
        Box::pin(self.0.session_owner(group, deadline))
    }

    fn active_consumers(&self) -> ActiveConsumers {
        self.0.active_consumers()
    }
}
