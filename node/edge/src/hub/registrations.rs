//! Registers the children that a gateway device has registered on an edge. The edge is not trusted.

use actors::audit::AuditOrigin;
use actors::device::{DeviceState, Refusal, RegistrationStatus};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;

use super::EdgeHub;
use crate::calls::read_state;
use crate::{Result, DEADLINE};

impl EdgeHub {
    /// Also succeeds if the child is not registered. Its records are then refused, and the edge parks them.
    pub(super) async fn register_child(&self, edge: &DeviceKey, gateway: &DeviceId, child: &DeviceId) -> Result<()> {
        let gateway = DeviceKey::new(edge.tenant, gateway.clone());
        let register = async {
            let state = read_state(&self.cluster, &gateway).await?;
            let is_enabled = matches!(&state.registration, Some(it) if it.status == RegistrationStatus::Enabled);
            let is_of_edge = state.is_in_scope(&gateway.device, &edge.device);
            if !(child.is_device() && is_enabled && is_of_edge && self.registers_children(&gateway, &state)) {
                return Ok(false);
            }
            let by = AuditOrigin {
                who: format!("edge:{}", edge.device),
                node: self.cluster.gateway().node,
                what: "register a child".to_owned(),
                ..AuditOrigin::default()
            };
            self.cluster.register_child(&gateway, child, by, DEADLINE).await
        };
        match register.await {
            Err(CallError::Refused(refusal)) if refusal != Refusal::TenantInactive => {
                tracing::debug!(%gateway, %child, %refusal, "failed to register a child from an edge");
                Ok(())
            }
            result => Ok(result.map(drop)?),
        }
    }

    fn registers_children(&self, gateway: &DeviceKey, state: &DeviceState) -> bool {
        let definitions = self.cluster.definitions().borrow().clone();
        let find = |name| node_profile_catalog::find(&definitions, gateway.tenant, name).ok();
        state
            .profile_name()
            .and_then(find)
            .is_some_and(|it| it.registers_children())
    }
}
