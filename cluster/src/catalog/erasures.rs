//! Records of devices erased from backups, one row per erasure (`docs/internals/adr/0076`).
//!
//! The rows are not cached in memory. The backup service reconciles them with the backup store and removes expired
//! ones.

use std::io;

use actors::id::DeviceKey;
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::rows;
use crate::raft::machine::{GroupShared, RowWriter};
use crate::state_kinds::RowKind;

/// A device, and when it was erased.
pub type ErasedDevice = (DeviceKey, Timestamp);

/// Adds and removes erasure records. Idempotent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureChange {
    pub added: Vec<ErasedDevice>,
    /// No retained full backup contains these devices.
    pub expired: Vec<ErasedDevice>,
}

impl ErasureChange {
    pub(super) fn write(&self, batch: &mut RowWriter<'_>) {
        for erasure in &self.added {
            rows::put(
                RowKind::ErasedDevice,
                &codec::encode(erasure),
                Some(codec::encode(&true)),
                batch,
            );
        }
        for erasure in &self.expired {
            rows::put(RowKind::ErasedDevice, &codec::encode(erasure), None, batch);
        }
    }
}

pub(crate) fn read(shared: &GroupShared) -> io::Result<Vec<ErasedDevice>> {
    shared.write_back()?;
    let mut all = Vec::new();
    rows::for_each(shared, RowKind::ErasedDevice, &[], |erasure: ErasedDevice, _: bool| {
        all.push(erasure)
    })?;
    Ok(all)
}
