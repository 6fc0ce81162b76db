//! Requests that a standby passes to the active stamp: device commands, so that devices can register through any stamp,
//! and the addresses to which clients are redirected.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::device::{Command, CommandResponse};
use actors::id::{DeviceKey, NodeId, TenantId};
use actors::ports::CallError;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::protocol::{LinkRequest, NodeCall};
use super::rpc::{decode, DEADLINE};
use super::{Result, StampError, StampService};
use crate::api::ListenerAddresses;
use crate::handle::Cluster;
use crate::requests::stamps::StampCall;

pub(super) type ForwardedResult = Result<CommandResponse, CallError>;

/// Where the clients of another stamp connect.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StampListeners {
    pub cluster_id: String,
    pub shards: u16,
    pub nodes: BTreeMap<NodeId, ListenerAddresses>,
}

impl Cluster {
    /// `None` unless the tenant is active on another stamp, and that stamp responds.
    pub async fn active_listeners(&self, tenant: TenantId) -> Option<StampListeners> {
        let call = StampCall(codec::encode(&NodeCall::ActiveListeners(tenant)).into());
        let response = self.running.rpc.node(self.gateway().node, call, DEADLINE).await.ok()?;
        decode(&response.0).ok()
    }

    /// Like [`Self::call`], also for a tenant of which this stamp is the standby.
    ///
    /// # Errors
    /// `Unknown` also if the other stamp is unreachable.
    pub async fn call_active(&self, device: &DeviceKey, command: Command, deadline: Duration) -> ForwardedResult {
        if self.running.tenants.borrow().stamps().redirect(device.tenant).is_none() {
            return Ok(self.call(device, command, deadline).await?.answer);
        }
        let call = StampCall(codec::encode(&NodeCall::Forward(device.clone(), Box::new(command))).into());
        let response = self.running.rpc.node(self.gateway().node, call, deadline).await?;
        decode(&response.0).unwrap_or(Err(CallError::Unknown))
    }
}

impl StampService {
    pub(super) async fn active_listeners(&self, tenant: TenantId) -> Result<StampListeners> {
        let active = self.stamps().redirect(tenant).map(|stamp| stamp.name.clone());
        self.call_peer(&active.ok_or(CallError::Unknown)?, LinkRequest::Listeners)
            .await
    }

    pub(super) async fn listeners(&self) -> StampListeners {
        StampListeners {
            cluster_id: self.cluster.running.config.cluster_id.clone(),
            shards: self.cluster.shard_count(),
            nodes: self.cluster.listener_addresses().await,
        }
    }

    pub(super) async fn forward(&self, device: DeviceKey, command: Box<Command>) -> Result<ForwardedResult> {
        let active = self.stamps().redirect(device.tenant).map(|stamp| stamp.name.clone());
        self.call_peer(&active.ok_or(CallError::Unknown)?, LinkRequest::Call(device, command))
            .await
    }

    pub(super) async fn run_forwarded(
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
