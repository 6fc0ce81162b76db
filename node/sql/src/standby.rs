//! Decides what a query may read of a tenant that another stamp serves. A PostgreSQL session can outlive a switchover,
//! so this is checked for each query.

use std::time::Duration;

use actors::id::TenantId;
use node_api::stamps::{stale_copy_warning, STANDBY_LAG_MAX};
use worker_protocol::sql::SqlError;

use crate::service::SqlContext;
use crate::source::unavailable;

/// How far a tenant's standby is behind; `None` if it has none.
pub(crate) type ReplicationLag = Box<dyn Fn(TenantId) -> Option<Duration> + Send + Sync>;

/// How far this stamp's copy of a tenant is behind.
pub(crate) struct CopyLag {
    pub lag: Duration,
    active_stamp: String,
}

impl CopyLag {
    /// `None` if this stamp serves the tenant. Fails if its copy is incomplete or no longer updated.
    pub fn of(context: &SqlContext, tenant: TenantId) -> Result<Option<Self>, SqlError> {
        let stamps = context.cluster.tenants().borrow().stamps().clone();
        let Some(active) = stamps.redirect(tenant) else {
            return Ok(None);
        };
        let active_stamp = active.name.clone();
        match context.replication_lag.get().and_then(|lag_of| lag_of(tenant)) {
            Some(lag) if stamps.phase(tenant).has_complete_copy() => Ok(Some(Self { lag, active_stamp })),
            _ => Err(unavailable(format!(
                "the tenant is active on stamp {active_stamp}, and this stamp has no current copy; connect to that stamp"
            ))),
        }
    }

    pub fn notice(&self) -> Option<String> {
        (self.lag > STANDBY_LAG_MAX).then(|| stale_copy_warning(&self.active_stamp))
    }
}
