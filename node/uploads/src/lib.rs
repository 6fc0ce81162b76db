//! Writes uploaded files to the object store. Blocks are staged there too, so that they can arrive at different nodes.

mod grant;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actors::device::TelemetryMessage;
use actors::id::DeviceKey;
use bytes::Bytes;
use futures::{stream, Stream, StreamExt as _, TryStreamExt as _};
use node_base::clock::now;
use node_base::rfc3339;
use node_config::uploads::UploadSection;
use node_config::NodeConfig;
use node_objectstore::{BlobStore, BlobStoreError, BlobStoreSettings};
use serde_json::json;
use tokio::sync::{Notify, OnceCell};
use tokio::time::Instant;

pub use self::grant::{UploadGrant, UploadName};
use self::grant::{NAME_BYTES_MAX, SEGMENT_BYTES_MAX};

/// No tenant has this name.
const STAGING: &str = "_blocks";
const BLOCKS_MAX: usize = 2_000;
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);
/// Concurrent writes, each of which buffers up to 8 MiB.
const WRITES_PER_NODE_MAX: usize = 64;
const WRITES_PER_TENANT_MAX: usize = 32;
const WRITES_PER_DEVICE_MAX: usize = 4;
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);

/// A device may see the text.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error(
        "blobName must be a path of at most {NAME_BYTES_MAX} bytes, with parts of at most {SEGMENT_BYTES_MAX} after \
         percent-encoding, and without `..`, ?, #, %, ; or control characters"
    )]
    InvalidName,
    #[error("too many uploads are in progress; retry later")]
    Busy,
    #[error("the file is larger than {bytes_max} bytes")]
    TooLarge { bytes_max: u64 },
    #[error("a file has at most {BLOCKS_MAX} blocks; use larger ones")]
    TooManyBlocks,
    #[error("the list names a block that was not uploaded")]
    MissingBlock,
    #[error("the file was not uploaded")]
    MissingFile,
    #[error("the body is incomplete")]
    Incomplete,
    #[error("the body did not arrive in time")]
    TimedOut,
    #[error("failed to write to the object store; retry later")]
    Store(#[from] BlobStoreError),
}

#[derive(Debug)]
pub struct UploadStore {
    pub settings: UploadSection,
    location: BlobStoreSettings,
    /// Opened on first use, so that a missing mount does not keep the node from starting.
    store: OnceCell<BlobStore>,
    writers: Mutex<Vec<DeviceKey>>,
    released: Notify,
    cleaned_at: Mutex<Option<Instant>>,
}

pub struct UploadPermit<'a>(&'a UploadStore, &'a DeviceKey);

impl Drop for UploadPermit<'_> {
    fn drop(&mut self) {
        let mut writers = self.0.writers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(own) = writers.iter().position(|device| device == self.1) {
            writers.swap_remove(own);
        }
        self.0.released.notify_waiters();
    }
}

impl UploadStore {
    /// `None` without `uploads.url`.
    pub fn new(config: &NodeConfig) -> Option<Arc<Self>> {
        let settings = config.uploads.clone();
        let location =
            node_backup::configured::blob_store_settings(settings.url.as_ref()?, &settings.store, config.security.mode);
        Some(Arc::new(Self {
            settings,
            location,
            store: OnceCell::new(),
            writers: Mutex::default(),
            released: Notify::new(),
            cleaned_at: Mutex::default(),
        }))
    }

    pub async fn admit<'a>(&'a self, device: &'a DeviceKey) -> Result<UploadPermit<'a>, UploadError> {
        let end = Instant::now() + ADMISSION_TIMEOUT;
        loop {
            let released = self.released.notified();
            {
                let mut writers = self.writers.lock().unwrap_or_else(PoisonError::into_inner);
                let of_tenant = writers.iter().filter(|it| it.tenant == device.tenant);
                if writers.len() < WRITES_PER_NODE_MAX
                    && of_tenant.clone().count() < WRITES_PER_TENANT_MAX
                    && of_tenant.filter(|it| *it == device).count() < WRITES_PER_DEVICE_MAX
                {
                    writers.push(device.clone());
                    return Ok(UploadPermit(self, device));
                }
            }
            let released = tokio::time::timeout_at(end, released).await;
            released.map_err(|_| UploadError::Busy)?;
        }
    }

    /// Returns the size. Nothing is visible unless the whole file arrives.
    pub async fn put_file(
        &self,
        grant: &UploadGrant,
        chunks: impl Stream<Item = Result<Bytes, UploadError>>,
    ) -> Result<u64, UploadError> {
        self.write(&grant.object, chunks, self.settings.file_bytes_max).await
    }

    pub async fn put_block(
        &self,
        grant: &UploadGrant,
        id: &str,
        chunks: impl Stream<Item = Result<Bytes, UploadError>>,
    ) -> Result<(), UploadError> {
        let name = block_name(grant, id);
        let mut others = self.staged(grant).await?;
        others.remove(&name);
        if others.len() >= BLOCKS_MAX {
            return Err(UploadError::TooManyBlocks);
        }
        let bytes_max = self.settings.file_bytes_max.saturating_sub(others.values().sum());
        self.write(&name, chunks, bytes_max).await.map(drop)
    }

