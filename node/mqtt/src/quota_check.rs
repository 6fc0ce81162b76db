//! Checks a tenant's quotas for a new connection before anything is committed.

use actors::device::{Command, CommandResponse};
use actors::id::{DeviceKey, TenantId};
use actors::ports::CallReply;
use cluster::quota::{ConnectionSlot, QuotaKind, Resource, SharedLimit};
use node_trace::DeviceTracer;

use super::port::call_device;
use super::reasons::ConnectRejection;
use super::shared::GatewayContext;

/// A connection that the quotas of the tenant admit.
pub(super) struct QuotaGrant {
    pub(super) slot: ConnectionSlot,
    /// The quota is exhausted, but the device is already connected, and the new connection replaces the old one.
    pub(super) takes_over: bool,
}

impl QuotaGrant {
    pub(super) async fn request(
        shared: &GatewayContext,
        key: &DeviceKey,
        tracer: Option<&DeviceTracer>,
    ) -> Result<Self, ConnectRejection> {
        let (devices, tenant) = (&*shared.devices, key.tenant);
        let slot = devices.connection_slot(tenant).await;
        let is_node_full = slot.is_some() && !is_within_share(shared, tenant);
        let slot = slot.filter(|_| !is_node_full);
        // With auto-registration, the connection may create a device.
        let has_device_quota = !shared.policy.get().auto_register || devices.has_device_quota(tenant).await;
        let slot = match slot {
            Some(slot) if has_device_quota => {
                return Ok(Self {
                    slot,
                    takes_over: false,
                })
            }
            slot => slot,
        };
        let read = tokio::time::timeout(
            shared.limits.open_timeout,
            call_device(devices, key, Command::ReadDevice),
        );
        let known = match read.await {
            Ok(Ok(CallReply {
                answer: CommandResponse::Device(view),
                ..
            })) => Some(view.connection.is_some_and(|known| known.connected)),
            _ => None,
        };
        let meter = devices.meter(tenant);
        match (slot, known) {
            (Some(slot), Some(_)) => Ok(Self {
                slot,
                takes_over: false,
            }),
            (None, Some(true)) => Ok(Self {
                slot: meter.acquire(),
                takes_over: true,
            }),
            (slot, _) => {
                if let Some(tracer) = tracer {
                    let quota = if slot.is_some() { "devices" } else { "connections" };
                    tracer.refused("session", format!("the tenant has reached its limit of {quota}"));
                }
                meter.refused(slot.map_or(QuotaKind::Connections, |_| QuotaKind::Devices));
                Err(if is_node_full {
                    ConnectRejection::Busy
                } else {
                    ConnectRejection::OverQuota
                })
            }
        }
    }
}

/// Whether the tenant's connections, which include the new one, leave the other tenants' shares of this node free.
fn is_within_share(shared: &GatewayContext, tenant: TenantId) -> bool {
    let limit = SharedLimit::for_connections(shared.connections.max() as u64);
    if limit.is_uncontended(shared.connections.used() as u64) {
        return true;
    }
    let tenants = shared.devices.tenants().borrow().clone();
    let usage = shared.devices.local_connections();
    limit.admit(Resource::DeviceConnections, &tenants, (tenant, 0), usage)
}
