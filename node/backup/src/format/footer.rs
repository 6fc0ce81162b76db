//! Reads only the footer of a full backup.

use node_objectstore::{BlobStore, BlobStoreError};

use super::base::FullBackupFooter;
use super::frame::{self, BackupFrameKind};

/// Bytes read from the end of the object. The footer is a single line of JSON.
const TAIL_BYTES: u64 = 4096;

pub async fn read_footer(store: &BlobStore, object: &str) -> Result<FullBackupFooter, BlobStoreError> {
    let (tail, size) = store.tail(object, TAIL_BYTES).await?;
    let damaged = |reason: &dyn ToString| BlobStoreError::damaged(object, size, reason.to_string());
    let last = frame::last_frame_bytes(&tail).map_err(|damage| damaged(&damage))?;
    let start = tail.len().checked_sub(frame::TRAILER_BYTES + last);
    let start = start.ok_or_else(|| damaged(&"the footer is too long"))?;
    let (kind, text) =
        frame::open(&tail.slice(start..tail.len() - frame::TRAILER_BYTES), None).map_err(|d| damaged(&d))?;
    match kind {
        BackupFrameKind::BaseEnd => serde_json::from_slice(&text).map_err(|error| damaged(&error)),
        _ => Err(damaged(&"not a full backup")),
    }
}
