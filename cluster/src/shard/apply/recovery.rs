//! Applies what a failback stores in a shard: the forks of twins, and conflicts (`docs/internals/adr/0134`).

use std::io;
use std::sync::atomic::Ordering;

use actors::device::Event;
use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;
use actors::wire::codec;

use super::ShardApply;
use crate::api::ConflictChanges;
use crate::raft::machine::{RaftPosition, RowWriter};
use crate::shard::batch::ShardBatchItem;
use crate::shard::conflicts;
use crate::shard::replication::ReplicationCommand;
use crate::state_kinds::RowKind;

impl ShardApply {
    /// Deletes the tenant's forks if the command ends its recovery, in any way.
    pub(super) fn apply_replication_with_forks(
        &mut self,
        at: RaftPosition,
        tenant: TenantId,
        command: ReplicationCommand,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<bool> {
        let before = self.unrecovered_failover(tenant);
        let is_accepted = self.apply_replication(at, tenant, command, rows)?;
        if before.is_some() && self.unrecovered_failover(tenant) != before {
            rows.delete_range(rows.space.range_with(RowKind::TwinFork, &[&tenant.0.to_be_bytes()]));
            self.role_changes.fetch_add(1, Ordering::Release);
        }
        Ok(is_accepted)
    }

    /// Writes and deletes the rows that follow from an applied item.
    pub(super) fn project_recovery(&self, item: &ShardBatchItem, rows: &mut RowWriter<'_>) {
        for event in &item.events {
            match event {
                Event::TwinForked(it) if self.unrecovered_failover(item.key.tenant) == Some(it.fork.since()) => {
                    rows.put(rows.space.twin_fork(&item.key), codec::encode(&it.fork));
                }
                Event::DeviceDeleted => {
                    rows.delete(rows.space.twin_fork(&item.key));
                    self.delete_conflicts(&item.key, rows);
                }
                _ => {}
            }
        }
    }

    pub(super) fn change_conflicts(&self, tenant: TenantId, changes: ConflictChanges, rows: &mut RowWriter<'_>) {
        conflicts::write(tenant, changes, rows);
        self.conflict_changes.fetch_add(1, Ordering::Release);
    }

    pub(super) fn delete_conflicts(&self, device: &DeviceKey, rows: &mut RowWriter<'_>) {
        rows.delete_range(conflicts::of_device(rows.space, device));
        self.conflict_changes.fetch_add(1, Ordering::Release);
    }

    fn unrecovered_failover(&self, tenant: TenantId) -> Option<Timestamp> {
        self.tables.logs.get(tenant)?.diverged_at()
    }
}
