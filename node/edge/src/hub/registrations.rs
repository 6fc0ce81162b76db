//! Registers the children that a gateway device has registered on an edge. The edge is not trusted.

use actors::audit::AuditOrigin;
use actors::device::{DeviceState, Refusal, RegistrationStatus};
use actors::id::{DeviceId, DeviceKey};
use actors::level::Level;
use actors::ports::CallError;
use cluster::child_ids;
use tokio::time::Instant;

use super::EdgeHub;
use crate::calls::read_state;
use crate::{Result, DEADLINE};

impl EdgeHub {
    /// Also succeeds if the child is not registered. Its records are then refused, and the edge parks them.
    /// `was_taken` says that another device had the id when the edge registered the child, and was erased since.
    pub(super) async fn register_child(
        &self,
        edge: &DeviceKey,
        gateway: &DeviceId,
        child: &DeviceId,
        was_taken: bool,
    ) -> Result<()> {
        let gateway = DeviceKey::new(edge.tenant, gateway.clone());
        let register = async {
            let state = read_state(&self.cluster, &gateway).await?;
            let is_enabled = matches!(&state.registration, Some(it) if it.status == RegistrationStatus::Enabled);
            let is_of_edge = state.is_in_scope(&gateway.device, &edge.device);
            if !(child.is_device() && is_enabled && is_of_edge && self.registers_children(&gateway, &state)) {
                return Ok(());
            }
            let by = AuditOrigin {
                who: format!("edge:{}", edge.device),
                node: self.cluster.gateway().node,
                what: "register a child".to_owned(),
                ..AuditOrigin::default()
            };
            if !child_ids::may_be_plain(&gateway.device, child) {
                let registered = self.cluster.register_child(&gateway, child, by, DEADLINE).await;
                return registered.map(drop);
            }
            let id = match child_ids::qualified(&gateway.device, child).filter(|_| was_taken) {
                Some(id) => {
                    self.cluster.register_child(&gateway, &id, by, DEADLINE).await?;
                    let state = read_state(&self.cluster, &DeviceKey::new(edge.tenant, id.clone())).await?;
                    if state.registration.and_then(|it| it.gateway).as_ref() != Some(&gateway.device) {
                        return Ok(());
                    }
                    id
                }
                None => self.cluster.resolve_child(&gateway, child, by, DEADLINE).await?,
            };
            if id == *child {
                return Ok(());
            }
            let end = Instant::now() + DEADLINE;
            self.cluster.rename_child(edge, child, id, end).await
        };
        match register.await {
            Err(CallError::Refused(refusal)) if refusal != Refusal::TenantInactive => {
                tracing::debug!(%gateway, %child, %refusal, "failed to register a child from an edge");
                Ok(())
            }
            result => Ok(result?),
        }
    }

    /// The id of a child that the edge has registered as `name`, if the name was taken here.
    pub(super) async fn renamed_child(&self, edge: &DeviceKey, name: &DeviceId) -> Result<Option<DeviceId>> {
        if self.cluster.level() < Level::PROFILES || !name.is_device() {
            return Ok(None);
        }
        let end = Instant::now() + DEADLINE;
        let Some(id) = self.cluster.renamed_child(edge, name, end).await? else {
            return Ok(None);
        };
        // The device that has the name may have joined the edge since.
        let key = DeviceKey::new(edge.tenant, name.clone());
        match read_state(&self.cluster, &key).await {
            Ok(state) => Ok((!state.is_in_scope(name, &edge.device)).then_some(id)),
            Err(CallError::Refused(Refusal::Quarantined)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn registers_children(&self, gateway: &DeviceKey, state: &DeviceState) -> bool {
        let definitions = self.cluster.definitions().borrow().clone();
        let find = |name| node_profile_catalog::find(&definitions, gateway.tenant, name).ok();
        state
            .profile_name()
            .and_then(find)
            .is_some_and(|it| it.registers_children())
    }
}
