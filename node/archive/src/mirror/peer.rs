//! The requests between the archives of two stamps. Stamps of different versions communicate, so only append variants.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::id::{ShardId, TenantId};
use actors::wire::codec;
use bytes::Bytes;
use cluster::api::ManifestQuery;
use futures::future::BoxFuture;
use futures::{stream, StreamExt as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use worker_protocol::file::DataFile;

use super::copy::CATALOG_TIMEOUT;
use super::plan::local_record;
use crate::error::{ArchiveError, Result};
use crate::manifest::Manifest;
use crate::tenant::{refresh_manifest, TenantArchive};
use crate::Archive;

const CHUNK_BYTES: u64 = 1 << 20;
/// The chunks of one file that are requested at a time.
const CHUNKS_IN_FLIGHT: usize = 2;
const FLUSH_WAIT: Duration = Duration::from_secs(60);

/// Carries requests to [`Archive::serve_peer`] on the tenant's other stamp.
pub trait ArchiveLink: Send + Sync + 'static {
    /// A bulk request counts against the replication's rate limit.
    fn call(&self, tenant: TenantId, request: Bytes, is_bulk: bool) -> BoxFuture<'static, PeerResult<Bytes>>;
}

pub type PeerResult<T> = std::result::Result<T, PeerError>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerError {
    /// The other stamp has no archive.
    Disabled,
    /// Its version or feature level is too low.
    Unsupported,
    /// The file was replaced.
    Replaced,
    /// The request can be repeated.
    Unavailable(String),
    /// An operator has to act there.
    Failed(String),
}

/// Each names the type of its response, which is sent as a [`PeerResult`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PeerRequest {
    /// Returns a `ManifestPage`.
    Manifest(ManifestQuery),
    /// Returns `Bytes` whose checksums were verified.
    Read { path: String, range: Range<u64> },
    /// Starts a flush, and returns `()`.
    Flush,
    /// To a standby. Returns a `StandbyHistory`.
    History { probes_store: bool },
    /// Returns the end of each shard's telemetry feed, as a `BTreeMap<ShardId, u64>`.
    FeedEnds,
    /// Returns the same as an `Option`, which is `None` unless the stamp is the standby in this epoch.
    ReplicatedEnds { epoch: u64 },
}

impl From<ArchiveError> for PeerError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Disabled => Self::Disabled,
            ArchiveError::NotFound(_) | ArchiveError::Conflict => Self::Replaced,
            ArchiveError::Unavailable(reason) => Self::Unavailable(reason),
            error => Self::Failed(error.to_string()),
        }
    }
}

impl From<PeerError> for ArchiveError {
    fn from(error: PeerError) -> Self {
        let needs_upgrade = "the other stamp cannot transfer its archive; finish the upgrade of both stamps";
        match error {
            PeerError::Disabled => Self::Invalid("the other stamp has no archive; set archive.url there".to_owned()),
            PeerError::Unsupported => Self::Invalid(needs_upgrade.to_owned()),
            PeerError::Replaced => Self::Conflict,
            PeerError::Unavailable(reason) => Self::Unavailable(reason),
            PeerError::Failed(reason) => Self::Invalid(format!("on the other stamp, {reason}")),
        }
    }
}

impl Archive {
    /// Answers an encoded request. The caller has checked that the tenant is shared with its sender.
    pub async fn serve_peer(&self, tenant: TenantId, request: Bytes) -> Bytes {
        let answer = self.run(tenant, |archive| async move { Ok(archive.answer(&request).await) });
        let answer = answer.await.unwrap_or_else(|error| Err(error.into()));
        answer.unwrap_or_else(|error| codec::encode(&PeerResult::<()>::Err(error)).into())
    }
}

fn respond<T: Serialize>(response: T) -> Bytes {
    codec::encode(&PeerResult::Ok(response)).into()
}

impl TenantArchive {
    async fn answer(self: Arc<Self>, request: &[u8]) -> PeerResult<Bytes> {
        self.url().ok_or(PeerError::Disabled)?;
        let request = codec::decode(request).ok().filter(|_| self.can_mirror());
        match request.ok_or(PeerError::Unsupported)? {
            PeerRequest::Manifest(query) => {
                // The file list of a paused archive can be outdated.
                if self.is_paused() {
                    self.check_ownership().await?;
                }
                Ok(respond(self.read(query).await?))
            }
            PeerRequest::Read { path, range } => Ok(respond(self.read_for_peer(&path, range).await?)),
            PeerRequest::Flush => {
                self.start_flush();
                Ok(respond(()))
            }
            PeerRequest::FeedEnds => Ok(respond(self.feed_ends().await?)),
            PeerRequest::ReplicatedEnds { epoch } => {
                // A promotion moves the ends of the feeds, so the role is read after them.
                let ends = self.feed_ends().await?;
                let is_current = self.cluster().freshness().sync(CATALOG_TIMEOUT).await;
                let is_standby =
                    is_current && self.is_standby() && self.replication().is_some_and(|it| it.epoch == epoch);
                Ok(respond(is_standby.then_some(ends)))
            }
            PeerRequest::History { probes_store } => Ok(respond(self.standby_history(probes_store).await?)),
        }
    }

