//! Feeds and how far consumer groups have come with them.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::{NodeId, ShardId, TenantId};
use actors::ports::CallError;

use super::Cluster;
use crate::api::{Doors, FeedCursor, FeedGroup, FeedGroupKey, FeedPage, FeedPart, FeedQuery, SessionCommit};
use crate::feed::WAIT_MAX;
use crate::fitness::Reason;
use crate::requests::consumer_sessions::{CommitSession, ReadSessionOwner};
use crate::requests::feed::{CheckGroupInactive, ListGroups, MoveGroup, ReadFeed};
use crate::requests::node::TellDoors;
use crate::requests::protocol::Refused;
use crate::shard::live::tells;

/// How much longer than it waits a replica may take to answer.
const GRACE: Duration = Duration::from_secs(5);
/// For a node to say where it takes clients in.
const DOORS_DEADLINE: Duration = Duration::from_secs(1);

impl Cluster {
    /// Whether shards write feeds: they are turned on, and all nodes can read them.
    pub fn has_feeds(&self) -> bool {
        crate::feed::are_written(&self.running.config, self.level())
    }

    /// Whether this node is current enough to authenticate consumers and serve feeds. If not, they use another node.
    pub fn serves_readers(&self) -> bool {
        let fitness = &self.running.peers.fitness;
        let reasons = [Reason::Isolated, Reason::Removed, Reason::Quarantined];
        self.caught_up() && !reasons.into_iter().any(|reason| fitness.has(reason))
    }

    /// The next records of a feed: from this node's replica, or from a peer's where none is here. `attempt` counts
    /// failures in a row, so that another peer is asked.
    ///
    /// # Errors
    /// `NotLeader` or `Unknown`: no current replica answered; ask again.
    pub async fn feed(&self, query: FeedQuery, attempt: usize) -> Result<FeedPage, CallError> {
        let node = self.replica_of(query.shard, attempt)?;
        let deadline = Duration::from_millis(query.wait_ms).min(WAIT_MAX) + GRACE;
        let asking = &self.running.asking;
        match asking.node(node, ReadFeed(query.clone()), deadline).await {
            // A replica that is behind does not know what comes after its end.
            Err(CallError::NotLeader {
                leader: Some(leader), ..
            }) if leader != node => asking.node(leader, ReadFeed(query), deadline).await,
            told => told,
        }
    }

    /// The shard that keeps how far a group has come. Its leader coordinates the group.
    pub fn shard_of_group(&self, group: &FeedGroupKey) -> ShardId {
        group.shard(self.shard_count())
    }

    /// Notes how far a group has come; `None` forgets it.
    ///
    /// # Errors
    /// `NotLeader` or `Unknown`: it may not be noted. `Refused`: there are too many groups.
    pub async fn move_group(
        &self,
        group: FeedGroupKey,
        cursors: Option<BTreeMap<FeedPart, FeedCursor>>,
        deadline: Duration,
    ) -> Result<Result<(), Refused>, CallError> {
        let shard = self.shard_of_group(&group);
        let ask = MoveGroup { shard, group, cursors };
        self.running.asking.leader(shard, ask, deadline).await
    }

    /// How far a group has come; `None`: nobody has heard of it.
    ///
    /// # Errors
    /// `NotLeader` or `Unknown`: the shard did not answer in time.
    pub async fn feed_group(&self, group: FeedGroupKey, deadline: Duration) -> Result<Option<FeedGroup>, CallError> {
        let shard = self.shard_of_group(&group);
        let ask = ListGroups {
            shard,
            tenant: group.tenant,
            name: Some(group.name),
        };
        let told = self.running.asking.leader(shard, ask, deadline).await?;
        Ok(told.0.into_iter().next().map(|(_, group)| group))
    }

    /// Needs [`actors::level::Level::ACTIVE_GROUP_CHECK`].
    ///
    /// # Errors
    /// As [`Self::feed_group`]. `Refused`: the group has Kafka members.
    pub async fn check_group_inactive(
        &self,
        group: FeedGroupKey,
        deadline: Duration,
    ) -> Result<Result<(), Refused>, CallError> {
        let shard = self.shard_of_group(&group);
        let request = CheckGroupInactive { shard, group };
        self.running.asking.leader(shard, request, deadline).await
    }

