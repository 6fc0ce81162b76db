//! Cluster administration: catalog changes, requests to individual nodes and diagnostics.

use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::id::{NodeId, ShardId};
use actors::level::Level;
use actors::ports::CallError;
use cluster::admin::{AdminRejection, AnyAdminRequest, AnyAdminResponse};
use cluster::api::{ClusterStatus, ReplicaStateDigest};
use cluster::metrics_history::{HistoryTier, NodeHistory};
use cluster::requests::protocol::{AnyRequest, RpcResult};
use futures::future::LocalBoxFuture;

use super::{CatalogReader as _, KeyWrapping};
use crate::keys;

/// Changes and inspects the cluster as a whole.
pub trait AdminApi: Send + Sync + 'static {
    fn status(&self) -> LocalBoxFuture<'_, ClusterStatus>;
    /// Metrics history of every node.
    fn history(
        &self,
        tier: HistoryTier,
        after: Option<actors::time::Timestamp>,
    ) -> LocalBoxFuture<'_, Vec<NodeHistory>>;
    fn digest(
        &self,
        shard: ShardId,
        index: Option<u64>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<ReplicaStateDigest>, CallError>>;
    /// `mark` is `(node, draining)`.
    fn set_draining(
        &self,
        by: Option<AuditOrigin>,
        mark: (NodeId, bool),
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<(), CallError>>;
    fn raise_level(&self, by: AuditOrigin, deadline: Duration) -> LocalBoxFuture<'_, Result<Level, CallError>>;
    /// Sends a request to one node. Requests that contain keys must use `admin` instead.
    fn ask(&self, node: NodeId, ask: AnyRequest, deadline: Duration) -> LocalBoxFuture<'_, RpcResult>;
    fn admin(
        &self,
        by: Option<AuditOrigin>,
        ask: AnyAdminRequest,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<AnyAdminResponse, AdminRejection>, CallError>>;
}

impl AdminApi for KeyWrapping {
    fn status(&self) -> LocalBoxFuture<'_, ClusterStatus> {
        Box::pin(self.0.status())
    }

    fn history(
        &self,
        tier: HistoryTier,
        after: Option<actors::time::Timestamp>,
    ) -> LocalBoxFuture<'_, Vec<NodeHistory>> {
        Box::pin(self.0.history(tier, after))
    }

    fn digest(
        &self,
        shard: ShardId,
        index: Option<u64>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<ReplicaStateDigest>, CallError>> {
        Box::pin(self.0.digest(shard, index, deadline))
    }

    fn set_draining(
        &self,
        by: Option<AuditOrigin>,
        mark: (NodeId, bool),
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<(), CallError>> {
        Box::pin(self.0.set_draining(by, mark, deadline))
    }

    fn raise_level(&self, by: AuditOrigin, deadline: Duration) -> LocalBoxFuture<'_, Result<Level, CallError>> {
        Box::pin(self.0.raise_level(by, deadline))
    }

    fn ask(&self, node: NodeId, ask: AnyRequest, deadline: Duration) -> LocalBoxFuture<'_, RpcResult> {
        Box::pin(self.0.send_request(node, ask, deadline))
    }

    fn admin(
        &self,
        by: Option<AuditOrigin>,
        ask: AnyAdminRequest,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<AnyAdminResponse, AdminRejection>, CallError>> {
        Box::pin(async move {
            let protection = self.key_protection();
            let (tenant, name) = keys::key_owner(&ask);
            match keys::wrap_admin_request(protection, ask) {
                Ok(ask) => match self.0.admin(by, ask, deadline).await? {
                    Ok(done) => Ok(keys::unwrap_admin_response(protection, (tenant, &name), done)),
                    Err(denied) => Ok(Err(denied)),
                },
                Err(refusal) => Err(CallError::Refused(refusal)),
            }
        })
    }
}
