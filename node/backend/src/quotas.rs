//! Tenant quotas and usage.

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::id::TenantId;
use cluster::quota::{ConnectionSlot, Meter, TenantUsage};
use futures::future::{BoxFuture, LocalBoxFuture};

use super::KeyWrapping;

/// Enforces tenant quotas and reports usage.
pub trait QuotaApi: Send + Sync + 'static {
    /// Tracks the tenant's usage on this node and enforces its rate limit.
    fn meter(&self, tenant: TenantId) -> Arc<Meter>;
    /// Counts one connection against the tenant's quota; `None`: the quota is used up.
    fn connection_slot(&self, tenant: TenantId) -> BoxFuture<'_, Option<ConnectionSlot>>;
    /// Usage per tenant across all nodes.
    fn tenant_usage(&self) -> LocalBoxFuture<'_, BTreeMap<TenantId, TenantUsage>>;
}

impl QuotaApi for KeyWrapping {
    fn meter(&self, tenant: TenantId) -> Arc<Meter> {
        self.0.quotas().meter(tenant)
    }

    fn connection_slot(&self, tenant: TenantId) -> BoxFuture<'_, Option<ConnectionSlot>> {
        let quotas = self.0.quotas();
        Box::pin(async move { quotas.connection_slot(tenant).await })
    }

    fn tenant_usage(&self) -> LocalBoxFuture<'_, BTreeMap<TenantId, TenantUsage>> {
        let quotas = self.0.quotas();
        Box::pin(async move { quotas.usage().await })
    }
}
