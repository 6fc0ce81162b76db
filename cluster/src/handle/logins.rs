//! Keeps the aliases of logins consistent with their devices (`docs/internals/adr/0156`).
//!
//! An alias is an identity whose `gateway` is the device. It is claimed before the device gets the login and released
//! after the device has lost it, so an interruption leaves at most a stale alias, which the device does not confirm.
//! Until the device has the login, the alias is disabled.

use std::collections::BTreeSet;

use actors::device::{Command, CommandResponse, DeviceView, NewDevice, Precondition, Refusal, RegistrationStatus};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::level::Level;
use actors::ports::{CallError, CallResult};
use tokio::time::Instant;

use super::Cluster;
use crate::requests::edge_children::ChildLink;
use crate::requests::logins::ScanAliases;

/// How long a pending claim excludes other devices.
const PENDING_MS: u64 = 30_000;
/// Conditional writes of one alias, each after another request has changed it.
const ATTEMPTS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginClaim {
    /// The device is about to get the login.
    Pending,
    /// The device has the login.
    Confirmed,
    /// On an edge, where upstream has decided who has the login.
    Mirrored,
}

impl Cluster {
    pub(super) fn may_change_login(&self, device: &DeviceKey, command: &Command) -> bool {
        let is_change = command.assignment_change().is_some_and(|it| it.login.is_some())
            || matches!(command.without_audit(), Command::DeleteDevice { .. });
        is_change && device.device.is_device() && self.level() >= Level::PROFILES
    }

    pub(super) async fn execute_with_login(&self, device: &DeviceKey, command: Command, end: Instant) -> CallResult {
        let old = self.alias_of(device, end).await?;
        let login = command.assignment_change().and_then(|it| it.login.as_ref()?.as_ref());
        let new = login.map(|it| it.digest().alias());
        if let Some(new) = &new {
            self.claim_alias(device, new, LoginClaim::Pending, end).await?;
        }
        let result = self.execute_change(device, command, end).await;
        let unused = match &result {
            Ok(_) => old.filter(|old| Some(old) != new.as_ref()),
            // The device may still get the login.
            Err(CallError::Unknown) => None,
            Err(_) => new.clone(),
        };
        if let Some(alias) = unused {
            if let Err(error) = self.release_alias(device, &alias, end).await {
                tracing::debug!(%device, %error, "failed to remove a login alias");
            }
        }
        // A concurrent request may have released it meanwhile.
        if let Some(new) = new.filter(|_| result.is_ok()) {
            match self.claim_alias(device, &new, LoginClaim::Confirmed, end).await {
                Err(error @ CallError::Refused(Refusal::LoginTaken { .. })) => return Err(error),
                Err(error) => tracing::debug!(%device, %error, "failed to confirm a login alias"),
                Ok(()) => {}
            }
        }
        result
    }

    /// The id of the alias that the device's login needs.
    pub async fn alias_of(&self, device: &DeviceKey, end: Instant) -> Result<Option<DeviceId>, CallError> {
        let view = self.read_view(device, end).await?;
        Ok(view.and_then(|it| Some(it.login()?.digest().alias())))
    }

    /// Points the alias to the device. Every claim changes the alias's etag.
    ///
    /// # Errors
    /// `LoginTaken` if another device has the login or is about to get it.
    pub async fn claim_alias(
        &self,
        device: &DeviceKey,
        alias: &DeviceId,
        claim: LoginClaim,
        end: Instant,
    ) -> Result<(), CallError> {
        let key = DeviceKey::new(device.tenant, alias.clone());
        let new = NewDevice {
            status: match claim {
                LoginClaim::Pending => RegistrationStatus::Disabled,
                LoginClaim::Confirmed | LoginClaim::Mirrored => RegistrationStatus::Enabled,
            },
            gateway: Some(device.device.clone()),
            credentials: None,
            writes: Vec::new(),
        };
        for _ in 0..ATTEMPTS_MAX {
            let known = self.read_view(&key, end).await?;
            let condition = known
                .as_ref()
                .map_or(Precondition::Absent, |it| Precondition::Etag(it.etag));
            if let Some(known) = known.filter(|it| it.gateway != new.gateway && claim != LoginClaim::Mirrored) {
                self.check_stale(device.tenant, known, end).await?;
            }
            let put = Command::PutEnrollment(Box::new(new.clone()), condition);
            let result = self.execute(&key, put, end).await;
            if !has_lost_race(&result) {
                return result.map(drop);
            }
        }
        Err(CallError::Unknown)
    }

