//! Device counts per tenant in one shard. Every replica updates them on registration and deletion and stores them in
//! one row, so counting needs no scan.

use std::collections::BTreeMap;
use std::io;

use actors::id::TenantId;
use actors::wire::codec;

use super::rows::RowSource;
use crate::keys::KeySpace;
use crate::raft::machine::RowWriter;
use crate::state_kinds::RowKind;

#[derive(Debug, Default)]
pub struct TenantDeviceCounts {
    counts: BTreeMap<TenantId, u64>,
    /// The counts differ from the stored row.
    changed: bool,
}

impl TenantDeviceCounts {
    pub fn read(store: &(impl RowSource + ?Sized), space: KeySpace) -> io::Result<Self> {
        let counts = match store.get(&space.key(RowKind::DeviceCounts))? {
            Some(bytes) => {
                codec::decode(&bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string()))?
            }
            None => BTreeMap::new(),
        };
        Ok(Self { counts, changed: false })
    }

    /// Updates the count, given whether a device was registered before and after a change.
    pub fn count(&mut self, tenant: TenantId, before: bool, after: bool) {
        if before == after {
            return;
        }
        self.changed = true;
        let count = self.counts.entry(tenant).or_default();
        *count = if after { *count + 1 } else { count.saturating_sub(1) };
        if *count == 0 {
            self.counts.remove(&tenant);
        }
    }

    pub fn remove(&mut self, tenant: TenantId) {
        self.changed |= self.counts.remove(&tenant).is_some();
    }

    pub fn of(&self, tenant: TenantId) -> u64 {
        self.counts.get(&tenant).copied().unwrap_or(0)
    }

    pub fn counts(&self) -> &BTreeMap<TenantId, u64> {
        &self.counts
    }

    pub fn drain(&mut self, rows: &mut RowWriter<'_>) {
        if std::mem::take(&mut self.changed) {
            rows.put(rows.space.key(RowKind::DeviceCounts), codec::encode(&self.counts));
        }
    }
}
