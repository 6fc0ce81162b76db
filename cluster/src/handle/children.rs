//! Registers the children that a gateway's profile discovers, under the ids of [`crate::child_ids`].
//!
//! An edge registers a child itself, and cannot know that its name is taken upstream. Upstream then gives the child its
//! qualified id. On both sides, an alias leads from the edge's id to that one: upstream redirects the records with it,
//! and the edge does not give the name to another child.

use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::{Command, LoginDigest, ProfileCommand, Refusal};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use tokio::time::Instant;

use super::logins::LoginClaim;
use super::Cluster;
use crate::child_ids;

impl Cluster {
    /// The id of the gateway's child with this name. An unknown child is registered under the first id that is free.
    ///
    /// # Errors
    /// `Refused` if the tenant or the edge is full, and with `NotGateway` if no id is free.
    pub async fn resolve_child(
        &self,
        gateway: &DeviceKey,
        name: &DeviceId,
        by: AuditOrigin,
        deadline: Duration,
    ) -> Result<DeviceId, CallError> {
        let (mut free, end) = (Vec::new(), Instant::now() + deadline);
        for id in child_ids::candidates(&gateway.device, name) {
            match self.is_child(gateway, &id, end).await? {
                Some(true) => return Ok(id),
                Some(false) => {}
                None => free.push(id),
            }
        }
        let edge = self.policy().get().local_edge;
        let edge = edge.map(|it| DeviceKey::new(gateway.tenant, it.name.clone()));
        for id in free {
            if let Some(edge) = edge.as_ref().filter(|_| id == *name) {
                if self.renamed_child(edge, name, end).await?.is_some() {
                    continue;
                }
            }
            let remaining = end.saturating_duration_since(Instant::now());
            let is_child = match Box::pin(self.register_child(gateway, &id, by.clone(), remaining)).await {
                Ok(true) => true,
                Ok(false) => self.is_child(gateway, &id, end).await? == Some(true),
                Err(CallError::Refused(Refusal::IdReserved { .. })) => false,
                Err(error) => return Err(error),
            };
            if is_child {
                return Ok(id);
            }
        }
        let gateway = gateway.device.clone();
        Err(CallError::Refused(Refusal::NotGateway { gateway }))
    }

    /// Records that the child which `edge` has registered as `name` is the device `id`.
    pub async fn rename_child(
        &self,
        edge: &DeviceKey,
        name: &DeviceId,
        id: DeviceId,
        end: Instant,
    ) -> Result<(), CallError> {
        let (child, alias) = (DeviceKey::new(edge.tenant, id), rename_alias(edge, name));
        self.claim_alias(&child, &alias, LoginClaim::Mirrored, end).await
    }

    /// The id that [`Self::rename_child`] has recorded. That device may have been deleted since.
    pub async fn renamed_child(
        &self,
        edge: &DeviceKey,
        name: &DeviceId,
        end: Instant,
    ) -> Result<Option<DeviceId>, CallError> {
        let alias = DeviceKey::new(edge.tenant, rename_alias(edge, name));
        Ok(self.read_view(&alias, end).await?.and_then(|it| it.gateway))
    }

    /// `None` if the id is not registered.
    async fn is_child(&self, gateway: &DeviceKey, id: &DeviceId, end: Instant) -> Result<Option<bool>, CallError> {
        let key = DeviceKey::new(gateway.tenant, id.clone());
        let view = self.read_view(&key, end).await?;
        Ok(view.map(|it| it.gateway.as_ref() == Some(&gateway.device)))
    }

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

/// No login starts with a space.
fn rename_alias(edge: &DeviceKey, name: &DeviceId) -> DeviceId {
    LoginDigest::of(&format!(" child {} {name}", edge.device)).alias()
}