    pub(super) async fn feed_ends(&self) -> Result<BTreeMap<ShardId, u64>> {
        let extents = self.extents(self.cluster().shard_map().shards().collect()).await?;
        Ok(extents.into_iter().map(|(shard, extent)| (shard, extent.end)).collect())
    }

    async fn read_for_peer(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        let (manifest, range) = (
            self.complete_manifest().await?,
            range.start..range.end.min(range.start.saturating_add(CHUNK_BYTES)),
        );
        let read = self.folder().await?.read(manifest.file(path)?, range).await;
        if let Err(error) = &read {
            self.manifest().await?.file(path)?;
            self.report_damage(error).await;
        }
        read
    }

    fn start_flush(self: Arc<Self>) {
        if self.is_flushing_for_peer.swap(true, Ordering::Relaxed) {
            return;
        }
        actix_rt::spawn(async move {
            if let Err(error) = self.flush_all().await {
                tracing::debug!(tenant = self.name, %error, "failed to flush the archive for the standby");
            }
            self.is_flushing_for_peer.store(false, Ordering::Relaxed);
        });
    }

    pub(super) async fn call_peer<T: DeserializeOwned>(&self, request: PeerRequest) -> PeerResult<T> {
        let is_bulk = match &request {
            PeerRequest::Read { .. } | PeerRequest::Manifest(_) => true,
            PeerRequest::Flush
            | PeerRequest::History { .. }
            | PeerRequest::FeedEnds
            | PeerRequest::ReplicatedEnds { .. } => false,
        };
        let link = self.context.link.get();
        let link = link.ok_or_else(|| PeerError::Unavailable("the node is starting".to_owned()))?;
        let response = link.call(self.id, codec::encode(&request).into(), is_bulk).await?;
        codec::decode(&response).map_err(|_| PeerError::Unsupported)?
    }

    /// Brings a copy of the other stamp's manifest up to date.
    pub(super) async fn refresh_peer_manifest(&self, known: Arc<Manifest>) -> PeerResult<Arc<Manifest>> {
        let manifest = refresh_manifest(known, |query| self.call_peer(PeerRequest::Manifest(query))).await?;
        if manifest.header.as_ref().is_some_and(|header| header.is_loading) {
            return Err(PeerError::Failed(
                "`holdfast archive adopt` has not finished".to_owned(),
            ));
        }
        Ok(manifest)
    }

    /// Has the other stamp archive what its feeds contain now. Returns whether it has done so in time.
    pub(super) async fn flush_peer(&self, manifest: &mut Arc<Manifest>) -> PeerResult<bool> {
        let ends: BTreeMap<ShardId, u64> = self.call_peer(PeerRequest::FeedEnds).await?;
        self.flush_peer_to(&ends, manifest).await
    }

    /// The same for the messages before `ends`, which a standby may not have yet.
    pub(super) async fn flush_peer_to(
        &self,
        ends: &BTreeMap<ShardId, u64>,
        manifest: &mut Arc<Manifest>,
    ) -> PeerResult<bool> {
        let started = Instant::now();
        while ends.iter().any(|(shard, end)| manifest.is_behind(*shard, *end)) {
            if started.elapsed() > FLUSH_WAIT {
                return Ok(false);
            }
            self.call_peer::<()>(PeerRequest::Flush).await?;
            tokio::time::sleep(super::TICK).await;
            *manifest = self.refresh_peer_manifest(manifest.clone()).await?;
        }
        Ok(true)
    }

    /// Copies a file of the other stamp to this one's store, and returns its record here. It is not committed.
    pub(super) async fn download(&self, file: &DataFile) -> Result<DataFile> {
        let _permit = self.context.downloads.acquire().await;
        let local = local_record(file, self.now_ms())?;
        let mut upload = self.folder().await?.upload(&local.path);
        let reads = (0..file.bytes).step_by(CHUNK_BYTES as usize).map(|start| {
            let (path, range) = (file.path.clone(), start..file.bytes.min(start + CHUNK_BYTES));
            self.call_peer::<Bytes>(PeerRequest::Read { path, range })
        });
        let copied = async {
            let mut chunks = stream::iter(reads).buffered(CHUNKS_IN_FLIGHT);
            while let Some(chunk) = chunks.next().await {
                upload.write(chunk?).await?;
            }
            let is_whole = upload.bytes == file.bytes;
            is_whole.then_some(()).ok_or(ArchiveError::Conflict)
        };
        match copied.await {
            Ok(()) => upload.finish().await?,
            Err(error) => {
                upload.abort().await;
                return Err(error);
            }
        }
        Ok(local)
    }
}
