//! Authorizes firmware image downloads and limits their concurrency and bandwidth.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use actors::device::jobs::JobAction;
use actors::device::JobId;
use actors::id::{ImageId, TenantId};
use actors::time::Timestamp;
use bytes::Bytes;
use cluster::catalog::{ImageRegistry, JobRegistry, Tenants};
use cluster::images::{ImageStore, UPLOADS_MAX};
use cluster::quota::{Resource, TenantPermit, TenantPool};
use cluster::Cluster;
use node_base::observe::metrics::names;
use node_base::rfc3339;
use node_jobs::{ImageLinkInfo, InvalidJob};
use tokio::sync::{watch, OwnedSemaphorePermit, Semaphore};

use super::bandwidth::BandwidthLimiter;
use super::chunk::ImageChunkRequest;
use super::link::{LinkKey, SignedImageLink};

/// Maximum bytes that a download reads per turn at the rate limiter.
pub const READ_BYTES_MAX: usize = 64 << 10;

/// The limits and the public address of an `ImageServer`.
#[derive(Clone, Debug)]
pub struct ImageServerSettings {
    /// Rate limit for all device downloads combined. Also applies to fetches from other nodes.
    pub bytes_per_sec: u64,
    /// Maximum total size of all images.
    pub bytes_max: u64,
    /// Maximum concurrent device downloads.
    pub downloads_max: usize,
    /// Base URL of download links. `None`: the address used by the client that requested the link.
    pub url: Option<String>,
}

/// Dependencies of `ImageServer`.
pub struct ImageServerDeps {
    pub store: Arc<ImageStore>,
    pub images: watch::Receiver<Arc<ImageRegistry>>,
    pub tenants: watch::Receiver<Arc<Tenants>>,
    pub jobs: watch::Receiver<Arc<JobRegistry>>,
    pub key: LinkKey,
}

/// Serves firmware images and their metadata.
pub struct ImageServer {
    deps: ImageServerDeps,
    limiter: BandwidthLimiter,
    download_slots: Arc<Semaphore>,
    download_shares: Arc<TenantPool>,
    upload_shares: Arc<TenantPool>,
    bytes_max: AtomicU64,
    url: RwLock<Option<String>>,
}

/// Why a download request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DownloadError {
    #[error("the link was modified or was not issued by this cluster; request a new one")]
    InvalidSignature,
    #[error("the link expired at {0}; the job that issued it has ended")]
    Expired(String),
    #[error("the link is revoked, because job {0} was stopped or has ended")]
    Revoked(JobId),
    #[error("the device's firmware order was withdrawn; discard the download and wait for a new order")]
    Withdrawn,
    #[error("failed to read the device's firmware order; retry shortly")]
    OrderUnknown,
    #[error("there is no such image")]
    NotFound,
    #[error("this node is still fetching the image; retry shortly")]
    NotFetchedYet,
    #[error(
        "no connected node has this image: backups contain no firmware, so after a restore an operator must upload it \
         again with `holdfast artifact create FILE`"
    )]
    Unavailable,
    #[error("this node has reached its limit of concurrent image downloads; retry shortly")]
    Busy,
    #[error("{0}")]
    Invalid(String),
    #[error("failed to read the image")]
    Unreadable,
}

impl std::fmt::Debug for ImageServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handout").finish_non_exhaustive()
    }
}

impl DownloadError {
    /// The HTTP status code.
    pub fn status(&self) -> u16 {
        match self {
            Self::InvalidSignature | Self::Expired(_) | Self::Revoked(_) | Self::Withdrawn => 403,
            Self::NotFound => 404,
            Self::NotFetchedYet | Self::Unavailable | Self::OrderUnknown => 503,
            Self::Busy => 429,
            Self::Invalid(_) => 400,
            Self::Unreadable => 500,
        }
    }
}

impl ImageServer {
    pub fn new(deps: ImageServerDeps, settings: &ImageServerSettings) -> Arc<Self> {
        Arc::new(Self {
            limiter: BandwidthLimiter::new(settings.bytes_per_sec),
            download_slots: Arc::new(Semaphore::new(settings.downloads_max)),
            download_shares: TenantPool::new(Resource::ImageDownloads, settings.downloads_max, deps.tenants.clone()),
            upload_shares: TenantPool::new(Resource::ImageUploads, UPLOADS_MAX, deps.tenants.clone()),
            bytes_max: AtomicU64::new(settings.bytes_max),
            url: RwLock::new(settings.url.clone()),
            deps,
        })
    }

