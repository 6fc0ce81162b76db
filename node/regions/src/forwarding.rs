//! Requests that a standby passes to the active stamp: device commands, so that devices can register through any stamp,
//! and the addresses to which clients are redirected.

use std::sync::Arc;

use actors::device::Command;
use actors::id::{DeviceKey, TenantId};
use cluster::requests::stamps::{ForwardedResult, StampListeners};
use serde::de::DeserializeOwned;

use crate::protocol::LinkRequest;
use crate::rpc::DEADLINE;
use crate::{Result, StampError, StampService};

impl StampService {
    /// `None` unless the tenant is active on another stamp, and that stamp answers.
    pub(crate) async fn call_active<T: DeserializeOwned + Send + 'static>(
        self: Arc<Self>,
        tenant: TenantId,
        request: LinkRequest,
    ) -> Option<T> {
        let active = self.stamps().redirect(tenant)?.name.clone();
        let service = self.clone();
        let call = async move { service.call_peer(&active, request).await };
        self.on_arbiter(call).await.ok()
    }

    pub(crate) async fn listeners(&self) -> StampListeners {
        StampListeners {
            cluster_id: self.cluster.id().to_owned(),
            shards: self.cluster.shard_count(),
            nodes: self.cluster.listener_addresses().await,
        }
    }

    pub(crate) async fn run_forwarded(
        &self,
        caller: &str,
        device: &DeviceKey,
        command: Command,
    ) -> Result<ForwardedResult> {
        let is_provisioning = matches!(
            command.without_audit(),
            Command::ReadDevice
                | Command::ReadTwin
                | Command::ReadCredentials
                | Command::PutDevice { .. }
                | Command::UpdateTwin { .. }
                | Command::RecordEnrollment { .. }
                | Command::SetCredentials { .. }
        );
        if !is_provisioning || !self.is_shared(device.tenant, caller) {
            return Err(StampError::NotFound(
                "the other stamp does not accept the command for this tenant".to_owned(),
            ));
        }
        Ok(self
            .cluster
            .call(device, command, DEADLINE)
            .await
            .map(|reply| reply.answer))
    }
}
