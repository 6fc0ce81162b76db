//! Erases devices from the copy that a tenant has left behind. No stamp replicates to that copy any more, so the shard
//! decides the deletion by itself.

use std::io;

use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;

use super::{ItemOutcome, ShardApply};
use crate::api::ShardRole;
use crate::raft::machine::{RaftPosition, RowWriter};
use crate::shard::batch::ShardBatchItem;
use crate::shard::erased_device::deletion_events;
use crate::shard::rows;

impl ShardApply {
    /// The shards of a tenant that has moved have this role.
    pub(super) fn is_standby(&self, tenant: Option<TenantId>) -> bool {
        let log = tenant.and_then(|tenant| self.tables.logs.get(tenant));
        log.is_some_and(|log| log.state.role == ShardRole::Standby)
    }

    /// Returns whether the device is gone. The store must contain all earlier changes.
    pub(super) fn delete_moved_device(
        &mut self,
        at: RaftPosition,
        key: DeviceKey,
        until: Timestamp,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<bool> {
        if !self.is_standby(Some(key.tenant)) {
            return Ok(false);
        }
        let state = rows::load(&*self.store.view(), rows.space, &key)?;
        let prev_version = state.version;
        let Some(events) = deletion_events(&key, state, until) else {
            return Ok(true);
        };
        let item = ShardBatchItem {
            key,
            prev_version,
            at: until,
            events,
        };
        Ok(self.apply_to_device((at, 0), &item, rows)? == ItemOutcome::Applied)
    }
}
