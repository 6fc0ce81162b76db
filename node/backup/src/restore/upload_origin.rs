//! Records what a restore knows about each uploaded file that it copies, because a store gives the copy a new time.
//!
//! The record of `TENANT/DEVICE/NAME` is `_replication/TENANT/restored/DEVICE/NAME`. All names are stored names.

use actors::time::Timestamp;
use node_objectstore::{BlobStore, BlobStoreError, BlobVersion};
use serde::{Deserialize, Serialize};

/// The folder of an upload store that has the records of copies. No tenant has this name.
pub const UPLOAD_RECORDS: &str = "_replication";
const RECORD_BYTES_MAX: u64 = 4 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadOrigin {
    /// The record does not apply to another version of the file.
    pub copy: BlobVersion,
    /// The file's time before the first restore.
    pub modified: Timestamp,
    /// Whether the other stamp had not confirmed the file.
    pub was_queued: bool,
}

/// Exists until the other stamp has confirmed the file. `name` may be a stored name or not, and the result is of the
/// same kind.
pub fn upload_queue_entry(tenant: &str, name: &str) -> String {
    format!("{UPLOAD_RECORDS}/{tenant}/queue/{name}")
}

impl UploadOrigin {
    pub fn folder(tenant: &str) -> String {
        format!("{UPLOAD_RECORDS}/{tenant}/restored")
    }

    /// `None` unless a restore has written this version of the file, and its record is intact.
    pub async fn read(
        store: &BlobStore,
        (tenant, name): (&str, &str),
        version: &BlobVersion,
    ) -> Result<Option<Self>, BlobStoreError> {
        let name = format!("{}/{name}", Self::folder(tenant));
        let Some(record) = store.version_stored(&name).await? else {
            return Ok(None);
        };
        let content = store.read_stored(&name, &record, (0, RECORD_BYTES_MAX)).await?;
        let origin = content.and_then(|content| serde_json::from_slice::<Self>(&content).ok());
        Ok(origin.filter(|it| it.copy == *version))
    }

    pub(super) async fn write(&self, store: &BlobStore, (tenant, name): (&str, &str)) -> Result<(), BlobStoreError> {
        let mut upload = store.upload_stored(&format!("{}/{name}", Self::folder(tenant)))?;
        upload.write(serde_json::json!(self).to_string().into()).await?;
        upload.finish().await
    }
}
