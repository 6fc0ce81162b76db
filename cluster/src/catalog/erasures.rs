//! The devices that were erased from backups, one row for each erasure (`docs/adr/0076`).
//!
//! The rows are not kept in memory. The backup service compares them with the store, and removes expired ones.

use std::io;

use actors::id::DeviceKey;
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::rows;
use crate::raft::machine::{GroupShared, RowWriter};

const PREFIX: &[u8] = b"erasure/";

/// A device, and when it was erased.
pub type ErasedDevice = (DeviceKey, Timestamp);

/// Idempotent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureChange {
    pub added: Vec<ErasedDevice>,
    /// No retained full backup contains these devices.
    pub expired: Vec<ErasedDevice>,
}

impl ErasureChange {
    pub(super) fn write(&self, batch: &mut RowWriter<'_>) {
        let name = |erasure: &ErasedDevice| [PREFIX, &codec::encode(erasure)].concat();
        for erasure in &self.added {
            rows::put(&name(erasure), Some(codec::encode(&true)), batch);
        }
        for erasure in &self.expired {
            rows::put(&name(erasure), None, batch);
        }
    }
}

/// # Errors
/// The disk failed or holds damaged bytes.
pub(crate) fn read(shared: &GroupShared) -> io::Result<Vec<ErasedDevice>> {
    shared.write_back()?;
    let mut all = Vec::new();
    rows::for_each(shared, PREFIX, |erasure: ErasedDevice, _: bool| all.push(erasure))?;
    Ok(all)
}

/// For a restored catalog: its erasures belong to the backup that it came from.
pub(super) fn clear(batch: &mut RowWriter<'_>) {
    batch.delete_range(batch.space.extras(PREFIX));
}
