//! Runs a device command on the stamp where its tenant is active, so that devices can register through any stamp.

use std::time::Duration;

use actors::device::{Command, CommandResponse};
use actors::id::DeviceKey;
use actors::ports::CallError;
use actors::wire::codec;

use super::protocol::{LinkRequest, NodeCall};
use super::rpc::{decode, DEADLINE};
use super::{Result, StampError, StampService};
use crate::handle::Cluster;
use crate::requests::stamps::StampCall;

pub(super) type ForwardedResult = Result<CommandResponse, CallError>;

impl Cluster {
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
