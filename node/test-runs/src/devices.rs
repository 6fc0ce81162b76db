//! Deletes the devices of a run in batches. A device is deleted after its readings, so the remaining devices are the
//! remaining work.

use actors::audit::bounded_text;
use actors::device::{test_run_mark, Command, CommandResponse, DeviceView, Precondition, Refusal};
use actors::expr::DeviceFilters;
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::CallError;
use cluster::api::DeviceQuery;
use cluster::audit::{AuditEvent, AuditRecordKind};
use futures::{stream, StreamExt as _, TryStreamExt as _};

use crate::cleanup::{RunCleanup, AUDIT_CAUSE};
use crate::error::{failed_to, CleanupError, Result};
use crate::record::TestRunRecord;
use crate::store::DEADLINE;

/// Each batch reads the run's part of the feed and rewrites its files in the archive once.
const BATCH_DEVICES: usize = 50_000;
const PAGE_DEVICES: usize = 1_000;
const CONCURRENT_COMMANDS: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeviceSelection {
    Owned,
    /// Only for the temporary tenant.
    All,
}

impl RunCleanup<'_> {
    pub async fn delete_devices(&self, tenant: TenantId, selection: DeviceSelection) -> Result<(), CleanupError> {
        let mut after = None;
        loop {
            let (mut batch, next) = self.find_devices(tenant, selection, after, BATCH_DEVICES).await?;
            if selection == DeviceSelection::Owned && self.record.erases_data {
                batch = self.retire(tenant, batch).await?;
                self.erase_readings(tenant, &batch).await?;
            }
            self.delete(tenant, &batch).await?;
            after = next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns at least `count` devices if there are that many, and the position of the next ones.
    pub async fn find_devices(
        &self,
        tenant: TenantId,
        selection: DeviceSelection,
        mut after: Option<DeviceId>,
        count: usize,
    ) -> Result<(Vec<DeviceView>, Option<DeviceId>), CleanupError> {
        let filters = DeviceFilters {
            enrolled: (selection == DeviceSelection::Owned).then(|| test_run_mark(self.id)),
            ..DeviceFilters::default()
        };
        let mut found = Vec::new();
        loop {
            let query = DeviceQuery {
                tenant,
                after,
                limit: count.min(PAGE_DEVICES) as u32,
                filter: filters.expr(),
            };
            let page = self.service.cluster.find_devices(query, false, DEADLINE).await;
            let page = page.map_err(failed_to("list the devices"))?;
            found.extend(page.devices.into_iter().map(|device| device.view));
            after = page.next;
            if after.is_none() || found.len() >= count {
                return Ok((found, after));
            }
        }
    }

    /// Stops the devices from sending. Returns the new state of those that still belong to the run.
    async fn retire(&self, tenant: TenantId, devices: Vec<DeviceView>) -> Result<Vec<DeviceView>, CleanupError> {
        let calls = stream::iter(devices).map(|device| async move {
            let command = Command::RetireTestDevice(self.id.to_owned());
            Ok(match self.call(tenant, &device.id, command).await? {
                Some(CommandResponse::Device(view)) => Some(DeviceView::clone(&view)),
                _ => None,
            })
        });
        let retired: Result<Vec<_>, CleanupError> = calls.buffer_unordered(CONCURRENT_COMMANDS).try_collect().await;
        Ok(retired?.into_iter().flatten().collect())
    }

    /// A device that has changed since it was read is left to the recheck, which finds it if it is still the run's.
    async fn delete(&self, tenant: TenantId, devices: &[DeviceView]) -> Result<(), CleanupError> {
        let calls = stream::iter(devices).map(|device| {
            let condition = Precondition::Etag(device.etag);
            self.call(tenant, &device.id, Command::DeleteDevice { condition })
        });
        let (mut calls, mut deleted, mut result) = (calls.buffer_unordered(CONCURRENT_COMMANDS), 0, Ok(()));
        while let Some(outcome) = calls.next().await {
            match outcome {
                Ok(response) => deleted += u64::from(response.is_some()),
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        drop(calls);
        if deleted > 0 {
            self.audit_deletion(tenant, deleted).await;
            let count = |record: &mut TestRunRecord| {
                record.devices_deleted += deleted;
                None
            };
            self.update(None, &count).await?;
        }
        result
    }

    /// One record for each device would evict the tenant's audit history.
    async fn audit_deletion(&self, tenant: TenantId, deleted: u64) {
        let cluster = &self.service.cluster;
        let now = cluster.clock().now();
        let event = AuditEvent {
            tenant,
            kind: AuditRecordKind::Changed,
            by: self.service.actor(self.id, AUDIT_CAUSE),
            object: format!("test run {}", self.id),
            before: String::new(),
            after: bounded_text(&serde_json::json!({ "devices_deleted": deleted })),
            since: now,
            until: now,
            count: 1,
        };
        if let Err(error) = cluster.write_audit_notes(vec![event], DEADLINE).await {
            tracing::warn!(run = self.id, %error, "failed to audit the deletion of test devices");
        }
    }

    /// `None` if the device has been deleted or changed.
    async fn call(
        &self,
        tenant: TenantId,
        device: &DeviceId,
        command: Command,
    ) -> Result<Option<CommandResponse>, CleanupError> {
        let key = DeviceKey::new(tenant, device.clone());
        let reply = self.service.cluster.call(&key, command, DEADLINE).await;
        let answer = reply.and_then(|reply| match reply.answer {
            CommandResponse::Refused(refusal) => Err(refusal.into()),
            answer => Ok(answer),
        });
        match answer {
            Err(CallError::Refused(Refusal::NotRegistered | Refusal::StaleVersion { .. })) => Ok(None),
            answer => answer.map(Some).map_err(failed_to(format!("delete device {device}"))),
        }
    }
}
