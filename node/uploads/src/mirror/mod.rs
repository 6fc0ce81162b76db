//! Copies the uploaded files of replicated tenants between stamps (`docs/internals/adr/0139`).
//!
//! A stamp queues each file that a device writes to it, and the other stamp's catalog leader downloads the queue. This
//! works in both directions, so a failback needs nothing else. The standby also compares the stores periodically, and
//! queues what differs.

mod comparison;
mod decisions;
mod erased;
mod folder;
mod protocol;
mod source;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use actors::id::TenantId;
use actors::level::Level;
use actors::wire::codec;
use bytes::Bytes;
use cluster::api::ArbiterHandle;
use cluster::catalog::stamps::{ReplicationPhase, TenantReplication};
use cluster::Cluster;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use node_objectstore::BlobStoreError;
use node_regions::{StampError, StampService, UploadGap, UploadedFiles};
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use self::erased::ErasedDevices;
use self::folder::TenantFolder;
pub(crate) use self::folder::{device_folders, put_entry};
use self::protocol::MirrorRequest;
use crate::UploadStore;

/// How often an idle tenant's queue is read, unless there are many tenants.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Limits the rate of all tenants' idle reads.
const POLL_INTERVAL_PER_TENANT: Duration = Duration::from_millis(100);
/// Concurrent transfers of all tenants. Each buffers one chunk, and a large one also a part.
const SMALL_TRANSFERS_MAX: usize = 32;
const LARGE_TRANSFERS_MAX: usize = 4;

#[derive(Debug, thiserror::Error)]
enum MirrorError {
    #[error(transparent)]
    Store(#[from] BlobStoreError),
    #[error(transparent)]
    Link(#[from] StampError),
    #[error("{0}")]
    Failed(String),
}

type Result<T, E = MirrorError> = std::result::Result<T, E>;

pub struct UploadMirror {
    cluster: Cluster,
    uploads: Option<Arc<UploadStore>>,
    stamps: Weak<StampService>,
    comparison_interval: Duration,
    erased: ErasedDevices,
    /// Also known if the store cannot record them.
    failures: Mutex<BTreeMap<TenantId, String>>,
    small_transfers: Semaphore,
    large_transfers: Semaphore,
}

impl UploadMirror {
    /// Runs on `arbiter` until the node stops. A node without a store only reports that.
    pub fn start(
        (cluster, arbiter): (&Cluster, &ArbiterHandle),
        uploads: Option<Arc<UploadStore>>,
        stamps: &Arc<StampService>,
        comparison_interval: Duration,
    ) {
        let mirror = Arc::new(Self {
            cluster: cluster.clone(),
            uploads,
            stamps: Arc::downgrade(stamps),
            comparison_interval,
            erased: ErasedDevices::default(),
            failures: Mutex::default(),
            small_transfers: Semaphore::new(SMALL_TRANSFERS_MAX),
            large_transfers: Semaphore::new(LARGE_TRANSFERS_MAX),
        });
        stamps.set_uploads(LocalFiles(mirror.clone()));
        if mirror.uploads.is_some() {
            cluster.supervise(arbiter, "the copy of uploaded files", move || mirror.clone().run());
        }
    }

    /// Runs one task for each tenant, so that a slow tenant delays no other.
    async fn run(self: Arc<Self>) {
        let mut tenants = self.cluster.tenants();
        let _closed = tenants.wait_for(|it| !it.stamps().tenants.is_empty()).await.map(drop);
        let (mut started, mut tasks) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            let stamps = tenants.borrow().stamps().clone();
            for tenant in stamps.tenants.keys().copied() {
                if let Some(record) = self.duty(tenant).filter(|_| started.insert(tenant)) {
                    let mirror = &*self;
                    tasks.push(async move {
                        mirror.follow(tenant, &record).await;
                        tenant
                    });
                }
            }
            tokio::select! {
                Some(tenant) = tasks.next() => drop(started.remove(&tenant)),
                () = tokio::time::sleep(POLL_INTERVAL / 4) => {}
            }
        }
    }

    /// The tenant's record, if this node has to download its files. That includes a tenant that has moved here from a
    /// stamp with fewer shards, and is no longer replicated.
    fn duty(&self, tenant: TenantId) -> Option<TenantReplication> {
        let record = self.record(tenant)?;
        let has_left = matches!(record.phase, ReplicationPhase::Moved | ReplicationPhase::Removing);
        let leads = self.cluster.local_catalog().is_ok_and(|it| it.led_term().is_some());
        (leads && !has_left && !record.is_detached() && self.is_supported()).then_some(record)
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<TenantId, String>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_supported(&self) -> bool {
        self.cluster.level() >= Level::UPLOAD_COPIES
    }

    fn record(&self, tenant: TenantId) -> Option<TenantReplication> {
        self.cluster.tenants().borrow().stamps().tenants.get(&tenant).cloned()
    }

    fn poll_interval(&self) -> Duration {
        let tenants = self.cluster.tenants().borrow().stamps().tenants.len();
        POLL_INTERVAL.max(POLL_INTERVAL_PER_TENANT * tenants as u32)
    }

    async fn folder(&self, tenant: TenantId) -> Result<TenantFolder> {
        let missing = |what: &str| MirrorError::Failed(what.to_owned());
        let uploads = self.uploads.as_ref().ok_or_else(|| missing("uploads.url is not set"))?;
        let stamp = self.cluster.tenants().borrow().stamps().name().map(str::to_owned);
        let names = self.cluster.tenant_name(tenant).zip(stamp);
        let (tenant, stamp) = names.ok_or_else(|| missing("the tenant is not replicated"))?;
        let store = uploads.open().await?.clone();
        Ok(TenantFolder { store, tenant, stamp })
    }

    async fn call<T: DeserializeOwned>(&self, tenant: TenantId, request: MirrorRequest) -> Result<T> {
        let stopping = || MirrorError::Failed("the node is stopping".to_owned());
        let (stamps, is_bulk) = (self.stamps.upgrade().ok_or_else(stopping)?, request.is_bulk());
        let response = stamps
            .call_uploads(tenant, codec::encode(&request).into(), is_bulk)
            .await?;
        let response = codec::decode::<Result<T, String>>(&response).unwrap_or_else(|error| Err(error.to_string()));
        response.map_err(|reason| MirrorError::Failed(format!("the other stamp failed: {reason}")))
    }
}

struct LocalFiles(Arc<UploadMirror>);

impl UploadedFiles for LocalFiles {
    fn serve(&self, tenant: TenantId, request: Bytes) -> BoxFuture<'static, Bytes> {
        let mirror = self.0.clone();
        Box::pin(async move {
            let response = mirror.answer(tenant, &request).await;
            response.unwrap_or_else(|error| codec::encode(&Err::<(), _>(error.to_string())).into())
        })
    }

    fn gap(&self, tenant: TenantId, tolerance: Duration) -> BoxFuture<'static, Option<UploadGap>> {
        let mirror = self.0.clone();
        Box::pin(async move {
            let unknown = |error| {
                Some(UploadGap::Blocked(format!(
                    "failed to check the uploaded files: {error}"
                )))
            };
            mirror.gap(tenant, tolerance).await.unwrap_or_else(unknown)
        })
    }
}
