//! Writes the body of one request to the store.
//!
//! A request never waits for memory that a slow device holds. It reserves memory for the bytes that have arrived. If
//! none is available, it stages those bytes in the store as a piece, and joins the pieces at the end. Joins have their
//! own budget and depend only on the store, so partial uploads cannot deadlock.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::stream::LocalBoxStream;
use futures::{stream, StreamExt as _, TryStreamExt as _};
use node_backup::restore::upload_queue_entry;
use node_objectstore::{BlobStore, PART_BYTES};

use crate::budget::UploadReservation;
use crate::staging::{self, STAGING};
use crate::{log_store_error, mirror, UploadError, UploadGrant, UploadStore, BLOCKS_MAX, SMALL_BODY_BYTES};

/// A write in progress notices the deletion of its device within this time.
pub const REGISTRATION_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const SEGMENT_BYTES: usize = 32 << 10;
/// One part, and the chunks that are read ahead.
const JOIN_BYTES_MAX: u64 = 20 << 20;
const JOIN_WAIT_MAX: Duration = Duration::from_secs(120);
const JOIN_LOOKUPS_MAX: usize = 8;

pub type UploadBody<'a> = LocalBoxStream<'a, Result<Bytes, UploadError>>;
/// Fails with [`UploadError::DeviceDeleted`] or [`UploadError::DeviceUnavailable`].
pub type RegistrationCheck<'a> = Box<dyn Fn() -> LocalBoxFuture<'a, Result<(), UploadError>> + 'a>;

/// An admitted request. Its futures must run to completion, because they clean up after a failure.
pub struct UploadWriter<'a> {
    pub(crate) uploads: &'a UploadStore,
    pub(crate) grant: &'a UploadGrant,
    pub(crate) check_registration: RegistrationCheck<'a>,
    pub(crate) _request: UploadReservation<'a>,
}

struct StagedPieces {
    folder: String,
    count: usize,
}

impl StagedPieces {
    fn name(&self, index: usize) -> String {
        format!("{STAGING}/{}/{index}", self.folder)
    }

    fn names(&self) -> Vec<String> {
        (0..self.count).map(|index| self.name(index)).collect()
    }
}

