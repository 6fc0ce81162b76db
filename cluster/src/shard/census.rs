//! How many devices each tenant has in one shard: counted as they come and go, alike on every
//! replica, and kept as one row, so that nobody has to read all devices to know.

use std::collections::BTreeMap;
use std::io;

use actors::id::TenantId;
use actors::wire::codec;

use crate::raft::machine::RowWriter;
use crate::storage::keys::KeySpace;
use crate::storage::StateStore;

const ROW: &[u8] = b"census";

#[derive(Debug, Default)]
pub struct TenantDeviceCounts {
    counts: BTreeMap<TenantId, u64>,
    /// The row says something else.
    changed: bool,
}

impl TenantDeviceCounts {
    /// # Errors
    /// The disk failed or holds damaged bytes.
    pub fn read(store: &dyn StateStore, space: KeySpace) -> io::Result<Self> {
        let counts = match store.get(&space.extra(ROW))? {
            Some(bytes) => {
                codec::decode(&bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string()))?
            }
            None => BTreeMap::new(),
        };
        Ok(Self { counts, changed: false })
    }

    /// A device of the tenant is registered now, or is not any more.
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

    pub fn counts(&self) -> &BTreeMap<TenantId, u64> {
        &self.counts
    }

    pub fn drain(&mut self, rows: &mut RowWriter<'_>) {
        if std::mem::take(&mut self.changed) {
            rows.put(rows.space.extra(ROW), codec::encode(&self.counts));
        }
    }
}
