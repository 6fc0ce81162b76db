//! Requests about the dead letters of routes. Requires [`Level::DEAD_LETTERS`].

use actors::id::ShardId;
use actors::level::Level;
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::protocol::RequestRejection;
use super::service::barrier;
use super::{NodeRequest, RequestService};
use crate::api::{DeadLetterChange, DeadLetterCounts, DeadLetterPage, DeadLetterQuery, RouteKey};
use crate::feed::{dead_letters, ShardCommand};
use crate::raft::group::{ProposeError, RaftGroup};

/// Sent to the shard leader. Rejected if the dead letter does not exist, or if the device of a new one has been
/// deleted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeDeadLetters {
    pub shard: ShardId,
    pub route: RouteKey,
    pub change: DeadLetterChange,
}

impl NodeRequest for ChangeDeadLetters {
    type Response = Result<(), RequestRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        let Self { shard, route, change } = self;
        if service.router.level.get() < Level::DEAD_LETTERS {
            return Err(CallError::NotLeader { shard, leader: None });
        }
        let handle = service.shard_handle(shard)?;
        let change = ShardCommand::DeadLetters { route, change };
        let committed = handle.group.change_feeds(&change).await.map_err(|error| match error {
            ProposeError::Rejected { leader } => CallError::NotLeader { shard, leader },
            ProposeError::Unknown => CallError::Unknown,
        })?;
        Ok(if committed.mismatched.is_empty() {
            Ok(())
        } else {
            Err(RequestRejection(
                "the dead letter or its device does not exist".to_owned(),
            ))
        })
    }

    fn is_retry_unsafe(&self) -> bool {
        true
    }
}

/// Sent to the shard leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListDeadLetters {
    pub shard: ShardId,
    pub query: DeadLetterQuery,
}

impl NodeRequest for ListDeadLetters {
    type Response = DeadLetterPage;

    async fn handle(self, service: &RequestService) -> Result<DeadLetterPage, CallError> {
        let Self { shard, query } = self;
        let handle = service.shard_handle(shard)?;
        barrier(&handle).await?;
        let read = move || {
            let (space, view) = handle.group.shared.pinned()?;
            dead_letters::page(&*view, space, &query)
        };
        service.scan(read).await
    }
}

/// Counts the dead letters of all routes and tenants.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountDeadLetters {
    /// A linearizable read at this shard's leader. `None`: the applied state of every shard that the node leads.
    pub shard: Option<ShardId>,
}

impl NodeRequest for CountDeadLetters {
    type Response = DeadLetterCounts;

    async fn handle(self, service: &RequestService) -> Result<DeadLetterCounts, CallError> {
        let groups: Vec<RaftGroup> = match self.shard {
            Some(shard) => {
                let handle = service.shard_handle(shard)?;
                barrier(&handle).await?;
                vec![handle.group]
            }
            None => {
                let groups = service.groups().into_iter();
                groups.filter(|group| group.role().leading).collect()
            }
        };
        let counts = groups.iter().flat_map(|group| {
            let counts = group.shared.dead_letter_counts().into_iter();
            counts.map(|count| (group.shard, count))
        });
        Ok(DeadLetterCounts(counts.collect()))
    }
}
