//! Access to the audit log.

use std::time::Duration;

use actors::id::{NodeId, TenantId};
use actors::ports::CallError;
use cluster::audit::{
    AuditChainHead, AuditOrder, AuditReadRequest, AuditReadResponse, AuditSearch, AuditSearchResult, ChainId,
};
use futures::future::LocalBoxFuture;

use super::KeyWrapping;

/// Reads and searches the audit log.
pub trait AuditApi: Send + Sync + 'static {
    fn audit(
        &self,
        ask: AuditReadRequest,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<AuditReadResponse, CallError>>;
    fn audit_heads(
        &self,
        tenants: Vec<TenantId>,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<(ChainId, AuditChainHead)>, CallError>>;
    fn audit_search(
        &self,
        search: AuditSearch,
        order: AuditOrder,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<AuditSearchResult, CallError>>;
}

impl AuditApi for KeyWrapping {
    fn audit(
        &self,
        ask: AuditReadRequest,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<AuditReadResponse, CallError>> {
        Box::pin(self.0.audit(ask, node, deadline))
    }

    fn audit_heads(
        &self,
        tenants: Vec<TenantId>,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<(ChainId, AuditChainHead)>, CallError>> {
        Box::pin(self.0.audit_heads(tenants, node, deadline))
    }

    fn audit_search(
        &self,
        search: AuditSearch,
        order: AuditOrder,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<AuditSearchResult, CallError>> {
        Box::pin(self.0.audit_search(search, order, deadline))
    }
}
