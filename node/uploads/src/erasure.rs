//! Finds and deletes everything that some devices have uploaded.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::{DeviceId, DeviceKey};
use node_objectstore::{BlobMetadata, BlobStoreError};

use crate::staging::{self, STAGING};
use crate::{mirror, UploadStore};

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct DeviceUploads {
    /// Files, blocks, pieces, temporary files and the records of copies, of the devices that have any.
    pub objects: BTreeMap<DeviceId, Vec<BlobMetadata>>,
    /// Blocks that may be those of the devices, but that another device may still commit.
    pub unattributed: Vec<BlobMetadata>,
}

impl UploadStore {
    /// Reads the store. Fails if that is not possible, so an empty result is evidence.
    pub async fn find(&self, tenant: &str, devices: &[DeviceKey]) -> Result<DeviceUploads, BlobStoreError> {
        let (store, mut found) = (with_timeout(self.open()).await?, DeviceUploads::default());
        let owners = devices
            .iter()
            .map(|key| (staging::device_hash(tenant, key), &key.device));
        let owners: BTreeMap<_, _> = owners.collect();
        // Blocks become files, so they are listed first.
        for object in with_timeout(store.list_stored(STAGING)).await? {
            let owner = match staging::owner(&object) {
                Some(hash) => owners.get(hash),
                None if object.bytes == 0 => None,
                None if staging::is_expired(&object) => owners.values().next(),
                None => {
                    found.unattributed.push(object);
                    continue;
                }
            };
            if let Some(&owner) = owner {
                found.objects.entry(owner.clone()).or_default().push(object);
            }
        }
        let folders = with_timeout(mirror::device_folders(store, tenant)).await?;
        for DeviceKey { device, .. } in devices {
            for folder in &folders {
                let files = with_timeout(store.list_stored(&format!("{folder}/{device}"))).await?;
                if !files.is_empty() {
                    found.objects.entry(device.clone()).or_default().extend(files);
                }
            }
        }
        Ok(found)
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
