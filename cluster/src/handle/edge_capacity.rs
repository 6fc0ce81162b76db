//! Limits the number of devices that are assigned to one edge. Like a tenant's quota, the limit is checked outside the
//! device actors, so concurrent assignments can exceed it slightly.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::device::{Command, CommandResponse, Refusal};
use actors::edge::EDGE_DEVICES_MAX;
use actors::expr::DeviceFilters;
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Cluster;
use crate::api::CountQuery;

/// How long a count, increased by this node's assignments, is used instead of counting again.
const COUNT_TTL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct EdgeDeviceCounts(Mutex<BTreeMap<DeviceKey, (u64, Instant)>>);

/// The gateway that a command assigns.
pub(super) fn assigned_gateway(command: &Command) -> Option<&DeviceId> {
    match command.without_audit() {
        Command::PutDevice { gateway, .. }
        | Command::PatchDevice {
            gateway: Some(gateway), ..
        } => gateway.as_ref(),
        Command::CreateDevice(new) | Command::CreateTestDevice(new, _) => new.gateway.as_ref(),
        _ => None,
    }
}

impl Cluster {
    pub(super) async fn check_edge_capacity(
        &self,
        device: &DeviceKey,
        gateway: &DeviceId,
        deadline: Duration,
    ) -> Result<(), CallError> {
        if self.policy().get().edge_options(device, gateway).is_none() {
            return Ok(());
        }
        let current = self
            .execute(device, Command::ReadDevice, Instant::now() + deadline)
            .await
            .map(|reply| reply.answer);
        if matches!(current, Ok(CommandResponse::Device(view)) if view.gateway.as_ref() == Some(gateway)) {
            return Ok(());
        }
        let (edge, mut counts) = (
            DeviceKey::new(device.tenant, gateway.clone()),
            self.edge_devices.0.lock().await,
        );
        counts.retain(|_, (_, at)| at.elapsed() < COUNT_TTL);
        let (count, at) = match counts.get(&edge) {
            Some(known) => *known,
            None => {
                let filter = DeviceFilters {
                    gateway: Some(gateway.clone()),
                    ..DeviceFilters::default()
                }
                .expr();
                let query = CountQuery {
                    tenant: device.tenant,
                    after: None,
                    filter,
                    by: Vec::new(),
                };
                (self.count_devices(query, deadline).await?.total, Instant::now())
            }
        };
        counts.insert(edge, (count + 1, at));
        if count < EDGE_DEVICES_MAX as u64 {
            Ok(())
        } else {
            Err(Refusal::edge(format!(
                "the edge {gateway} has reached its limit of {EDGE_DEVICES_MAX} devices"
            ))
            .into())
        }
    }
}
