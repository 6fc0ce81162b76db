//! Where the root keys of a cluster's nodes lie: files, never what is in them. After a disaster somebody has to find one.

use actors::id::NodeId;
use serde::{Deserialize, Serialize};

use crate::blob_store::{BlobStore, BlobStoreError};
use crate::layout::BackupHistory;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootKeyFileInfo {
    pub node: NodeId,
    /// As the node calls it.
    pub file: String,
    /// The check values of the keys in it.
    pub roots: Vec<String>,
}

/// # Errors
/// See [`BlobStoreError`].
pub async fn write_key_file(
    store: &BlobStore,
    history: &BackupHistory,
    key_file: &RootKeyFileInfo,
) -> Result<(), BlobStoreError> {
    store
        .put_json(&format!("{}/roots/{}.json", history.folder, key_file.node), key_file)
        .await
}

/// What every node told.
///
/// # Errors
/// See [`BlobStoreError`].
pub async fn read_key_files(
    store: &BlobStore,
    history: &BackupHistory,
) -> Result<Vec<RootKeyFileInfo>, BlobStoreError> {
    let mut found = Vec::new();
    for listed in store.list(&format!("{}/roots", history.folder)).await? {
        found.extend(store.get_json_if_valid(&listed.name).await?);
    }
    Ok(found)
}
