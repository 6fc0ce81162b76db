//! Sends a [`NodeRequest`] to the responsible node, which may be this one, and retries while that is known to be safe.

use std::sync::Arc;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::ports::CallError;
use actors::wire::codec;
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::protocol::{AnyRequest, RpcResult};
use super::{NodeRequest, RequestService};
use crate::router::protocol::WireFormat;
use crate::router::Router;
use crate::transport::SendError;

const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub struct RpcClient {
    pub(crate) router: Arc<Router>,
    pub(crate) service: Arc<RequestService>,
}

impl RpcClient {
    /// Sends a request to one node, without retries.
    ///
    /// # Errors
    /// `NotLeader` if the node was not reached, `Unknown` if no response arrived.
    pub async fn node<R: NodeRequest>(
        &self,
        node: NodeId,
        request: R,
        deadline: Duration,
    ) -> Result<R::Response, CallError> {
        let response = self.any(node, request.into(), deadline).await?;
        // A response of another type means a newer peer or corruption.
        response.try_into().map_err(|_| CallError::Unknown)
    }

    /// Like [`Self::node`], for an untyped request. Boxed, so that calling crates do not compile the codecs again.
    #[inline(never)]
    pub fn any(&self, node: NodeId, request: AnyRequest, deadline: Duration) -> BoxFuture<'_, RpcResult> {
        Box::pin(self.send(node, request, deadline))
    }

    async fn send(&self, node: NodeId, request: AnyRequest, deadline: Duration) -> RpcResult {
        if node == self.router.node {
            let result = tokio::time::timeout(deadline, request.answer(&self.service)).await;
            return result.unwrap_or(Err(CallError::Unknown));
        }
        let not_sent = CallError::NotLeader {
            shard: ShardId::CATALOG,
            leader: None,
        };
        let Some(transport) = self.router.transport() else {
            return Err(not_sent);
        };
        let form = WireFormat::at(self.router.level.get());
        let (class, body) = (request.class(), Bytes::from(codec::encode(&request)));
        let result = transport.request(node, class, form.request_kind(), body, deadline);
        match result.await {
            Ok(bytes) => form.decode_response(&bytes).unwrap_or(Err(CallError::Unknown)),
            Err(SendError::NotSent(_)) => Err(not_sent),
            Err(SendError::NoResponse(_)) => Err(CallError::Unknown),
        }
    }

    /// Cycles through this node and its peers. Any node that knows the leader returns a hint.
    fn round_robin_node(&self, turn: usize) -> NodeId {
        let peers = self
            .router
            .transport()
            .map(crate::transport::Transport::peers)
            .unwrap_or_default();
        match turn % (peers.len() + 1) {
            0 => self.router.node,
            at => peers[at - 1],
        }
    }

    /// Sends a request to the leader of `shard`, following leader hints until `deadline`. A request that is unsafe to
    /// retry is not sent again after `Unknown`.
    ///
    /// # Errors
    /// The last error encountered.
    pub async fn leader<R: NodeRequest>(
        &self,
        shard: ShardId,
        request: R,
        deadline: Duration,
    ) -> Result<R::Response, CallError> {
        let end = Instant::now() + deadline;
        let mut hint = None;
        let mut probes = 0;
        loop {
            let remaining = end.saturating_duration_since(Instant::now());
            let leader = hint.take().or_else(|| self.router.leader(shard)).unwrap_or_else(|| {
                probes += 1;
                self.round_robin_node(probes - 1)
            });
            // A paused leader must not consume the entire deadline.
            let attempt = remaining.min(Duration::from_secs(3));
            let error = match self.node(leader, request.clone(), attempt).await {
                Ok(response) => return Ok(response),
                Err(CallError::Unknown) if request.is_retry_unsafe() => return Err(CallError::Unknown),
                Err(
                    error @ CallError::NotLeader {
                        leader: Some(other), ..
                    },
                ) if other != leader => {
                    hint = Some(other);
                    error
                }
                Err(error @ (CallError::NotLeader { .. } | CallError::Unknown | CallError::Overloaded { .. })) => error,
                Err(error) => return Err(error),
            };
            if Instant::now() + RETRY_PAUSE >= end {
                return Err(error);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
