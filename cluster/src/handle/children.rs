//! Registers the children that a gateway's profile discovers.

use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::{Command, ProfileCommand, Refusal};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use tokio::time::Instant;

use super::Cluster;

impl Cluster {
    /// Returns `false` if the id exists, with whatever gateway. That device is unchanged, so the caller's gateway check
    /// still applies. An edge registers the child itself, also offline, and its buffer takes the registration upstream.
    /// Requires [`actors::level::Level::PROFILES`].
    ///
    /// # Errors
    /// `Refused` if the tenant or the edge is full, or the id is reserved.
    pub async fn register_child(
        &self,
        gateway: &DeviceKey,
        child: &DeviceId,
        by: AuditOrigin,
        deadline: Duration,
    ) -> Result<bool, CallError> {
        let (key, end) = (DeviceKey::new(gateway.tenant, child.clone()), Instant::now() + deadline);
        if self.read_view(&key, end).await?.is_some() {
            return Ok(false);
        }
        if let Some(edge) = self.policy().get().local_edge {
            let edge = DeviceKey::new(key.tenant, edge.name.clone());
            self.check_edge_capacity(&edge, 1, end).await?;
        }
        let gateway = gateway.device.clone();
        let command = Command::Audited {
            by: Box::new(by),
            command: Box::new(ProfileCommand::RegisterChild { gateway }.into()),
        };
        let remaining = end.saturating_duration_since(Instant::now());
        match self.call(&key, command, remaining).await {
            Ok(_) => Ok(true),
            Err(CallError::Refused(Refusal::AlreadyRegistered)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
