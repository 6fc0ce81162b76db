//! Cluster API for reading feeds and managing consumer group offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::{NodeId, ShardId, TenantId};
use actors::ports::CallError;

use crate::api::{
    ConditionalCommit, FeedCursor, FeedGroup, FeedGroupKey, FeedPage, FeedPartition, FeedQuery, FeedStart,
    ListenerAddresses, SessionCommit,
};
use crate::feed::WAIT_MAX;
use crate::fitness::UnhealthyReason;
use crate::handle::Cluster;
use crate::requests::consumer_sessions::{CommitSession, ReadSessionOwner};
use crate::requests::feed::{CheckGroupInactive, CommitIfUnchanged, ListGroups, ReadFeed, UpdateGroupOffsets};
use crate::requests::node::GetListenerAddresses;
use crate::requests::protocol::RequestRejection;
use crate::shard::live::serves_watchers;

/// Time allowed for a response in addition to the long-poll time.
const GRACE: Duration = Duration::from_secs(5);
/// Timeout for asking another replica for records that were trimmed here.
const OTHER_REPLICA_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for fetching a node's listener addresses.
const LISTENERS_TIMEOUT: Duration = Duration::from_secs(1);

impl Cluster {
    /// Whether feeds are enabled and supported by all nodes.
    pub fn has_feeds(&self) -> bool {
        crate::feed::are_enabled(&self.running.config, self.level())
    }

    /// Whether this node is current enough to authenticate consumers and serve feeds. If not, they use another node.
    pub fn serves_readers(&self) -> bool {
        let fitness = &self.running.peers.health;
        let reasons = [
            UnhealthyReason::Isolated,
            UnhealthyReason::Removed,
            UnhealthyReason::Quarantined,
        ];
        self.caught_up() && !reasons.into_iter().any(|reason| fitness.has(reason))
    }

    /// Reads the next records of a feed from the local replica, or from a peer if there is none. `attempt` counts
    /// consecutive failures and selects a different peer.
    ///
    /// # Errors
    /// `NotLeader` or `Unknown` if no current replica responded. The caller should retry.
    pub async fn feed(&self, query: FeedQuery, attempt: usize) -> Result<FeedPage, CallError> {
        let node = self.replica_of(query.shard, attempt)?;
        let deadline = Duration::from_millis(query.wait_ms).min(WAIT_MAX) + GRACE;
        let rpc = &self.running.rpc;
        let page = match rpc.node(node, ReadFeed(query.clone()), deadline).await {
            // A lagging replica cannot serve offsets beyond its end.
            Err(CallError::NotLeader {
                leader: Some(leader), ..
            }) if leader != node => rpc.node(leader, ReadFeed(query.clone()), deadline).await,
            response => response,
        }?;
        let may_skip = match query.from {
            FeedStart::Number(from) => from < page.oldest,
            FeedStart::Oldest | FeedStart::Time(_) => page.oldest > 0,
            FeedStart::End | FeedStart::Backlog(_) => false,
        };
        Ok(if may_skip {
            Box::pin(self.least_trimmed(query, node, page)).await
        } else {
            page
        })
    }

    /// Replaces the `page` of `node` if another replica retains older records, as one with more disk space does.
    async fn least_trimmed(&self, query: FeedQuery, node: NodeId, page: FeedPage) -> FeedPage {
        let query = FeedQuery { wait_ms: 0, ..query };
        let read = |other| {
            self.running
                .rpc
                .node(other, ReadFeed(query.clone()), OTHER_REPLICA_TIMEOUT)
        };
        let reads: Vec<_> = self.other_voters(query.shard, node).into_iter().map(read).collect();
        earliest_page(page, futures::future::join_all(reads).await.into_iter().flatten())
    }

    /// The connected voters of a shard, except `node`.
    fn other_voters(&self, shard: ShardId, node: NodeId) -> Vec<NodeId> {
        let catalog = self.running.catalog.borrow().clone();
        let mut voters = catalog.placement(shard).map(|it| it.voters.clone()).unwrap_or_default();
        voters.retain(|other| *other != node && self.running.peers.is_connected(*other));
        voters
    }

    /// The shard that stores a group's offsets. Its leader coordinates the group.
    pub fn shard_of_group(&self, group: &FeedGroupKey) -> ShardId {
        group.shard(self.shard_map())
    }

    /// Commits a group's offsets, or deletes the group if `cursors` is `None`.
    ///
    /// # Errors
    /// `NotLeader` or `Unknown` if the commit may not have been applied. `RequestRejection` if there are too many
    /// groups.
    pub async fn commit_offsets(
        &self,
        group: FeedGroupKey,
        cursors: Option<BTreeMap<FeedPartition, FeedCursor>>,
        deadline: Duration,
    ) -> Result<Result<(), RequestRejection>, CallError> {
        let shard = self.shard_of_group(&group);
        let request = UpdateGroupOffsets { shard, group, cursors };
        self.running.rpc.leader(shard, request, deadline).await
    }

    /// Commits a group's offsets unless they have changed since they were read. Below
    /// [`actors::level::Level::CONDITIONAL_OFFSETS`], commits them unconditionally.
    ///
    /// # Errors
    /// As [`Self::commit_offsets`]; also `RequestRejection` if they have changed.
    pub async fn commit_offsets_if_unchanged(
        &self,
        group: FeedGroupKey,
        commit: ConditionalCommit,
        deadline: Duration,
    ) -> Result<Result<(), RequestRejection>, CallError> {
        if self.level() < actors::level::Level::CONDITIONAL_OFFSETS {
            return self.commit_offsets(group, Some(commit.cursors), deadline).await;
        }
        let shard = self.shard_of_group(&group);
        let request = CommitIfUnchanged { shard, group, commit };
        self.running.rpc.leader(shard, request, deadline).await
    }

