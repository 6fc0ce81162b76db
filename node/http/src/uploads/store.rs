//! Writes uploaded files to the object store. Blocks are staged there too, so that they can arrive at different nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actix_web::web::Bytes;
use actors::id::DeviceKey;
use futures::{stream, Stream, StreamExt as _, TryStreamExt as _};
use node_base::clock::now;
use node_config::uploads::UploadSection;
use node_config::NodeConfig;
use node_objectstore::{BlobStore, BlobStoreError, BlobStoreSettings};
use tokio::sync::{Notify, OnceCell};
use tokio::time::Instant;

use super::UploadGrant;
use crate::body::BodyLimit;
use crate::problem::{HttpProblem, ProblemKind};

/// No tenant has this name.
const STAGING: &str = "_blocks";
const BLOCKS_MAX: usize = 2_000;
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);
/// Concurrent writes, each of which buffers up to 8 MiB.
const WRITES_PER_NODE_MAX: usize = 64;
const WRITES_PER_TENANT_MAX: usize = 32;
const WRITES_PER_DEVICE_MAX: usize = 4;
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct UploadStore {
    pub(super) settings: UploadSection,
    location: BlobStoreSettings,
    /// Opened on first use, so that a missing mount does not keep the node from starting.
    store: OnceCell<BlobStore>,
    writers: Mutex<Vec<DeviceKey>>,
    released: Notify,
    cleaned_at: Mutex<Option<Instant>>,
}

