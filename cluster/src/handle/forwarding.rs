//! On a standby, passes requests to the tenant's active stamp through the registered [`StampRequestHandler`].

use std::sync::Weak;
use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceKey, TenantId};
use actors::ports::CallError;
use tokio::time::timeout;

use super::Cluster;
use crate::requests::stamps::{ForwardedResult, StampListeners, StampRequestHandler};

const LISTENERS_TIMEOUT: Duration = Duration::from_secs(3);

impl Cluster {
    /// Only the first call has an effect.
    pub fn set_stamp_handler(&self, handler: Weak<dyn StampRequestHandler>) {
        let _ = self.running.service.stamps.set(handler);
    }

    /// `None` unless the tenant is active on another stamp, and that stamp responds.
    pub async fn active_listeners(&self, tenant: TenantId) -> Option<StampListeners> {
        let listeners = self.running.service.stamp_handler().ok()?.active_listeners(tenant);
        timeout(LISTENERS_TIMEOUT, listeners).await.ok()?
    }

    /// Like [`Self::call`], also for a tenant of which this stamp is the standby.
    ///
    /// # Errors
    /// `Unknown` also if the other stamp is unreachable.
    pub async fn call_active(&self, device: &DeviceKey, command: Command, deadline: Duration) -> ForwardedResult {
        if self.running.tenants.borrow().stamps().redirect(device.tenant).is_none() {
            return Ok(self.call(device, command, deadline).await?.answer);
        }
        let response = self.running.service.stamp_handler()?.forward(device.clone(), command);
        timeout(deadline, response).await.unwrap_or(Err(CallError::Unknown))
    }
}
