//! Requests about consumer sessions, sent to the leader of the group's shard. Requires [`Level::CONSUMER_SESSIONS`].

use actors::id::ShardId;
use actors::level::Level;
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::feed::{group_limit_reached, propose};
use super::protocol::RequestRejection;
use super::service::barrier;
use super::{NodeRequest, RequestService};
use crate::api::{FeedGroupKey, SessionAction, SessionCommit};
use crate::feed::ShardCommand;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommitSession {
    pub shard: ShardId,
    pub group: FeedGroupKey,
    pub commit: SessionCommit,
}

impl NodeRequest for CommitSession {
    type Response = Result<(), RequestRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        let Self { shard, group, commit } = self;
        if service.router.level.get() < Level::CONSUMER_SESSIONS {
            return Err(CallError::NotLeader { shard, leader: None });
        }
        let handle = service.shard_handle(shard)?;
        let (action, at) = (commit.action, service.admin()?.clock.now());
        let change = ShardCommand::CommitSession { group, at, commit };
        Ok(match (propose(&handle.group, &change).await?, action) {
            (true, _) => Ok(()),
            (false, SessionAction::Open) => Err(group_limit_reached()),
            (false, _) => Err(RequestRejection("the session was taken over or deleted".to_owned())),
        })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadSessionOwner {
    pub shard: ShardId,
    pub group: FeedGroupKey,
}

/// `None`: the group does not exist, or has no owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOwner(pub Option<String>);

impl NodeRequest for ReadSessionOwner {
    type Response = SessionOwner;

    async fn handle(self, service: &RequestService) -> Result<SessionOwner, CallError> {
        let handle = service.shard_handle(self.shard)?;
        barrier(&handle).await?;
        let session = handle.group.shared.consumer_session(&self.group);
        Ok(SessionOwner(session.map(|session| session.owner)))
    }
}