    /// Commits the offsets of a session. Needs [`actors::level::Level::CONSUMER_SESSIONS`].
    ///
    /// # Errors
    /// As [`Self::move_group`]; also `Refused` if the connection no longer holds the session.
    pub async fn commit_session(
        &self,
        group: FeedGroupKey,
        commit: SessionCommit,
        deadline: Duration,
    ) -> Result<Result<(), Refused>, CallError> {
        let shard = self.shard_of_group(&group);
        let request = CommitSession { shard, group, commit };
        self.running.asking.leader(shard, request, deadline).await
    }

    /// `None`: the group has no owner. Needs [`actors::level::Level::CONSUMER_SESSIONS`].
    ///
    /// # Errors
    /// As [`Self::feed_group`].
    pub async fn session_owner(&self, group: FeedGroupKey, deadline: Duration) -> Result<Option<String>, CallError> {
        let shard = self.shard_of_group(&group);
        let request = ReadSessionOwner { shard, group };
        Ok(self.running.asking.leader(shard, request, deadline).await?.0)
    }

    /// All groups of a tenant, by name.
    ///
    /// # Errors
    /// As [`Self::feed_group`]; nothing is told of a part.
    pub async fn feed_groups(
        &self,
        tenant: TenantId,
        deadline: Duration,
    ) -> Result<Vec<(FeedGroupKey, FeedGroup)>, CallError> {
        let asks = (0..self.shard_count()).map(ShardId).map(|shard| {
            let ask = ListGroups {
                shard,
                tenant,
                name: None,
            };
            self.running.asking.leader(shard, ask, deadline)
        });
        let told = futures::future::try_join_all(asks).await?;
        let mut groups: Vec<_> = told.into_iter().flat_map(|told| told.0).collect();
        groups.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(groups)
    }

    /// What other nodes tell their clients of this one. Said once.
    pub fn set_doors(&self, doors: Doors) {
        let _ = self.running.service.doors.set(doors);
    }

    /// Where this node and those that it is connected to take clients in.
    pub async fn doors(&self) -> BTreeMap<NodeId, Doors> {
        let running = &self.running;
        let nodes = running
            .catalog
            .borrow()
            .present()
            .map(|(node, _)| node)
            .collect::<Vec<_>>();
        let is_here = |node: &NodeId| *node == running.me.node || running.peers.is_connected(*node);
        let asks = nodes.into_iter().filter(is_here).map(|node| async move {
            let told = running.asking.node(node, TellDoors, DOORS_DEADLINE).await;
            Some((node, told.ok()?))
        });
        futures::future::join_all(asks).await.into_iter().flatten().collect()
    }

    /// A node with a voting replica of the shard: this one if it is current, or else a connected one.
    /// A stale local replica is the last resort.
    ///
    /// # Errors
    /// `NotLeader`: there is none.
    pub(super) fn replica_of(&self, shard: ShardId, attempt: usize) -> Result<NodeId, CallError> {
        let running = &self.running;
        let me = running.me.node;
        let local = running.router.handle(shard).filter(|handle| tells(&handle.group));
        if local
            .as_ref()
            .is_some_and(|handle| running.service.is_current(&handle.group))
        {
            return Ok(me);
        }
        let catalog = running.catalog.borrow().clone();
        let voters = catalog.placement(shard).map(|p| p.voters.clone()).unwrap_or_default();
        let connected: Vec<NodeId> = voters
            .into_iter()
            .filter(|node| *node != me && running.peers.is_connected(*node))
            .collect();
        let turn = usize::try_from(me).unwrap_or_default().wrapping_add(attempt);
        let peer = connected.get(turn % connected.len().max(1)).copied();
        let unreached = CallError::NotLeader { shard, leader: None };
        peer.or(local.map(|_| me)).ok_or(unreached)
    }
}
