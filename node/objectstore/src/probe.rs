//! Checks that a store can be listed, read and written, without creating an object.
//!
//! An object would stay in a bucket with Object Lock, and even deleting a missing one adds a marker to a bucket with
//! versioning. The probe therefore uploads one part of a multipart upload and aborts it. In a directory, it writes a
//! file without a name.

use std::io::Write as _;
use std::sync::{Arc, OnceLock};

use object_store::path::Path;
use object_store::{MultipartUpload, PutMultipartOptions};

use crate::checksum::requires_checksum;
use crate::error::from_io_kind;
use crate::{open, BlobStore, BlobStoreError, BlobStoreSettings};

const NAME: &str = "holdfast-probe";

pub struct BlobStoreProbe {
    settings: BlobStoreSettings,
    bucket: Option<BlobStore>,
    /// No other upload starts until this one is aborted.
    upload: Option<Box<dyn MultipartUpload>>,
    has_seen_directory: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct StoreProbeReport {
    /// The server-side encryption that the store confirmed.
    pub encryption: Option<String>,
    /// The store denies aborting the probe's upload, so writes are no longer probed.
    pub is_abort_denied: bool,
}

/// A request extension that receives the response's `x-amz-server-side-encryption`.
#[derive(Clone, Default)]
pub(crate) struct ConfirmedEncryption(pub Arc<OnceLock<String>>);

impl BlobStoreProbe {
    pub fn new(settings: BlobStoreSettings) -> Self {
        Self {
            settings,
            bucket: None,
            upload: None,
            has_seen_directory: false,
        }
    }

    /// Creates a directory that has not existed yet, as a writer would. Does not return while a directory's file system hangs.
    pub async fn run(&mut self) -> Result<StoreProbeReport, BlobStoreError> {
        let Some(directory) = open::directory_path(&self.settings).map(ToOwned::to_owned) else {
            return self.probe_bucket().await;
        };
        let new = (!self.has_seen_directory).then(|| self.settings.clone());
        let probe = tokio::task::spawn_blocking(move || {
            new.as_ref().map_or(Ok(()), open::create_directory)?;
            probe_directory(&directory).map_err(|error| {
                let message = format!("{}: {error}", directory.display());
                match error.kind() {
                    std::io::ErrorKind::NotFound => BlobStoreError::Unreachable(message),
                    kind => from_io_kind(NAME, kind, message),
                }
            })
        });
        probe
            .await
            .map_err(|error| BlobStoreError::Failed(error.to_string()))??;
        self.has_seen_directory = true;
        Ok(StoreProbeReport::default())
    }

    async fn probe_bucket(&mut self) -> Result<StoreProbeReport, BlobStoreError> {
        let bucket = self.bucket.take().map_or_else(|| BlobStore::open(&self.settings), Ok)?;
        self.bucket = Some(bucket.clone());
        bucket.folders(NAME).await?;
        bucket.get(NAME).await?;
        if !self.abort().await? {
            return Ok(StoreProbeReport {
                is_abort_denied: true,
                ..StoreProbeReport::default()
            });
        }
        let (confirmed, mut options) = (ConfirmedEncryption::default(), PutMultipartOptions::default());
        options.extensions.insert(confirmed.clone());
        let written = match bucket.store.put_multipart_opts(&Path::from(NAME), options).await {
            Ok(upload) => self.upload.insert(upload).put_part(NAME.into()).await,
            Err(error) => Err(error),
        };
        let is_aborted = self.abort().await;
        match written {
            // A bucket with Object Lock has authorized the upload by then, and writers add the checksum.
            Err(error) if !requires_checksum(&error) => Err(BlobStoreError::classify(NAME, error)),
            _ => Ok(StoreProbeReport {
                encryption: confirmed.0.get().cloned(),
                is_abort_denied: !is_aborted?,
            }),
        }
    }

    /// Returns false if the store denies it.
    async fn abort(&mut self) -> Result<bool, BlobStoreError> {
        if let Some(upload) = &mut self.upload {
            match upload
                .abort()
                .await
                .map_err(|error| BlobStoreError::classify(NAME, error))
            {
                Ok(()) | Err(BlobStoreError::Missing(_)) => self.upload = None,
                Err(BlobStoreError::Permission(_)) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

fn probe_directory(directory: &std::path::Path) -> std::io::Result<()> {
    directory.read_dir()?.next().transpose()?;
    let mut file = tempfile::tempfile_in(directory)?;
    file.write_all(NAME.as_bytes())?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_stays_empty_and_must_not_disappear() {
        let root = tempfile::tempdir().unwrap();
        let (mount, store) = (root.path().join("mount"), root.path().join("mount/store"));
        let mut probe = BlobStoreProbe::new(BlobStoreSettings {
            location: store.display().to_string(),
            ..BlobStoreSettings::default()
        });
        assert!(probe.run().await.is_err());
        std::fs::create_dir(mount).unwrap();
        probe.run().await.unwrap();
        assert_eq!(store.read_dir().unwrap().count(), 0);
        std::fs::remove_dir(store).unwrap();
        assert!(probe.run().await.is_err());
    }
}
