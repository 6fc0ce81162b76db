//! Feed reads, which any replica can serve, and consumer group requests, sent to the leader of the group's shard.

use std::collections::BTreeMap;

use actors::id::{ShardId, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::protocol::RequestRejection;
use super::service::barrier;
use super::{NodeRequest, RequestService};
use crate::api::{
    ConditionalCommit, FeedCursor, FeedGroup, FeedGroupKey, FeedPage, FeedPartition, FeedQuery, FeedStart,
    FEED_GROUPS_MAX,
};
use crate::feed::{self, ShardCommand};
use crate::raft::group::{ProposeError, RaftGroup};

/// Reads feed records, long-polling for new ones.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadFeed(pub FeedQuery);

impl NodeRequest for ReadFeed {
    type Response = FeedPage;

    async fn handle(self, service: &RequestService) -> Result<FeedPage, CallError> {
        let Self(mut query) = self;
        let handle = service.shard_handle(query.shard)?;
        ensure_has_state(&handle.group)?;
        if query.from == FeedStart::End {
            // Only the leader knows the end offset.
            barrier(&handle).await?;
        }
        if !service.is_current(&handle.group) {
            query.wait_ms = 0;
        }
        let page = feed::page(&handle.group, &query, &service.feeds).await?;
        // Records are committed, so any replica may return them. Only a current one knows that there are no more.
        if page.runs.is_empty() && !service.is_current(&handle.group) {
            let shard = query.shard;
            return Err(CallError::NotLeader { shard, leader: None });
        }
        if page.from <= page.upcoming {
            return Ok(page);
        }
        // A lagging replica or a newly elected leader may not have applied this offset yet.
        barrier(&handle).await?;
        feed::page(&handle.group, &query, &service.feeds).await
    }
}

/// A replica that has discarded its state would answer as if its shard were empty.
pub(super) fn ensure_has_state(replica: &RaftGroup) -> Result<(), CallError> {
    if replica.is_restored() && replica.applied_index() > 0 {
        Ok(())
    } else {
        Err(CallError::NotLeader {
            shard: replica.shard,
            leader: replica.role().leader,
        })
    }
}

impl RequestService {
    /// Whether this node's replica receives new entries: it leads a majority, or is connected to its leader.
    pub(crate) fn is_current(&self, replica: &RaftGroup) -> bool {
        match replica.role().leader {
            None => false,
            Some(leader) if leader == replica.node => replica.leads(),
            Some(leader) => self
                .router
                .transport()
                .is_some_and(|transport| transport.boot_of(leader).is_some()),
        }
    }
}

/// Commits the offsets of a consumer group, or deletes the group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UpdateGroupOffsets {
    pub shard: ShardId,
    pub group: FeedGroupKey,
    /// `None` deletes the group.
    pub cursors: Option<BTreeMap<FeedPartition, FeedCursor>>,
}

impl NodeRequest for UpdateGroupOffsets {
    type Response = Result<(), RequestRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        let Self { shard, group, cursors } = self;
        let handle = service.shard_handle(shard)?;
        let is_deletion = cursors.is_none();
        let change = match cursors {
            Some(cursors) => {
                let at = service.admin()?.clock.now();
                if service.router.level.get() >= Level::ROUTE_GROUP_SLOTS {
                    ShardCommand::Commit { group, at, cursors }
                } else {
                    ShardCommand::Advance { group, at, cursors }
                }
            }
            None => ShardCommand::DeleteGroup { group },
        };
        Ok(if propose(&handle.group, &change).await? || is_deletion {
            Ok(())
        } else {
            Err(group_limit_reached())
        })
    }
}

/// Requires [`Level::CONDITIONAL_OFFSETS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommitIfUnchanged {
    pub shard: ShardId,
    pub group: FeedGroupKey,
    pub commit: ConditionalCommit,
}

impl NodeRequest for CommitIfUnchanged {
    type Response = Result<(), RequestRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        let Self { shard, group, commit } = self;
        if service.router.level.get() < Level::CONDITIONAL_OFFSETS {
            return Err(CallError::NotLeader { shard, leader: None });
        }
        let handle = service.shard_handle(shard)?;
        let (key, at) = (group.clone(), service.admin()?.clock.now());
        if propose(&handle.group, &ShardCommand::CommitIfUnchanged { group, at, commit }).await? {
            return Ok(Ok(()));
        }
        Ok(Err(match handle.group.shared.feed_group(&key) {
            Some(_) => RequestRejection("the offsets were changed concurrently".to_owned()),
            None => group_limit_reached(),
        }))
    }
}

/// Rejected while the group has Kafka members, whose next commit would undo a reset or a deletion. Requires
/// [`Level::ACTIVE_GROUP_CHECK`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckGroupInactive {
    pub shard: ShardId,
    pub group: FeedGroupKey,
}

impl NodeRequest for CheckGroupInactive {
    type Response = Result<(), RequestRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        let handle = service.shard_handle(self.shard)?;
        barrier(&handle).await?;
        if service.active_consumers.has_members(&self.group) {
            let reason = "the group has active Kafka members, whose next commit would undo the change; stop them \
                          first. A member that crashed is removed after its session.timeout.ms";
            return Ok(Err(RequestRejection(reason.to_owned())));
        }
        Ok(Ok(()))
    }
}

/// Returns whether the shard accepted the committed change.
pub(super) async fn propose(replica: &RaftGroup, change: &ShardCommand) -> Result<bool, CallError> {
    let shard = replica.shard;
    let committed = replica.change_feeds(change).await.map_err(|error| match error {
        ProposeError::Rejected { leader } => CallError::NotLeader { shard, leader },
        ProposeError::Unknown => CallError::Unknown,
    })?;
    if committed.mismatched.is_empty() {
        return Ok(true);
    }
    match change
        .replicated_tenant()
        .and_then(|tenant| replica.shared.tenant_shard(tenant))
    {
        Some((state, _)) if !state.role.accepts_writes() => Err(actors::device::Refusal::TenantInactive.into()),
        _ => Ok(false),
    }
}

pub(super) fn group_limit_reached() -> RequestRejection {
    RequestRejection(format!(
        "the limit of {FEED_GROUPS_MAX} consumer groups is reached; delete one with `holdfast group delete GROUP`"
    ))
}

/// Lists the offsets of the tenant's consumer groups that are stored in this shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListGroups {
    pub shard: ShardId,
    pub tenant: TenantId,
    /// Restricts the result to the group with this name.
    pub name: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerGroupList(pub Vec<(FeedGroupKey, FeedGroup)>);

impl NodeRequest for ListGroups {
    type Response = ConsumerGroupList;

    async fn handle(self, service: &RequestService) -> Result<ConsumerGroupList, CallError> {
        let Self { shard, tenant, name } = self;
        let handle = service.shard_handle(shard)?;
        barrier(&handle).await?;
        let shared = &handle.group.shared;
        let mut groups: Vec<_> = match name {
            None => shared.feed_groups(tenant),
            Some(name) => {
                let key = FeedGroupKey { tenant, name };
                let group = shared.feed_group(&key);
                group.map(|group| (key, group)).into_iter().collect()
            }
        };
        for (_, group) in &mut groups {
            group.remove_unset_cursors();
        }
        Ok(ConsumerGroupList(groups))
    }
}