    /// Reads a group's committed offsets. `None` if the group does not exist.
    pub async fn feed_group(&self, group: FeedGroupKey, deadline: Duration) -> Result<Option<FeedGroup>, CallError> {
        let shard = self.shard_of_group(&group);
        let request = ListGroups {
            shard,
            tenant: group.tenant,
            name: Some(group.name),
        };
        let response = self.running.rpc.leader(shard, request, deadline).await?;
        Ok(response.0.into_iter().next().map(|(_, group)| group))
    }

    /// Needs [`actors::level::Level::ACTIVE_GROUP_CHECK`].
    ///
    /// # Errors
    /// As [`Self::feed_group`]. `RequestRejection`: the group has Kafka members.
    pub async fn check_group_inactive(
        &self,
        group: FeedGroupKey,
        deadline: Duration,
    ) -> Result<Result<(), RequestRejection>, CallError> {
        let shard = self.shard_of_group(&group);
        let request = CheckGroupInactive { shard, group };
        self.running.rpc.leader(shard, request, deadline).await
    }

    /// Commits the offsets of a session. Needs [`actors::level::Level::CONSUMER_SESSIONS`].
    ///
    /// # Errors
    /// As [`Self::commit_offsets`]; also `RequestRejection` if the connection no longer holds the session.
    pub async fn commit_session(
        &self,
        group: FeedGroupKey,
        commit: SessionCommit,
        deadline: Duration,
    ) -> Result<Result<(), RequestRejection>, CallError> {
        let shard = self.shard_of_group(&group);
        let request = CommitSession { shard, group, commit };
        self.running.rpc.leader(shard, request, deadline).await
    }

    /// `None`: the group has no owner. Needs [`actors::level::Level::CONSUMER_SESSIONS`].
    pub async fn session_owner(&self, group: FeedGroupKey, deadline: Duration) -> Result<Option<String>, CallError> {
        let shard = self.shard_of_group(&group);
        let request = ReadSessionOwner { shard, group };
        Ok(self.running.rpc.leader(shard, request, deadline).await?.0)
    }

    /// All groups of a tenant, sorted by name.
    ///
    /// # Errors
    /// See [`Self::feed_group`]. Partial results are never returned.
    pub async fn feed_groups(
        &self,
        tenant: TenantId,
        deadline: Duration,
    ) -> Result<Vec<(FeedGroupKey, FeedGroup)>, CallError> {
        let requests = self.shard_map().shards().map(|shard| {
            let request = ListGroups {
                shard,
                tenant,
                name: None,
            };
            (shard, request)
        });
        let response = self.running.rpc.all_leaders(requests, deadline).await?;
        let mut groups: Vec<_> = response.into_iter().flat_map(|response| response.0).collect();
        groups.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(groups)
    }

    /// Sets the listener addresses that other nodes advertise for this one. Only the first call has an effect.
    pub fn set_listener_addresses(&self, addresses: ListenerAddresses) {
        let _ = self.running.service.listeners.set(addresses);
    }

    /// The listener addresses of this node and all connected nodes.
    pub async fn listener_addresses(&self) -> BTreeMap<NodeId, ListenerAddresses> {
        let running = &self.running;
        let nodes = running
            .catalog
            .borrow()
            .present()
            .map(|(node, _)| node)
            .collect::<Vec<_>>();
        let is_reachable = |node: &NodeId| *node == running.me.node || running.peers.is_connected(*node);
        let requests = nodes.into_iter().filter(is_reachable).map(|node| async move {
            let response = running.rpc.node(node, GetListenerAddresses, LISTENERS_TIMEOUT).await;
            Some((node, response.ok()?))
        });
        futures::future::join_all(requests)
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// A node with a voting replica of the shard: this one if it is current, or else a connected one.
    /// A stale local replica is the last resort.
    pub(super) fn replica_of(&self, shard: ShardId, attempt: usize) -> Result<NodeId, CallError> {
        let running = &self.running;
        let me = running.me.node;
        let local = running
            .router
            .handle(shard)
            .filter(|handle| serves_watchers(&handle.group));
        if local
            .as_ref()
            .is_some_and(|handle| running.service.is_current(&handle.group))
        {
            return Ok(me);
        }
        let connected = self.other_voters(shard, me);
        let turn = usize::try_from(me).unwrap_or_default().wrapping_add(attempt);
        let peer = connected.get(turn % connected.len().max(1)).copied();
        let no_replica = CallError::NotLeader { shard, leader: None };
        peer.or(local.map(|_| me)).ok_or(no_replica)
    }
}

/// The page that starts first. A lagging replica must neither leave a gap before `page` nor report its stale end.
fn earliest_page(page: FeedPage, others: impl Iterator<Item = FeedPage>) -> FeedPage {
    let older = others.filter(|other| other.from < page.oldest && page.oldest <= other.end);
    match older.min_by_key(|other| other.from) {
        Some(other) => FeedPage {
            end: page.end.max(other.end),
            upcoming: page.upcoming.max(other.upcoming),
            ..other
        },
        None => page,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_records_of_another_replica_leave_no_gap_and_no_stale_end() {
        let page = |(from, end)| FeedPage {
            oldest: from,
            from,
            end,
            upcoming: end,
            runs: Vec::new(),
        };
        for (others, expected) in [
            (vec![], (50, 90)),
            (vec![(60, 95)], (50, 90)),
            (vec![(20, 90), (10, 95)], (10, 95)),
            (vec![(10, 50)], (10, 90)),
            (vec![(10, 49)], (50, 90)),
        ] {
            assert_eq!(
                earliest_page(page((50, 90)), others.into_iter().map(page)),
                page(expected)
            );
        }
    }
}
