//! The last activity of deleted devices, so that an id that is registered again counts once in a period, and resharding
//! can hand it over (`docs/internals/adr/0152`). A row has a hash of the id, and exists until the id is active again.

use std::collections::BTreeMap;
use std::io;

use actors::id::{DeviceKey, ShardMap, TenantId};
use actors::wire::codec;

use super::day::AGE_MAX;
use crate::keys::{KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::shard::rows::invalid;
use crate::state_kinds::RowKind;
use crate::storage::StateStore;

/// Rows expire together in blocks of this many quarter-hours. A lookup reads up to three blocks.
const BLOCK_QUARTERS: u32 = AGE_MAX.div_ceil(2);

/// The rows that the store may not have yet. A deleted row is 0.
#[derive(Debug, Default)]
pub(super) struct DeletedActivity(BTreeMap<Vec<u8>, u32>);

impl DeletedActivity {
    pub fn put(&mut self, device: &DeviceKey, quarter: u32, rows: &mut RowWriter<'_>) {
        let key = row_key(
            rows.space,
            device.tenant,
            quarter / BLOCK_QUARTERS,
            ShardMap::hash_of(device),
        );
        rows.put(key.clone(), codec::encode(&quarter));
        self.0.insert(key, quarter);
    }

    /// Deletes the id's row, and returns the quarter-hour of its last activity, which is 0 for none.
    pub fn take(
        &mut self,
        (device, now): (&DeviceKey, u32),
        store: &dyn StateStore,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<u32> {
        for block in (oldest_block(now)..=now / BLOCK_QUARTERS).rev() {
            let key = row_key(rows.space, device.tenant, block, ShardMap::hash_of(device));
            let quarter = match self.0.get(&key) {
                Some(quarter) => *quarter,
                None => store.get(&key)?.map_or(Ok(0), |row| decode(&row))?,
            };
            if quarter != 0 {
                rows.delete(key.clone());
                self.0.insert(key, 0);
                return Ok(quarter);
            }
        }
        Ok(0)
    }

    /// Call it when the rows are written back.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

pub(super) fn decode(row: &[u8]) -> io::Result<u32> {
    codec::decode(row).map_err(invalid)
}

/// The rows that no lookup reads from the quarter-hour `now` on.
pub(super) fn expired(space: KeySpace, tenant: TenantId, now: u32) -> KeyRange {
    let [from, to] = [0, oldest_block(now)].map(|block| row_key(space, tenant, block, 0));
    KeyRange { from, to }
}

fn oldest_block(now: u32) -> u32 {
    now.saturating_sub(AGE_MAX) / BLOCK_QUARTERS
}

fn row_key(space: KeySpace, tenant: TenantId, block: u32, hash: u64) -> Vec<u8> {
    space.key_with(
        RowKind::DeletedActivity,
        &[&tenant.0.to_be_bytes(), &block.to_be_bytes(), &hash.to_be_bytes()],
    )
}
