//! Requests between the stamp services of a cluster's nodes, which define their contents. Requires
//! [`actors::level::Level::STAMPS`].

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use actors::device::{Command, CommandResponse};
use actors::id::{DeviceKey, NodeId, ShardId, TenantId};
use actors::ports::CallError;
use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::{NodeRequest, RequestService};
use crate::api::ListenerAddresses;

pub type ForwardedResult = Result<CommandResponse, CallError>;

pub trait StampRequestHandler: Send + Sync {
    fn handle(self: Arc<Self>, request: Bytes) -> BoxFuture<'static, Result<Bytes, CallError>>;

    /// Runs the command on the stamp where the device's tenant is active.
    fn forward(self: Arc<Self>, device: DeviceKey, command: Command) -> BoxFuture<'static, ForwardedResult>;

    fn active_listeners(self: Arc<Self>, tenant: TenantId) -> BoxFuture<'static, Option<StampListeners>>;
}

/// Where the clients of another stamp connect.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StampListeners {
    pub cluster_id: String,
    pub shards: u16,
    pub nodes: BTreeMap<NodeId, ListenerAddresses>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StampCall(pub Bytes);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StampReply(pub Bytes);

impl NodeRequest for StampCall {
    type Response = StampReply;

    async fn handle(self, service: &RequestService) -> Result<StampReply, CallError> {
        service.stamp_handler()?.handle(self.0).await.map(StampReply)
    }
}

impl RequestService {
    pub(crate) fn stamp_handler(&self) -> Result<Arc<dyn StampRequestHandler>, CallError> {
        let not_running = CallError::NotLeader {
            shard: ShardId::CATALOG,
            leader: None,
        };
        self.stamps.get().and_then(Weak::upgrade).ok_or(not_running)
    }
}
