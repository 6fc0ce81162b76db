//! The handle through which the rest of the node uses the archive.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use actix_rt::{Arbiter, ArbiterHandle};
use actors::feed::TelemetryRecord;
use actors::id::TenantId;
use actors::time::Timestamp;
use cluster::api::ErasureTargets;
use cluster::Cluster;
use node_api::archive::{ArchiveStatus, ArchiveVerification, ArchiveWork};
use node_objectstore::{BlobStore, BlobStoreSettings};
use tokio::sync::{oneshot, OnceCell, Semaphore};

use crate::blocks::BlockCache;
use crate::error::{ArchiveError, Result};
use crate::mirror::{self, ArchiveLink};
use crate::policy::{self, EventTimeRule, PolicyOptions, PolicyPreview};
use crate::tenant::TenantArchive;
use crate::worker::{IdleWorkers, TaskPriority};
use crate::{
    deletions, scheduler, ArchiveProblems, DeletionState, ErasureScope, ExpiredErasures, RetentionPolicy,
    TableSnapshot, WorkerProgram,
};

/// The archive runs at a lower priority than device traffic.
const NICE: i32 = 10;
/// Concurrent file tasks per node: a flush, a compaction and one request.
const WORKERS_MAX: usize = 3;

#[derive(Clone, Debug)]
pub struct ArchiveSettings {
    /// Without a store nothing is archived, and snapshots contain only the retained telemetry.
    pub store: Option<BlobStoreSettings>,
    pub flush_interval: Duration,
    /// An event time that precedes the arrival by more than this is replaced by the arrival time.
    pub max_lateness: Duration,
    /// No query runs for longer.
    pub query_timeout: Duration,
    /// Distinguishes this node from a copy of it.
    pub data_dir: PathBuf,
    pub worker: WorkerProgram,
}

/// What the archives of all tenants share.
pub(crate) struct ArchiveContext {
    pub cluster: Cluster,
    pub settings: ArchiveSettings,
    /// Opened at its first use, so that an unavailable directory does not keep the node from starting.
    pub store: OnceCell<BlobStore>,
    pub blocks: Arc<BlockCache>,
    pub workers: Semaphore,
    pub idle_workers: IdleWorkers,
    /// To the other stamp of a replicated tenant.
    pub link: OnceLock<Box<dyn ArchiveLink>>,
    pub downloads: Semaphore,
}

/// Cheap to clone. An operation whose future is dropped is cancelled, which is safe at any point.
#[derive(Clone)]
pub struct Archive {
    pub(crate) context: Arc<ArchiveContext>,
    tenants: Arc<Mutex<BTreeMap<TenantId, Arc<TenantArchive>>>>,
    thread: ArbiterHandle,
    /// For [`TaskPriority::Normal`]. Exists if there is a store.
    flush_thread: Option<ArbiterHandle>,
}

impl Archive {
    pub fn start(cluster: Cluster, mut settings: ArchiveSettings) -> std::io::Result<Self> {
        settings.data_dir = settings.data_dir.canonicalize()?;
        let context = ArchiveContext {
            cluster,
            settings,
            store: OnceCell::new(),
            blocks: Arc::default(),
            workers: Semaphore::new(WORKERS_MAX),
            idle_workers: IdleWorkers::default(),
            link: OnceLock::new(),
            downloads: Semaphore::new(mirror::DOWNLOADS_MAX),
        };
        let archive = Self {
            flush_thread: context.settings.store.is_some().then(|| Arbiter::new().handle()),
            context: Arc::new(context),
            tenants: Arc::default(),
            thread: Arbiter::new().handle(),
        };
        archive.thread.spawn_fn(|| {
            if let Err(error) = rustix::process::nice(NICE) {
                tracing::warn!(%error, "failed to lower the priority of the archive thread");
            }
        });
        let (cluster, swept, driven) = (&archive.context.cluster, archive.clone(), archive.clone());
        let run = move || policy::sweep_histories(swept.clone());
        cluster.supervise(&archive.thread, "the retention of the device history", run);
        cluster.supervise(&archive.thread, "the archive's deletions", move || {
            deletions::run(driven.clone())
        });
        if archive.is_enabled() {
            let scheduled = archive.clone();
            let run = move || scheduler::run(scheduled.clone());
            archive
                .context
                .cluster
                .supervise(&archive.thread, "the archive scheduler", run);
        }
        Ok(archive)
    }

    /// Starts to keep the archives of replicated tenants equal on both stamps. Call it once.
    pub fn connect(&self, link: impl ArchiveLink) {
        if self.context.link.set(Box::new(link)).is_ok() && self.is_enabled() {
            let mirrored = self.clone();
            let run = move || mirror::run(mirrored.clone());
            let cluster = &self.context.cluster;
            cluster.supervise(&self.thread, "the transfer of archived history", run);
        }
    }

