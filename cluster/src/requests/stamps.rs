//! Requests between the stamp services of a cluster's nodes, which define their contents. Requires
//! [`actors::level::Level::STAMPS`].

use std::sync::Arc;

use actors::id::ShardId;
use actors::ports::CallError;
use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::{NodeRequest, RequestService};

pub trait StampRequestHandler: Send + Sync {
    fn handle(self: Arc<Self>, request: Bytes) -> BoxFuture<'static, Result<Bytes, CallError>>;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StampCall(pub Bytes);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StampReply(pub Bytes);

impl NodeRequest for StampCall {
    type Response = StampReply;

    async fn handle(self, service: &RequestService) -> Result<StampReply, CallError> {
        let not_running = CallError::NotLeader {
            shard: ShardId::CATALOG,
            leader: None,
        };
        let handler = service
            .stamps
            .get()
            .and_then(std::sync::Weak::upgrade)
            .ok_or(not_running)?;
        handler.handle(self.0).await.map(StampReply)
    }
}