impl UploadWriter<'_> {
    /// Returns the size. Nothing is visible unless the whole file arrives.
    pub async fn put_file(&self, body: UploadBody<'_>) -> Result<u64, UploadError> {
        self.receive(&self.grant.object, body, self.uploads.settings.file_bytes_max)
            .await
    }

    pub async fn put_block(&self, id: &str, body: UploadBody<'_>) -> Result<(), UploadError> {
        let name = self.block_name(id);
        let mut others = self.staged_blocks().await?;
        others.remove(&name);
        if others.len() >= BLOCKS_MAX {
            return Err(UploadError::TooManyBlocks);
        }
        let bytes_max = self
            .uploads
            .settings
            .file_bytes_max
            .saturating_sub(others.into_values().sum());
        self.receive(&name, body, bytes_max).await.map(drop)
    }

    /// Joins the blocks into the file. An empty marker replaces them, so that a retry succeeds.
    pub async fn commit(&self, ids: &[String]) -> Result<u64, UploadError> {
        let mut staged = self.staged_blocks().await?;
        let names: Vec<String> = ids.iter().map(|id| self.block_name(id)).collect();
        let marker = self.block_name(&ids.join(",")) + ".committed";
        let was_committed = staged.remove(&marker).is_some();
        let size: Option<u64> = names.iter().map(|name| staged.get(name)).sum();
        let Some(size) = size.filter(|_| names.len() <= BLOCKS_MAX) else {
            return was_committed.then_some(0).ok_or(UploadError::MissingBlock);
        };
        if size > self.uploads.settings.file_bytes_max {
            return Err(self.uploads.too_large());
        }
        self.join(&self.grant.object, &names, size).await?;
        self.write(&marker, body_of(Vec::new())).await?;
        self.uploads
            .open()
            .await?
            .delete(&Vec::from_iter(staged.into_keys()))
            .await?;
        Ok(size)
    }

    async fn receive(&self, name: &str, body: UploadBody<'_>, bytes_max: u64) -> Result<u64, UploadError> {
        // The request may outlast its grant, so the pieces have their own expiry.
        let folder = staging::new_folder(self.grant.tenant_name(), &self.grant.device, self.uploads.settings.ttl);
        let mut pieces = StagedPieces {
            folder: folder.map_err(|_| UploadError::Busy)?,
            count: 0,
        };
        let body = segments(limited(body, bytes_max, || self.uploads.too_large()));
        let result = self.buffer_or_stage(name, body, &mut pieces).await;
        if let Err(error) = self.uploads.open().await?.delete(&pieces.names()).await {
            log_store_error(&error);
        }
        result
    }

    async fn buffer_or_stage(
        &self,
        name: &str,
        mut body: UploadBody<'_>,
        pieces: &mut StagedPieces,
    ) -> Result<u64, UploadError> {
        let mut size = 0;
        loop {
            let mut memory = self.uploads.buffers.reservation(&self.grant.device);
            let (mut buffer, mut bytes, mut has_memory) = (Vec::new(), 0, true);
            while has_memory && bytes < PART_BYTES {
                let Some(segment) = body.try_next().await? else { break };
                bytes += segment.len();
                buffer.push(segment);
                has_memory = memory.try_resize(bytes.saturating_sub(SMALL_BODY_BYTES));
            }
            if has_memory && pieces.count == 0 {
                // The reservation covers the whole body or one part, which is all that the rest needs.
                return self.write(name, body_of(buffer).chain(body).boxed_local()).await;
            }
            if buffer.is_empty() {
                return self.join(name, &pieces.names(), size).await;
            }
            pieces.count += 1;
            size += self.write(&pieces.name(pieces.count - 1), body_of(buffer)).await?;
        }
    }

    async fn join(&self, name: &str, sources: &[String], size: u64) -> Result<u64, UploadError> {
        let bytes = (size.min(JOIN_BYTES_MAX) as usize).saturating_sub(SMALL_BODY_BYTES);
        let memory = tokio::time::timeout(JOIN_WAIT_MAX, self.uploads.joins.acquire(&self.grant.device, bytes));
        let _memory = memory.await.map_err(|_| UploadError::Busy)?;
        let store = self.uploads.open().await?;
        let readers = stream::iter(sources)
            .map(|name| store.read(name))
            .buffered(JOIN_LOOKUPS_MAX);
        let chunks = readers.map_ok(|reader| reader.chunks).try_flatten().err_into();
        // A block may have been replaced by a larger one since it was listed.
        self.write(name, limited(chunks.boxed_local(), size, || UploadError::MissingBlock))
            .await
    }

    /// An erasure lists the store after it has deleted the device. It either finds this object, or the last check here
    /// finds the device deleted.
    async fn write(&self, name: &str, mut body: UploadBody<'_>) -> Result<u64, UploadError> {
        let store = self.uploads.open().await?;
        let mut upload = store.upload(name);
        let copy = async {
            let mut deletion = pin!(self.wait_for_deletion());
            loop {
                let chunk = tokio::select! {
                    chunk = body.try_next() => chunk?,
                    () = &mut deletion => return Err(UploadError::DeviceDeleted),
                };
                let Some(chunk) = chunk else {
                    return (self.check_registration)().await;
                };
                let part = PART_BYTES as u64;
                if upload.bytes < part && upload.bytes + chunk.len() as u64 >= part {
                    // This chunk starts a multipart upload.
                    (self.check_registration)().await?;
                }
                upload.write(chunk).await?;
            }
        };
        if let Err(error) = copy.await {
            upload.abort().await;
            return Err(error);
        }
        let (size, mut finished) = (upload.bytes, upload.finish().await);
        let mut written = vec![name.to_owned()];
        if finished.is_ok() && name == self.grant.object && self.uploads.is_replicated(self.grant.device.tenant) {
            let entry = upload_queue_entry(self.grant.tenant_name(), self.grant.blob_name());
            finished = mirror::put_entry(store, &BlobStore::stored_name(&entry), Bytes::new()).await;
            written.push(entry);
        }
        let registration = (self.check_registration)().await;
        if matches!(registration, Err(UploadError::DeviceDeleted)) {
            store.delete(&written).await?;
        }
        registration?;
        Ok(finished.map(|()| size)?)
    }

    async fn wait_for_deletion(&self) {
        loop {
            tokio::time::sleep(REGISTRATION_CHECK_INTERVAL).await;
            if matches!((self.check_registration)().await, Err(UploadError::DeviceDeleted)) {
                return;
            }
        }
    }

    async fn staged_blocks(&self) -> Result<BTreeMap<String, u64>, UploadError> {
        let listed = self
            .uploads
            .open()
            .await?
            .list(&format!("{STAGING}/{}", self.grant.id))
            .await?;
        Ok(listed.into_iter().map(|it| (it.name, it.bytes)).collect())
    }

    fn block_name(&self, id: &str) -> String {
        let hash = xxhash_rust::xxh3::xxh3_128(id.as_bytes());
        format!("{STAGING}/{}/{hash:032x}", self.grant.id)
    }
}

fn body_of(chunks: Vec<Bytes>) -> UploadBody<'static> {
    stream::iter(chunks).map(Ok).boxed_local()
}

fn limited<'a>(body: UploadBody<'a>, mut bytes_left: u64, exceeded: impl Fn() -> UploadError + 'a) -> UploadBody<'a> {
    let limited = body.map(move |chunk| {
        let chunk = chunk?;
        bytes_left = bytes_left.checked_sub(chunk.len() as u64).ok_or_else(&exceeded)?;
        Ok(chunk)
    });
    limited.boxed_local()
}

/// Copies chunks into segments that occupy only their length. A small chunk would keep its connection's whole buffer
/// allocated. The result may be polled after its end.
fn segments(body: UploadBody<'_>) -> UploadBody<'_> {
    let segments = stream::try_unfold(body.fuse(), |mut body| async move {
        let mut segment = Vec::new();
        while segment.len() < SEGMENT_BYTES {
            let Some(chunk) = body.try_next().await? else { break };
            segment.extend_from_slice(&chunk);
        }
        Ok((!segment.is_empty()).then(|| (Bytes::from(segment.into_boxed_slice()), body)))
    });
    segments.fuse().boxed_local()
}