    /// Creates the image server for a node of `cluster`.
    pub fn for_cluster(cluster: &Cluster, key: LinkKey, settings: &ImageServerSettings) -> Arc<Self> {
        let deps = ImageServerDeps {
            store: cluster.image_store(),
            images: cluster.images(),
            tenants: cluster.tenants(),
            jobs: cluster.watch_jobs(),
            key,
        };
        deps.store.set_rate(settings.bytes_per_sec);
        Self::new(deps, settings)
    }

    /// Applies new settings immediately, except for the download concurrency limit.
    pub fn apply_settings(&self, settings: &ImageServerSettings) {
        self.limiter.set(settings.bytes_per_sec);
        self.deps.store.set_rate(settings.bytes_per_sec);
        self.bytes_max.store(settings.bytes_max, Ordering::Relaxed);
        (*self.url.write().unwrap_or_else(PoisonError::into_inner)).clone_from(&settings.url);
    }

    /// Limit on the total size of all images, in bytes.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max.load(Ordering::Relaxed)
    }

    pub fn images(&self) -> Arc<ImageRegistry> {
        self.deps.images.borrow().clone()
    }

    /// Whether a retained job of the tenant installs or installed the image.
    pub fn is_used_by_job(&self, tenant: TenantId, id: ImageId) -> bool {
        let (jobs, digits) = (self.deps.jobs.borrow().clone(), id.digits());
        let mut retained = jobs.for_tenant(tenant);
        retained.any(|(_, job)| job.plan.firmware_order_contains(&digits))
    }

    /// Hold the permit for the duration of an upload. `None`: the tenant has used its share of this node's concurrent
    /// uploads.
    pub fn upload_permit(&self, tenant: TenantId) -> Option<TenantPermit> {
        self.upload_shares.try_acquire(tenant, 1)
    }

    /// The image store, for uploads.
    pub fn store(&self) -> &Arc<ImageStore> {
        &self.deps.store
    }

    /// Returns a signed URL that lets any holder download the image until `until`. `request_origin`, such as
    /// `https://fleet.example.com`, is the base URL unless one is configured.
    pub fn link(&self, request_origin: &str, (tenant, id): (TenantId, ImageId), until: Timestamp) -> String {
        let url = self.url.read().unwrap_or_else(PoisonError::into_inner);
        let base = url.as_deref().unwrap_or(request_origin).trim_end_matches('/');
        format!("{base}{}", self.deps.key.link(tenant, id, until))
    }

    /// Returns a signed URL for a job created by a rule, where no request supplies an origin.
    pub fn link_from_config(
        &self,
        (tenant, id): (TenantId, ImageId),
        until: Timestamp,
    ) -> Result<ImageLinkInfo, InvalidJob> {
        let size = self.images().get(tenant, id).map(|image| image.size);
        let size = size
            .ok_or_else(|| InvalidJob::Image(format!("there is no image {id}; `holdfast artifact list` shows them")))?;
        if self.url.read().unwrap_or_else(PoisonError::into_inner).is_none() {
            let reason = "devices need a URL for the image: set artifacts.url in each node's configuration, or \
                 specify do.firmware.url";
            return Err(InvalidJob::Invalid(reason.to_owned()));
        }
        let url = self.link("", (tenant, id), until);
        Ok(ImageLinkInfo { url, size })
    }

    /// Verifies a link and returns the image's tenant and size in bytes.
    pub fn verify_link(&self, link: &SignedImageLink, now: Timestamp) -> Result<(TenantId, u64), DownloadError> {
        let images = self.images();
        let mut owners = images.owners(link.id).peekable();
        // A request for an unknown image reveals only that it does not exist.
        if owners.peek().is_none() {
            return Err(DownloadError::NotFound);
        }
        let owner =
            owners.find(|tenant| self.deps.key.verify(link, *tenant) || self.is_of_replicated_job(link, *tenant));
        let owner = owner.ok_or(DownloadError::InvalidSignature)?;
        if link.until.saturating_mul(1_000) <= now.0 {
            return Err(DownloadError::Expired(rfc3339::text(Timestamp(
                link.until.saturating_mul(1_000),
            ))));
        }
        Ok((owner, self.local_size(owner, link.id)?))
    }

    /// A job that has moved here with its tenant has a link that the other stamp signed.
    fn is_of_replicated_job(&self, link: &SignedImageLink, tenant: TenantId) -> bool {
        let jobs = self.deps.jobs.borrow().clone();
        let mut actions = jobs.for_tenant(tenant).map(|(_, job)| &job.plan.work);
        let has_link = |action: &JobAction| matches!(action, JobAction::Firmware { settings, .. } if self.deps.key.is_in_order(link, settings));
        let was_replicated = self.deps.tenants.borrow().stamps().tenants.contains_key(&tenant);
        was_replicated && actions.any(has_link)
    }

    /// Size in bytes of a tenant's image, if this node has it.
    fn local_size(&self, tenant: TenantId, id: ImageId) -> Result<u64, DownloadError> {
        if self.images().get(tenant, id).is_none() || !self.deps.tenants.borrow().is_enabled(tenant) {
            return Err(DownloadError::NotFound);
        }
        match self.deps.store.size(id) {
            Some(size) => Ok(size),
            None if self.deps.store.is_unavailable(id) => Err(DownloadError::Unavailable),
            None => Err(DownloadError::NotFetchedYet),
        }
    }

    /// Acquires a download slot.
    pub fn start_download(
        self: &Arc<Self>,
        (tenant, id, bytes): (TenantId, ImageId, u64),
        protocol: &'static str,
    ) -> Result<ImageDownload, DownloadError> {
        let share = self.download_shares.try_acquire(tenant, 1);
        let slot = share.and_then(|share| Some((share, self.download_slots.clone().try_acquire_owned().ok()?)));
        let slot = slot.ok_or_else(|| {
            metrics::counter!(names::ARTIFACTS_REFUSED).increment(1);
            DownloadError::Busy
        })?;
        metrics::gauge!(names::ARTIFACTS_DOWNLOADS).increment(1.0);
        Ok(ImageDownload {
            server: self.clone(),
            id,
            bytes,
            protocol,
            _slot: slot,
        })
    }

    /// Reads the chunk of its tenant's image that a device requested over MQTT, subject to the rate limit. The chunk is
    /// empty beyond the end of the image.
    pub async fn read_chunk(
        self: &Arc<Self>,
        (tenant, id): (TenantId, ImageId),
        request: ImageChunkRequest,
    ) -> Result<Bytes, DownloadError> {
        let bytes = self.local_size(tenant, id)?;
        let download = self.start_download((tenant, id, bytes), "mqtt")?;
        let read_chunk = download.read_chunk(request.offset, request.length as usize).await;
        read_chunk.map_err(|_| DownloadError::Unreadable)
    }
}

