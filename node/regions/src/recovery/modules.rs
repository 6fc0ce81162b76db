//! Keeps module identities consistent with their device during a recovery, as the cluster does for direct commands.

use std::collections::{BTreeMap, BTreeSet};

use actors::device::{DeviceRegistration, RecoveredChanges, Refusal, RegistrationStatus};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::CallError;
use cluster::replica::LocalShard;
use futures::{stream, StreamExt as _, TryStreamExt as _};
use tokio::time::Instant;

use super::{DeviceTail, DEVICE_DEADLINE};
use crate::{Conflict, Result, StampService};

const DEVICE_CONCURRENCY: usize = 256;

impl StampService {
    /// Devices come first, because a module cannot connect if it is older than its device.
    pub(super) async fn recover_with_modules(
        &self,
        replica: &LocalShard<'_>,
        tenant: TenantId,
        tails: BTreeMap<DeviceId, DeviceTail>,
        batch_key: &str,
    ) -> Result<Vec<Conflict>> {
        let (mut devices, mut modules, mut deleted) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (id, tail) in tails {
            deleted.extend(tail.is_deleted_here.then(|| id.clone()));
            let key = DeviceKey::new(tenant, id);
            if key.parent().is_some() {
                modules.push((key, tail));
            } else {
                devices.push((key, tail));
            }
        }
        let mut found = self.recover_all(replica, devices, batch_key).await?;
        if modules.is_empty() {
            return Ok(found);
        }
        replica.barrier().await?;
        for (key, tail) in &mut modules {
            if let Some(owner) = key.parent().filter(|_| tail.changes.was_created) {
                tail.is_deleted_here |=
                    deleted.contains(&owner.device) || replica.device(&owner)?.registration.is_none();
            }
        }
        found.extend(self.recover_all(replica, modules, batch_key).await?);
        Ok(found)
    }

    async fn recover_all(
        &self,
        replica: &LocalShard<'_>,
        tails: Vec<(DeviceKey, DeviceTail)>,
        batch_key: &str,
    ) -> Result<Vec<Conflict>> {
        let recoveries = tails
            .into_iter()
            .map(|(key, tail)| self.recover_device(replica, key, tail, batch_key));
        stream::iter(recoveries)
            .buffer_unordered(DEVICE_CONCURRENCY)
            .try_concat()
            .await
    }

    /// The other stamp's log does not cover the modules that have connected or were created here since the failover.
    pub(super) async fn withdraw_modules(&self, key: &DeviceKey, changes: &RecoveredChanges) -> Result<()> {
        let is_barred = |it: &DeviceRegistration| {
            it.status == RegistrationStatus::Disabled || matches!(&it.credentials, Some(own) if own.is_revoked())
        };
        if !changes.registration.as_ref().is_none_or(is_barred) {
            return Ok(());
        }
        let end = Instant::now() + DEVICE_DEADLINE;
        match self.cluster.reconcile_modules(key, end).await {
            Err(CallError::Refused(refusal)) if refusal != Refusal::TenantInactive => Ok(()),
            result => Ok(result?),
        }
    }
}
