//! Finds and deletes everything that one device has uploaded.

use std::time::Duration;

use actors::id::DeviceKey;
use node_objectstore::{BlobMetadata, BlobStoreError};

use crate::staging::{self, STAGING};
use crate::UploadStore;

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct DeviceUploads {
    /// Files, blocks, pieces and temporary files.
    pub objects: Vec<BlobMetadata>,
    /// Blocks that may be the device's, but that another device may still commit.
    pub unattributed: Vec<BlobMetadata>,
}

impl UploadStore {
    /// Reads the store. Fails if that is not possible, so an empty result is evidence.
    pub async fn find(&self, tenant: &str, device: &DeviceKey) -> Result<DeviceUploads, BlobStoreError> {
        with_timeout(async {
            let (store, hash) = (self.open().await?, staging::device_hash(tenant, device));
            let mut found = DeviceUploads::default();
            // Blocks become files, so they are listed first.
            for object in store.list_stored(STAGING).await? {
                match staging::owner(&object) {
                    Some(owner) if owner == hash => found.objects.push(object),
                    None if object.bytes == 0 => {}
                    None if staging::is_expired(&object) => found.objects.push(object),
                    None => found.unattributed.push(object),
                    Some(_) => {}
                }
            }
            found
                .objects
                .extend(store.list_stored(&format!("{tenant}/{}", device.device)).await?);
            Ok(found)
        })
        .await
    }

    /// Deletes objects that [`Self::find`] has returned.
    pub async fn delete(&self, objects: Vec<BlobMetadata>) -> Result<(), BlobStoreError> {
        with_timeout(async { self.open().await?.delete_stored(objects).await }).await
    }
}

async fn with_timeout<T>(
    operation: impl std::future::Future<Output = Result<T, BlobStoreError>>,
) -> Result<T, BlobStoreError> {
    let timed_out = |_| BlobStoreError::Unreachable(format!("the operation took more than {} s", TIMEOUT.as_secs()));
    tokio::time::timeout(TIMEOUT, operation).await.map_err(timed_out)?
}