/// A download in progress, which holds a slot.
pub struct ImageDownload {
    server: Arc<ImageServer>,
    id: ImageId,
    /// Size of the entire image.
    bytes: u64,
    protocol: &'static str,
    _slot: (TenantPermit, OwnedSemaphorePermit),
}

impl ImageDownload {
    /// Reads a chunk, subject to the rate limit. It may be shorter than `bytes`.
    pub async fn read_chunk(&self, offset: u64, bytes: usize) -> io::Result<Bytes> {
        let left = self.bytes.saturating_sub(offset);
        let bytes = bytes
            .min(READ_BYTES_MAX)
            .min(usize::try_from(left).unwrap_or(usize::MAX));
        if bytes == 0 {
            return Ok(Bytes::new());
        }
        self.server.limiter.acquire(bytes).await;
        let read = self.server.deps.store.read(self.id, offset, bytes).await;
        let read = read.inspect_err(|error| tracing::warn!(id = %self.id, %error, "failed to read firmware image"))?;
        metrics::counter!(names::ARTIFACTS_BYTES, "way" => self.protocol).increment(read.len() as u64);
        Ok(read)
    }
}

impl Drop for ImageDownload {
    fn drop(&mut self) {
        metrics::gauge!(names::ARTIFACTS_DOWNLOADS).decrement(1.0);
    }
}
