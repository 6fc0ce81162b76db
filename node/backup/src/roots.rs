//! Records the path of each node's root key file in the backup store, so that operators can find the keys during
//! disaster recovery. The keys themselves are never stored.

use actors::id::NodeId;
use node_objectstore::{BlobStore, BlobStoreError};
use serde::{Deserialize, Serialize};

use crate::layout::BackupHistory;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootKeyFileInfo {
    pub node: NodeId,
    /// The path on the node.
    pub file: String,
    /// The check values of the keys in it.
    pub roots: Vec<String>,
}

pub async fn write_key_file(
    store: &BlobStore,
    history: &BackupHistory,
    key_file: &RootKeyFileInfo,
) -> Result<(), BlobStoreError> {
    store
        .put_json(&format!("{}/roots/{}.json", history.folder, key_file.node), key_file)
        .await
}

/// Reads the records of all nodes.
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
