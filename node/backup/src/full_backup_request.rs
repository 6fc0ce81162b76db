//! Asks all nodes for new bases, through the depot.

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::blob_store::{BlobStore, BlobStoreError};
use crate::layout::BackupHistory;
use crate::progress_file::{self, NodeBackupProgress};

#[derive(Debug, Serialize, Deserialize)]
struct FullBackupRequest {
    at: Timestamp,
}

/// From `at` on, by the cluster's clock, every shard shall have a new base.
///
/// # Errors
/// See [`BlobStoreError`].
pub async fn submit(store: &BlobStore, history: &BackupHistory, at: Timestamp) -> Result<(), BlobStoreError> {
    store
        .put_json(&history.full_backup_request(), &FullBackupRequest { at })
        .await
}

pub(crate) async fn read(store: &BlobStore, history: &BackupHistory) -> Result<Option<Timestamp>, BlobStoreError> {
    let request: Option<FullBackupRequest> = store.get_json_if_valid(&history.full_backup_request()).await?;
    Ok(request.map(|request| request.at))
}

/// How many groups have a base from `at` on, of how many.
pub fn progress(all: &[NodeBackupProgress], at: Timestamp) -> (usize, usize) {
    let shard_count = all.iter().map(|reached| reached.shard_count).max().unwrap_or(0);
    let groups: Vec<_> = progress_file::all_shards(shard_count).collect();
    let bases = groups
        .iter()
        .filter_map(|shard| progress_file::newest(all, *shard)?.base);
    (bases.filter(|base| base.at >= at).count(), groups.len())
}
