//! Multipart upload of objects that are too large to buffer in memory.

use std::sync::Arc;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt as _, PutPayload};

use super::BlobStoreError;

/// Part size. S3 allows 10,000 parts, each at least 5 MiB except the last.
pub const PART_BYTES: usize = 8 << 20;

/// An upload in progress. If it is dropped or the process dies, no object becomes visible.
pub struct BlobUpload {
    store: Arc<dyn ObjectStore>,
    name: String,
    path: Path,
    parts: Option<Box<dyn MultipartUpload>>,
    buffered: Vec<Bytes>,
    buffered_bytes: usize,
    /// Bytes written so far.
    pub bytes: u64,
}

impl BlobUpload {
    pub(super) fn new(store: Arc<dyn ObjectStore>, name: &str, path: Path) -> Self {
        Self {
            store,
            name: name.to_owned(),
            path,
            parts: None,
            buffered: Vec::new(),
            buffered_bytes: 0,
            bytes: 0,
        }
    }

    /// Buffers `bytes` and uploads all complete parts.
    ///
    /// # Errors
    /// After a failure, the upload cannot continue.
    pub async fn write(&mut self, mut bytes: Bytes) -> Result<(), BlobStoreError> {
        self.bytes += bytes.len() as u64;
        while self.buffered_bytes + bytes.len() >= PART_BYTES {
            // Some stores require equally sized parts.
            let part = bytes.split_to(PART_BYTES - self.buffered_bytes);
            self.buffer(part);
            self.send().await?;
        }
        self.buffer(bytes);
        Ok(())
    }

    fn buffer(&mut self, bytes: Bytes) {
        self.buffered_bytes += bytes.len();
        self.buffered.push(bytes);
    }

    fn take(&mut self) -> PutPayload {
        self.buffered_bytes = 0;
        std::mem::take(&mut self.buffered).into_iter().collect()
    }

    async fn send(&mut self) -> Result<(), BlobStoreError> {
        let part = self.take();
        if self.parts.is_none() {
            let started = self.store.put_multipart(&self.path).await;
            self.parts = Some(started.map_err(|error| BlobStoreError::classify(&self.name, error))?);
        }
        let Some(parts) = &mut self.parts else { return Ok(()) };
        let sent = parts.put_part(part).await;
        sent.map_err(|error| BlobStoreError::classify(&self.name, error))
    }

    /// Completes the upload and makes the object visible.
    ///
    /// # Errors
    /// On failure, the object is not created.
    pub async fn finish(mut self) -> Result<(), BlobStoreError> {
        if self.parts.is_some() && self.buffered_bytes > 0 {
            self.send().await?;
        }
        let done = match &mut self.parts {
            Some(parts) => parts.complete().await.map(|_| ()),
            None => {
                let payload = self.take();
                let put = self.store.put(&self.path, payload).await;
                put.map(|_| ())
            }
        };
        done.map_err(|error| BlobStoreError::classify(&self.name, error))
    }

    /// Aborts the upload. Deleting the uploaded parts is best effort.
    pub async fn abort(mut self) {
        if let Some(parts) = &mut self.parts {
            if let Err(error) = parts.abort().await {
                tracing::debug!(object = self.name, %error, "failed to delete the parts of an aborted upload");
            }
        }
    }
}