    /// Abandons uncommitted work.
    pub fn stop(&self) {
        for thread in self.flush_thread.iter().chain([&self.thread]) {
            thread.stop();
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.context.settings.store.is_some()
    }

    /// By how much an event time may precede the arrival. `None` if nothing is archived.
    pub fn max_lateness(&self) -> Option<Duration> {
        self.is_enabled().then_some(self.context.settings.max_lateness)
    }

    pub fn worker(&self) -> &WorkerProgram {
        &self.context.settings.worker
    }

    /// The faults that this node reports as its health.
    pub fn problems(&self) -> ArchiveProblems {
        let known = self.context.cluster.tenants().borrow().clone();
        let mut tenants = self.tenants.lock().expect("lock is not poisoned");
        tenants.retain(|id, _| known.get(*id).is_some());
        let mut problems = ArchiveProblems::default();
        tenants.values().for_each(|tenant| tenant.add_problems(&mut problems));
        problems
    }

    pub async fn status(&self, tenant: TenantId) -> Result<ArchiveStatus> {
        self.run(tenant, |archive| async move { archive.status().await }).await
    }

    /// Archives everything that was acknowledged before the call, in all shards.
    pub async fn flush(&self, tenant: TenantId) -> Result<ArchiveWork> {
        self.run(tenant, |archive| async move { archive.flush_all().await })
            .await
    }

    /// Rolls up, expires and merges files now.
    pub async fn compact(&self, tenant: TenantId) -> Result<ArchiveWork> {
        self.run(tenant, |archive| async move { archive.maintain(true).await })
            .await
    }

    /// Reads every file and checks it against the manifest.
    pub async fn verify(&self, tenant: TenantId) -> Result<ArchiveVerification> {
        self.run(tenant, |archive| async move { archive.verify().await }).await
    }

    /// Removes a damaged file, and its rows, from the archive.
    pub async fn discard(&self, tenant: TenantId, path: String) -> Result<ArchiveWork> {
        self.run(tenant, |archive| async move { archive.discard(&path).await })
            .await
    }

    /// Makes this cluster the writer of a paused archive. Its policies expire nothing until `confirms_expiry`.
    /// If the location may lack erasures, `repeat_erasures` gets the time from which on those can have finished.
    pub async fn adopt(
        &self,
        tenant: TenantId,
        is_confirmed: bool,
        confirms_expiry: bool,
        repeat_erasures: impl AsyncFnOnce(Timestamp) -> Result<()> + Send + 'static,
    ) -> Result<ArchiveStatus> {
        self.run(tenant, move |archive| async move {
            archive.adopt(is_confirmed, confirms_expiry, repeat_erasures).await
        })
        .await?;
        self.status(tenant).await
    }

    /// What storing `policy` would delete, and what it would leave.
    pub async fn preview_policy(
        &self,
        tenant: TenantId,
        policy: RetentionPolicy,
        options: PolicyOptions,
    ) -> Result<PolicyPreview> {
        self.run(tenant, move |archive| async move {
            archive.preview_policy(policy, options).await
        })
        .await
    }

    /// Completes the previewed change, after the policy was stored.
    pub async fn apply_policy(&self, tenant: TenantId, preview: PolicyPreview) -> Result<()> {
        self.tenant(tenant)?.apply_policy(preview).await
    }

    /// Makes queries leave out the rows of an erasure. Idempotent.
    pub async fn add_deletion(&self, id: &str, targets: &ErasureTargets) -> Result<()> {
        self.tenant(targets.tenant)?.announce_erasure(id, targets).await
    }

    /// Has the rows of an erasure removed from the store, and returns at once. They must already be erased from the
    /// shards. A call after `Done` starts again.
    pub async fn advance_deletion(&self, id: &str, targets: &ErasureTargets) -> Result<DeletionState> {
        self.tenant(targets.tenant)?.advance_erasure(id, targets).await
    }

    /// Call it before their records are deleted, so that an adoption does not return their rows unnoticed.
    pub async fn note_expired_erasures(&self, tenant: TenantId, expired: ExpiredErasures) -> Result<()> {
        self.tenant(tenant)?.note_expired_erasures(expired).await
    }

    /// How messages get their event time: the rules in the order of evaluation, and `max_lateness` in milliseconds.
    pub fn event_time_rules(&self, tenant: TenantId) -> Result<(Vec<EventTimeRule>, u64)> {
        Ok(self.tenant(tenant)?.policies()?.event_time_rules())
    }

    /// The event times of the records' rows, in milliseconds. Empty if there is no archive.
    pub fn event_times(&self, tenant: TenantId, records: Vec<TelemetryRecord>) -> Result<Vec<i64>> {
        let mut times = Vec::new();
        if self.is_enabled() {
            let policies = self.tenant(tenant)?.policies()?;
            for record in records {
                policies.expand(record, |message| times.push(message.row.time));
            }
        }
        Ok(times)
    }

    /// The rows that the records have in the table `telemetry`, also without an archive.
    pub fn message_rows(
        &self,
        tenant: TenantId,
        records: Vec<TelemetryRecord>,
    ) -> Result<Vec<worker_protocol::row::MessageRow>> {
        let (policies, mut rows) = (self.tenant(tenant)?.policies()?, Vec::new());
        for record in records {
            policies.expand(record, |message| rows.push(message.row));
        }
        Ok(rows)
    }

    /// Whether one of the records is older than its policy keeps messages in the archive.
    pub fn has_expired(&self, tenant: TenantId, records: Vec<TelemetryRecord>) -> Result<bool> {
        let archive = self.tenant(tenant)?;
        let (policies, now_ms, mut has_expired) = (archive.policies()?, archive.now_ms(), false);
        for record in records {
            policies.expand(record, |message| {
                let age_ms = now_ms.saturating_sub(message.row.time as u64);
                has_expired |= age_ms >= policies.at(message.policy).keep_ms(None);
            });
        }
        Ok(has_expired)
    }

    /// All telemetry that was acknowledged before the call.
    pub async fn snapshot(&self, tenant: TenantId) -> Result<TableSnapshot> {
        TableSnapshot::take(self.tenant(tenant)?).await
    }

    pub async fn iceberg_tables(&self, tenant: TenantId) -> Result<Vec<String>> {
        self.tenant(tenant)?.iceberg_tables().await
    }

    /// The location and the JSON text of a table's current metadata.
    pub async fn iceberg_table(&self, tenant: TenantId, name: &str) -> Result<(String, String)> {
        let name = name.to_owned();
        self.run(tenant, |archive| async move { archive.iceberg_table(&name).await })
            .await
    }

    /// Removes messages that have left the shards from files and rollups. Idempotent. The replaced files expire as
    /// after a compaction, so running queries are not affected.
    pub async fn remove_messages(&self, tenant: TenantId, scope: ErasureScope) -> Result<()> {
        self.run(tenant, |archive| async move { archive.remove_messages(&scope).await })
            .await
    }

    /// Fails with `Paused` if [`Self::delete_tenant`] would. The pause can only be ended while the tenant exists.
    pub async fn check_deletable(&self, tenant: TenantId) -> Result<()> {
        if !self.is_enabled() {
            return Ok(());
        }
        self.run(tenant, |archive| async move { archive.check_deletable().await })
            .await
    }

    /// Deletes the folder of a tenant that the catalog no longer has. `delete_rows` deletes the tenant from the shards,
    /// and with it the manifest that proves the ownership.
    ///
    /// # Errors
    /// Fails with `Paused`, and deletes nothing, if another cluster may be the folder's writer.
    pub async fn delete_tenant(
        &self,
        id: TenantId,
        name: String,
        delete_rows: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let archive = TenantArchive::new(self.context.clone(), id, name);
        match archive.check_deletable().await {
            Err(ArchiveError::Disabled) => return delete_rows.await,
            Err(ArchiveError::Paused(_)) => {
                let folder = archive.url().unwrap_or_default();
                let reason = format!("another cluster may use {folder}; if none does, delete that folder");
                return Err(ArchiveError::Paused(reason));
            }
            checked => checked?,
        }
        archive.delete_folder().await?;
        delete_rows.await?;
        // A flush may have been running until the manifest was deleted.
        archive.delete_folder().await
    }

    pub(crate) fn tenant(&self, id: TenantId) -> Result<Arc<TenantArchive>> {
        let known = self.context.cluster.tenants().borrow().clone();
        let record = known
            .get(id)
            .ok_or_else(|| ArchiveError::NotFound("the tenant does not exist".into()))?;
        let create = || Arc::new(TenantArchive::new(self.context.clone(), id, record.name.clone()));
        let mut tenants = self.tenants.lock().expect("lock is not poisoned");
        if !tenants.contains_key(&id) {
            tenants.retain(|id, _| known.get(*id).is_some());
        }
        Ok(tenants.entry(id).or_insert_with(create).clone())
    }

    /// Runs an operation on the archive's thread.
    pub(crate) async fn run<T: Send + 'static, F: Future<Output = Result<T>> + 'static>(
        &self,
        tenant: TenantId,
        operation: impl FnOnce(Arc<TenantArchive>) -> F + Send + 'static,
    ) -> Result<T> {
        self.run_at(TaskPriority::Low, tenant, operation).await
    }

    pub(crate) async fn run_at<T: Send + 'static, F: Future<Output = Result<T>> + 'static>(
        &self,
        priority: TaskPriority,
        tenant: TenantId,
        operation: impl FnOnce(Arc<TenantArchive>) -> F + Send + 'static,
    ) -> Result<T> {
        let archive = self.tenant(tenant)?;
        let (mut sender, receiver) = oneshot::channel();
        let thread = self.flush_thread.as_ref().filter(|_| priority == TaskPriority::Normal);
        thread.unwrap_or(&self.thread).spawn_fn(move || {
            actix_rt::spawn(async move {
                tokio::select! {
                    result = operation(archive) => drop(sender.send(result)),
                    () = sender.closed() => {}
                }
            });
        });
        receiver
            .await
            .unwrap_or_else(|_| Err(ArchiveError::Unavailable("the node is stopping".into())))
    }
}