    /// Joins the blocks into the file. An empty marker replaces them, so that a retry succeeds.
    pub async fn commit(&self, grant: &UploadGrant, ids: &[String]) -> Result<u64, UploadError> {
        let store = self.open().await?;
        let mut staged = self.staged(grant).await?;
        let names: Vec<String> = ids.iter().map(|id| block_name(grant, id)).collect();
        let marker = block_name(grant, &ids.join(",")) + ".committed";
        let was_committed = staged.remove(&marker).is_some();
        if names.len() > BLOCKS_MAX || !names.iter().all(|name| staged.contains_key(name)) {
            return was_committed.then_some(0).ok_or(UploadError::MissingBlock);
        }
        let blocks = stream::iter(&names)
            .then(|name| store.read(name))
            .map_ok(|block| block.chunks);
        let size = self
            .put_file(grant, blocks.try_flatten().map_err(UploadError::Store))
            .await?;
        store.put(&marker, Vec::new()).await?;
        store.delete(&Vec::from_iter(staged.into_keys())).await?;
        Ok(size)
    }

    /// `None` if the file does not exist.
    pub async fn size(&self, grant: &UploadGrant) -> Result<Option<u64>, UploadError> {
        match self.open().await?.read(&grant.object).await {
            Err(BlobStoreError::Missing(_)) => Ok(None),
            read => Ok(Some(read?.bytes)),
        }
    }

    /// The message that tells applications about an uploaded file.
    pub async fn notification(&self, grant: &UploadGrant) -> Result<TelemetryMessage, UploadError> {
        let size = self.size(grant).await?.ok_or(UploadError::MissingFile)?;
        let body = json!({
            "deviceId": grant.device.device,
            "blobName": grant.blob_name(),
            "blobUri": format!("{}/{}", self.location.location, BlobStore::stored_name(&grant.object)),
            "blobSizeInBytes": size,
            "lastUpdatedTime": rfc3339::text(now()),
        });
        Ok(TelemetryMessage {
            stream: "file-upload".to_owned(),
            content_type: Some("application/json".to_owned()),
            message_id: Some(format!("upload-{}", grant.id)),
            body: body.to_string().into_bytes(),
            ..TelemetryMessage::default()
        })
    }

    pub fn too_large(&self) -> UploadError {
        UploadError::TooLarge {
            bytes_max: self.settings.file_bytes_max,
        }
    }

    /// Deletes the blocks of expired uploads in the background, unless that was done recently.
    pub fn delete_abandoned_blocks(self: &Arc<Self>) {
        let mut cleaned_at = self.cleaned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if cleaned_at.is_some_and(|at| at.elapsed() < CLEANUP_INTERVAL) {
            return;
        }
        *cleaned_at = Some(Instant::now());
        let uploads = self.clone();
        tokio::task::spawn_local(async move { uploads.delete_expired().await.inspect_err(log_store_error) });
    }

    async fn delete_expired(&self) -> Result<(), BlobStoreError> {
        let store = self.open().await?;
        let expired_ms = now().0.saturating_sub(CLEANUP_INTERVAL.as_secs() * 1000);
        let before = format!("{STAGING}/{expired_ms}");
        let names = store.list(STAGING).await?.into_iter().map(|it| it.name);
        store.delete(&Vec::from_iter(names.filter(|name| *name < before))).await
    }

    async fn write(
        &self,
        name: &str,
        chunks: impl Stream<Item = Result<Bytes, UploadError>>,
        bytes_max: u64,
    ) -> Result<u64, UploadError> {
        let mut upload = self.open().await?.upload(name);
        let mut chunks = std::pin::pin!(chunks);
        while let Some(chunk) = chunks.next().await {
            let written = match chunk {
                Ok(chunk) if upload.bytes + chunk.len() as u64 > bytes_max => Err(self.too_large()),
                // A copy, because a small chunk would keep its connection's whole buffer allocated.
                Ok(chunk) => upload
                    .write(Bytes::copy_from_slice(&chunk))
                    .await
                    .map_err(UploadError::Store),
                Err(error) => Err(error),
            };
            if let Err(error) = written {
                upload.abort().await;
                return Err(error);
            }
        }
        let size = upload.bytes;
        upload.finish().await.map(|()| size).map_err(UploadError::Store)
    }

    async fn staged(&self, grant: &UploadGrant) -> Result<BTreeMap<String, u64>, UploadError> {
        let listed = self.open().await?.list(&format!("{STAGING}/{}", grant.id)).await?;
        Ok(listed.into_iter().map(|it| (it.name, it.bytes)).collect())
    }

    async fn open(&self) -> Result<&BlobStore, BlobStoreError> {
        let create = || async { BlobStore::create(&self.location) };
        self.store.get_or_try_init(create).await
    }
}

fn block_name(grant: &UploadGrant, id: &str) -> String {
    format!(
        "{STAGING}/{}/{:032x}",
        grant.id,
        xxhash_rust::xxh3::xxh3_128(id.as_bytes())
    )
}

/// Logs the cause of an [`UploadError::Store`], which is for the operator only.
pub fn log_store_error(error: &BlobStoreError) {
    tracing::warn!(%error, "a request to the upload store failed");
}
