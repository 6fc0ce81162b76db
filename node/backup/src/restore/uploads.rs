//! Copies the files that devices have uploaded from the original cluster's store to that of the restored one
//! (`docs/internals/adr/0139`). The backup has only the location, so deleted and expired files do not return.

use std::collections::BTreeMap;

use actors::id::DeviceKey;
use actors::time::Timestamp;
use cluster::services::backup::StateRestore;
use futures::{stream, StreamExt as _, TryStreamExt as _};
use node_objectstore::{BlobStore, BlobStoreError, BlobUpload, BlobVersion, PART_BYTES};

use super::{upload_queue_entry, BackupRestoreRequest, RestoreError, UploadOrigin};
use crate::erasure::Erasures;
use crate::manifest::Manifest;

const PAGE_FILES: usize = 1_000;
/// Each buffers up to two parts.
const COPIES_MAX: usize = 8;

#[derive(Clone, Debug, Default)]
pub struct RestoredUploads {
    /// The original cluster's `uploads.url`. `None` if it had none, or the backup does not say.
    pub location: Option<String>,
    /// For each tenant's folder, the last erasure of each device's folder.
    tenants: BTreeMap<String, BTreeMap<String, Timestamp>>,
}

impl BackupRestoreRequest {
    pub(super) async fn find_uploads(
        &self,
        restoration: &StateRestore,
        erased: &Erasures,
    ) -> Result<RestoredUploads, RestoreError> {
        let manifest = Manifest::read(&self.store, &self.history).await?;
        let Some(location) = manifest.and_then(|it| it.upload_store) else {
            return Ok(RestoredUploads::default());
        };
        let mut erasures = erased.devices.clone();
        for record in restoration.erasure_records()? {
            let targets = record.targets();
            let whole = targets.subjects().filter(|it| it.messages.is_none());
            erasures.extend(whole.map(|it| (it.device, it.until)));
        }
        // The last erasure of a device replaces the others.
        erasures.sort();
        let known = restoration.tenants()?;
        let mut tenants = BTreeMap::from_iter(known.all().map(|it| (it.name.clone(), BTreeMap::new())));
        for (DeviceKey { tenant, device }, until) in erasures {
            if let Some(devices) = known.get(tenant).and_then(|it| tenants.get_mut(&it.name)) {
                devices.insert(BlobStore::stored_name(device.as_str()), until);
            }
        }
        let location = Some(location);
        Ok(RestoredUploads { location, tenants })
    }
}

impl RestoredUploads {
    /// Whether the store has files of the restored tenants.
    pub async fn are_in(&self, store: &BlobStore) -> Result<bool, BlobStoreError> {
        for tenant in self.tenants.keys() {
            if store.has_objects(tenant).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Copies the files that `target` lacks, and reports their number so far after each page.
    ///
    /// # Errors
    /// The first failure. A file that fails does not stop the others, unless a store is unreachable.
    pub async fn copy(
        &self,
        (source, target): (&BlobStore, &BlobStore),
        on_progress: &mut dyn FnMut(u64),
    ) -> Result<(), BlobStoreError> {
        let (mut copied, mut outcome) = (0, Ok(()));
        for (tenant, erased) in &self.tenants {
            let mut after = Some(String::new());
            while let Some(from) = after {
                let page = source.list_page(tenant, &from, PAGE_FILES).await?;
                after = page.get(PAGE_FILES - 1).map(|last| last.name.clone());
                let copies = stream::iter(page).map(|file| async move {
                    let until = file.name.split_once('/').and_then(|(device, _)| erased.get(device));
                    match copy_file((source, target), (tenant, &file.name), until.copied()).await {
                        Err(error @ (BlobStoreError::Unreachable(_) | BlobStoreError::Credentials(_))) => Err(error),
                        result => Ok(result),
                    }
                });
                for result in copies.buffer_unordered(COPIES_MAX).try_collect::<Vec<_>>().await? {
                    copied += u64::from(result == Ok(true));
                    outcome = outcome.and(result.map(drop));
                }
                on_progress(copied);
            }
        }
        outcome
    }
}

/// Returns `false` if the target has the file, or it has been deleted or erased.
async fn copy_file(
    (source, target): (&BlobStore, &BlobStore),
    (tenant, name): (&str, &str),
    erased_until: Option<Timestamp>,
) -> Result<bool, BlobStoreError> {
    let path = &format!("{tenant}/{name}");
    if target.version_stored(path).await?.is_some() {
        return Ok(false);
    }
    let Some(version) = source.version_stored(path).await? else {
        return Ok(false);
    };
    let (modified, was_queued) = match UploadOrigin::read(source, (tenant, name), &version).await? {
        Some(earlier) => (earlier.modified, earlier.was_queued),
        None => {
            let entry = source.version_stored(&upload_queue_entry(tenant, name)).await?;
            (version.modified, entry.is_some())
        }
    };
    if Some(modified) <= erased_until {
        return Ok(false);
    }
    let mut upload = target.upload_stored(path)?;
    if let Err(error) = write(source, (path, &version), &mut upload).await {
        upload.abort().await;
        return source.version_stored(path).await?.map_or(Ok(false), |_| Err(error));
    }
    upload.finish().await?;
    if let Some(copy) = target.version_stored(path).await? {
        let origin = UploadOrigin {
            copy,
            modified,
            was_queued,
        };
        origin.write(target, (tenant, name)).await?;
    }
    Ok(true)
}

async fn write(
    source: &BlobStore,
    (name, version): (&str, &BlobVersion),
    upload: &mut BlobUpload,
) -> Result<(), BlobStoreError> {
    while upload.bytes < version.bytes {
        let chunk = source
            .read_stored(name, version, (upload.bytes, PART_BYTES as u64))
            .await?;
        let chunk = chunk.filter(|chunk| !chunk.is_empty());
        upload
            .write(chunk.ok_or_else(|| BlobStoreError::Changed(name.to_owned()))?)
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::memory::InMemory;

    use super::*;

    async fn origin(store: &BlobStore) -> Option<(Timestamp, bool)> {
        let version = store.version_stored("t/car/trip").await.unwrap().unwrap();
        let origin = UploadOrigin::read(store, ("t", "car/trip"), &version).await.unwrap();
        origin.map(|it| (it.modified, it.was_queued))
    }

    #[tokio::test]
    async fn a_file_keeps_its_original_time_through_restores_until_it_is_overwritten() {
        let [first, second, third] = ["1", "2", "3"].map(|it| BlobStore::from_store(Arc::new(InMemory::new()), it));
        let (file, modified) = (("t", "car/trip"), Timestamp(5));
        first.put("t/car/trip", vec!["old".into()]).await.unwrap();
        let copy = first.version_stored("t/car/trip").await.unwrap().unwrap();
        let restored = UploadOrigin {
            copy,
            modified,
            was_queued: true,
        };
        restored.write(&first, file).await.unwrap();

        assert_eq!(copy_file((&first, &second), file, Some(Timestamp(4))).await, Ok(true));
        assert_eq!(origin(&second).await, Some((modified, true)));
        assert_eq!(copy_file((&second, &third), file, Some(modified)).await, Ok(false));
        second.put("t/car/trip", vec!["new".into()]).await.unwrap();
        assert_eq!(origin(&second).await, None);
    }
}
