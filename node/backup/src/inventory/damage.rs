//! The list of objects that failed the background checksum verification. It is in the store, so that every node and
//! every command avoids them without reading them again.

use actors::time::Timestamp;
use node_objectstore::{BlobMetadata, BlobStore, BlobStoreError};
use serde::{Deserialize, Serialize};

use crate::layout::BackupHistory;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamageReport {
    pub objects: Vec<DamagedObject>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedObject {
    pub object: String,
    /// Size and modification time identify the corrupt version, so the entry does not apply to a replaced object.
    pub bytes: u64,
    pub modified: Timestamp,
    pub offset: u64,
    pub reason: String,
}

impl DamageReport {
    /// Empty if the report is missing or itself corrupt.
    pub async fn read(store: &BlobStore, history: &BackupHistory) -> Result<Self, BlobStoreError> {
        let report = store.get_json_if_valid(&history.damage_report()).await?;
        Ok(report.unwrap_or_default())
    }

    /// The recorded corruption of this version of an object.
    pub fn damage_of(&self, listed: &BlobMetadata) -> Option<BlobStoreError> {
        let found = self.objects.iter().find(|damaged| {
            damaged.object == listed.name && damaged.bytes == listed.bytes && damaged.modified == listed.modified
        })?;
        Some(BlobStoreError::damaged(&found.object, found.offset, &found.reason))
    }
}