pub(super) struct UploadPermit<'a>(&'a UploadStore, &'a DeviceKey);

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

    pub(super) async fn admit<'a>(&'a self, device: &'a DeviceKey) -> Result<UploadPermit<'a>, HttpProblem> {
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
            // Blob Storage clients retry 503, but not 429.
            tokio::time::timeout_at(end, released).await.map_err(|_| {
                HttpProblem::new(
                    ProblemKind::Unavailable,
                    "too many uploads are in progress; retry later",
                )
            })?;
        }
    }

    /// Returns the size. Nothing is visible unless the whole file arrives.
    pub(super) async fn put_file(
        &self,
        grant: &UploadGrant,
        chunks: impl Stream<Item = Result<Bytes, HttpProblem>>,
    ) -> Result<u64, HttpProblem> {
        self.write(&grant.object, chunks, self.settings.file_bytes_max).await
    }

    pub(super) async fn put_block(
        &self,
        grant: &UploadGrant,
        id: &str,
        chunks: impl Stream<Item = Result<Bytes, HttpProblem>>,
    ) -> Result<(), HttpProblem> {
        let (name, mut others) = (block_name(grant, id), self.staged(grant).await?);
        others.remove(&name);
        if others.len() >= BLOCKS_MAX {
            return Err(HttpProblem::new(
                ProblemKind::TooLarge,
                format!("a file has at most {BLOCKS_MAX} blocks; use larger ones"),
            ));
        }
        self.write(
            &name,
            chunks,
            self.settings.file_bytes_max.saturating_sub(others.values().sum()),
        )
        .await
        .map(drop)
    }

    /// Joins the blocks into the file. An empty marker replaces them, so that a retry succeeds.
    pub(super) async fn commit(&self, grant: &UploadGrant, ids: &[String]) -> Result<u64, HttpProblem> {
        let (store, mut staged) = (self.open().await?, self.staged(grant).await?);
        let names: Vec<String> = ids.iter().map(|id| block_name(grant, id)).collect();
        let marker = block_name(grant, &ids.join(",")) + ".committed";
        let was_committed = staged.remove(&marker).is_some();
        if names.len() > BLOCKS_MAX || !names.iter().all(|name| staged.contains_key(name)) {
            return was_committed.then_some(0).ok_or_else(|| {
                HttpProblem::new(ProblemKind::BadRequest, "the list names a block that was not uploaded")
            });
        }
        let blocks = stream::iter(&names)
            .then(|name| store.read(name))
            .map_ok(|block| block.chunks);
        let size = self
            .put_file(grant, blocks.try_flatten().map_err(store_problem))
            .await?;
        store.put(&marker, Vec::new()).await.map_err(store_problem)?;
        store
            .delete(&Vec::from_iter(staged.into_keys()))
            .await
            .map_err(store_problem)?;
        Ok(size)
    }

    /// `None` if the file does not exist.
    pub(super) async fn size(&self, grant: &UploadGrant) -> Result<Option<u64>, HttpProblem> {
        match self.open().await?.read(&grant.object).await {
            Err(BlobStoreError::Missing(_)) => Ok(None),
            read => Ok(Some(read.map_err(store_problem)?.bytes)),
        }
    }

    pub(super) fn uri(&self, grant: &UploadGrant) -> String {
        format!("{}/{}", self.location.location, BlobStore::stored_name(&grant.object))
    }

    pub(super) fn too_large(&self) -> HttpProblem {
        BodyLimit {
            bytes: self.settings.file_bytes_max as usize,
            origin: "uploads.file_bytes_max",
        }
        .exceeded()
    }

    /// Deletes the blocks of expired uploads in the background, unless that was done recently.
    pub(super) fn delete_abandoned_blocks(self: &Arc<Self>) {
        let mut cleaned_at = self.cleaned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if cleaned_at.is_some_and(|at| at.elapsed() < CLEANUP_INTERVAL) {
            return;
        }
        *cleaned_at = Some(Instant::now());
        let uploads = self.clone();
        actix_web::rt::spawn(async move {
            let store = uploads.open().await?;
            let before = format!(
                "{STAGING}/{}",
                now().0.saturating_sub(CLEANUP_INTERVAL.as_secs() * 1000)
            );
            let names = store
                .list(STAGING)
                .await
                .map_err(store_problem)?
                .into_iter()
                .map(|it| it.name);
            store
                .delete(&Vec::from_iter(names.filter(|name| *name < before)))
                .await
                .map_err(store_problem)
        });
    }

    async fn write(
        &self,
        name: &str,
        chunks: impl Stream<Item = Result<Bytes, HttpProblem>>,
        bytes_max: u64,
    ) -> Result<u64, HttpProblem> {
        let (mut upload, mut chunks) = (self.open().await?.upload(name), std::pin::pin!(chunks));
        while let Some(chunk) = chunks.next().await {
            let written = match chunk {
                Ok(chunk) if upload.bytes + chunk.len() as u64 > bytes_max => Err(self.too_large()),
                // A copy, because a small chunk would keep its connection's whole buffer allocated.
                Ok(chunk) => upload
                    .write(Bytes::copy_from_slice(&chunk))
                    .await
                    .map_err(store_problem),
                Err(problem) => Err(problem),
            };
            if let Err(problem) = written {
                upload.abort().await;
                return Err(problem);
            }
        }
        let size = upload.bytes;
        upload.finish().await.map(|()| size).map_err(store_problem)
    }

    async fn staged(&self, grant: &UploadGrant) -> Result<BTreeMap<String, u64>, HttpProblem> {
        let listed = self
            .open()
            .await?
            .list(&format!("{STAGING}/{}", grant.id))
            .await
            .map_err(store_problem)?;
        Ok(listed.into_iter().map(|it| (it.name, it.bytes)).collect())
    }

    async fn open(&self) -> Result<&BlobStore, HttpProblem> {
        self.store
            .get_or_try_init(|| async { BlobStore::create(&self.location) })
            .await
            .map_err(store_problem)
    }
}

fn block_name(grant: &UploadGrant, id: &str) -> String {
    format!(
        "{STAGING}/{}/{:032x}",
        grant.id,
        xxhash_rust::xxh3::xxh3_128(id.as_bytes())
    )
}

/// The details are for the operator only.
fn store_problem(error: BlobStoreError) -> HttpProblem {
    tracing::warn!(%error, "a request to the upload store failed");
    HttpProblem::new(
        ProblemKind::Unavailable,
        "failed to write to the object store; retry later",
    )
}
