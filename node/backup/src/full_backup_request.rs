//! Requests new full backups from all nodes through an object in the backup store.

use actors::time::Timestamp;
use node_objectstore::{BlobStore, BlobStoreError};
use serde::{Deserialize, Serialize};

use crate::layout::BackupHistory;
use crate::progress_file::{self, NodeBackupProgress};

#[derive(Debug, Serialize, Deserialize)]
struct FullBackupRequest {
    at: Timestamp,
}

/// Requests a full backup of every shard, taken at or after `at` by the cluster clock.
pub async fn submit(store: &BlobStore, history: &BackupHistory, at: Timestamp) -> Result<(), BlobStoreError> {
    store
        .put_json(&history.full_backup_request(), &FullBackupRequest { at })
        .await
}

pub(crate) async fn read(store: &BlobStore, history: &BackupHistory) -> Result<Option<Timestamp>, BlobStoreError> {
    let request: Option<FullBackupRequest> = store.get_json_if_valid(&history.full_backup_request()).await?;
    Ok(request.map(|request| request.at))
}

/// Returns the number of groups with a full backup taken at or after `at`, and the total number of groups.
pub fn progress(all: &[NodeBackupProgress], at: Timestamp) -> (usize, usize) {
    let shard_count = all.iter().map(|reached| reached.shard_count).max().unwrap_or(0);
    let groups: Vec<_> = progress_file::all_shards(shard_count).collect();
    let bases = groups
        .iter()
        .filter_map(|shard| progress_file::newest(all, *shard)?.base);
    (bases.filter(|base| base.at >= at).count(), groups.len())
}