    async fn check_stale(&self, tenant: TenantId, alias: DeviceView, end: Instant) -> Result<(), CallError> {
        let Some(device) = alias.gateway else { return Ok(()) };
        let is_pending = alias.status == RegistrationStatus::Disabled
            && self.clock().now() < alias.updated_at.plus_millis(PENDING_MS);
        let holder = DeviceKey::new(tenant, device.clone());
        if is_pending || self.alias_of(&holder, end).await? == Some(alias.id) {
            return Err(CallError::Refused(Refusal::LoginTaken { device }));
        }
        Ok(())
    }

    /// Deletes the alias if it points to the device, and the device does not have its login.
    pub async fn release_alias(&self, device: &DeviceKey, alias: &DeviceId, end: Instant) -> Result<(), CallError> {
        let key = DeviceKey::new(device.tenant, alias.clone());
        for _ in 0..ATTEMPTS_MAX {
            // In this order, so that a device that gets the login after it was read invalidates the etag.
            let known = self.read_view(&key, end).await?;
            let Some(known) = known.filter(|it| it.gateway.as_ref() == Some(&device.device)) else {
                return Ok(());
            };
            if self.alias_of(device, end).await?.as_ref() == Some(alias) {
                return Ok(());
            }
            let condition = Precondition::Etag(known.etag);
            let result = self.execute(&key, Command::DeleteDevice { condition }, end).await;
            if !has_lost_race(&result) {
                return result.map(drop);
            }
        }
        Err(CallError::Unknown)
    }

    /// All aliases that point to these devices, including stale ones. Reads every alias of the tenant.
    pub async fn find_aliases(
        &self,
        tenant: TenantId,
        devices: &BTreeSet<DeviceId>,
        end: Instant,
    ) -> Result<Vec<ChildLink>, CallError> {
        let request = |shard| ScanAliases {
            shard,
            tenant,
            devices: devices.clone(),
            after: None,
        };
        let shards = self.shard_map().shards().filter(|_| self.level() >= Level::PROFILES);
        let (mut pending, mut found) = (Vec::from_iter(shards.map(request)), Vec::new());
        while !pending.is_empty() {
            let requests: Vec<_> = pending.iter().map(|request| (request.shard, request.clone())).collect();
            let remaining = end.saturating_duration_since(Instant::now());
            let pages = self.running.rpc.all_leaders(requests.into_iter(), remaining).await?;
            for (request, page) in pending.iter_mut().zip(pages) {
                request.after = page.scope.next;
                found.extend(page.links);
            }
            pending.retain(|request| request.after.is_some());
        }
        Ok(found)
    }

    /// `None` if the identity is not registered.
    pub(super) async fn read_view(&self, key: &DeviceKey, end: Instant) -> Result<Option<DeviceView>, CallError> {
        let result = self.execute(key, Command::ReadDevice, end).await;
        match result.map(|reply| reply.answer) {
            Ok(CommandResponse::Device(view)) => Ok(Some(*view)),
            Ok(_) | Err(CallError::Refused(Refusal::NotRegistered)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn has_lost_race(result: &CallResult) -> bool {
    matches!(
        result,
        Err(CallError::Refused(
            Refusal::AlreadyRegistered | Refusal::NotRegistered | Refusal::StaleVersion { .. }
        ))
    )
}
