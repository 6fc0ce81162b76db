//! Access to a replica's state for the rest of the node while its state machine is running.

use crate::api::{ReceiptHistory, ReplicationPage, TenantShard};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};

use actors::device::jobs::ExecutionCounts;
use actors::device::{DeviceState, JobId, VersionFloor};
use actors::feed::FeedId;
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::time::Timestamp;
use actors::wire::codec;
use tokio::sync::Notify;

use super::application::{CanonicalScan, FeedEnd};
use super::digests::DigestStatus;
use super::halt::ReplicaHalt;
use super::meta::GroupMeta;
use super::mismatched::MismatchedItems;
use super::write_back::{lock, MachineCore};
use crate::api::{ConsumerSession, DeadLetterCount, FeedGroup, FeedGroupKey};
use crate::background::BackgroundWorker;
use crate::raft::types::{LogId, StoredMembership};
use crate::skip_index::SkipIndex;
use crate::storage::keys::{self, KeySpace};
use crate::storage::{StateBatch, StateOp, StateStore, StateView};

/// The shared view of a replica, updated after each chunk of entries.
pub struct GroupShared {
    pub shard: ShardId,
    pub store: Arc<dyn StateStore>,
    pub background: Arc<BackgroundWorker>,
    /// Computes digests on a separate thread, so that they do not delay flushes.
    pub hashing: Arc<BackgroundWorker>,
    meta: Mutex<GroupMeta>,
    /// The running state machine. Dangling once the group has stopped.
    pub(super) core: Mutex<Weak<Mutex<MachineCore>>>,
    durable: Mutex<Option<(LogId, StoredMembership)>>,
    pub(super) digests: Arc<Mutex<BTreeMap<u64, DigestStatus>>>,
    sessions: AtomicU64,
    pub halt: ReplicaHalt,
    pub(super) mismatched: Mutex<MismatchedItems>,
    /// Set when the replica is being removed. Blocks further writes.
    closed: RwLock<bool>,
    /// Incremented when the result of [`Self::tenant_shards`] has other roles.
    pub role_changes: Arc<AtomicU64>,
    /// The applied state of an edge's buffer.
    pub outbox: tokio::sync::watch::Sender<crate::api::OutboxHeads>,
    /// Notified when feed records or replication records are appended.
    pub feed_appended: Notify,
    /// Skip index over the devices in `store`.
    pub index: Arc<SkipIndex>,
}

impl GroupShared {
    /// Reads the group's metadata and deletes other generations left by a crash.
    pub fn open(
        shard: ShardId,
        store: Arc<dyn StateStore>,
        background: Arc<BackgroundWorker>,
        hashing: Arc<BackgroundWorker>,
    ) -> io::Result<Self> {
        let meta: GroupMeta = match store.get(&keys::meta(shard))? {
            Some(bytes) => codec::decode(&bytes).map_err(invalid)?,
            None => GroupMeta::default(),
        };
        let durable = meta.applied.map(|id| (id, meta.membership.clone()));
        let shared = Self {
            shard,
            store,
            background,
            hashing,
            meta: Mutex::new(meta),
            core: Mutex::default(),
            durable: Mutex::new(durable),
            digests: Arc::default(),
            sessions: AtomicU64::new(0),
            halt: ReplicaHalt::default(),
            mismatched: Mutex::default(),
            closed: RwLock::new(false),
            role_changes: Arc::default(),
            outbox: Default::default(),
            feed_appended: Notify::new(),
            index: Arc::new(SkipIndex::new()),
        };
        shared.remove_stale_generations()?;
        Ok(shared)
    }

    fn remove_stale_generations(&self) -> io::Result<()> {
        let generation = self.meta().generation;
        let mut batch = StateBatch::default();
        let all = keys::all_generations(self.shard);
        let active = KeySpace {
            shard: self.shard,
            generation,
        }
        .all();
        let view = self.store.view();
        for (from, to) in [(all.from, active.from), (active.to, all.to)] {
            let mut found = false;
            view.scan(&from, &to, &mut |_, _| {
                found = true;
                false
            })?;
            if found {
                batch.ops.push(StateOp::DeleteRange { from, to });
            }
        }
        if batch.ops.is_empty() {
            return Ok(());
        }
        self.store.write(batch)
    }

    pub fn meta(&self) -> GroupMeta {
        self.meta.lock().expect("lock is not poisoned").clone()
    }

    /// A unique id for the next snapshot that this replica sends.
    pub fn next_session(&self) -> u64 {
        self.sessions.fetch_add(1, Ordering::Relaxed)
    }

    /// The key prefix of the active generation.
    pub fn space(&self) -> KeySpace {
        KeySpace {
            shard: self.shard,
            generation: self.with_meta(|meta| meta.generation),
        }
    }

    /// Writes rows of this group.
    ///
    /// # Errors
    /// Fails on a disk error or if the replica has been closed.
    pub fn write(&self, batch: StateBatch) -> io::Result<()> {
        self.unless_closed(|| self.store.write(batch))
    }

    /// Runs another kind of write.
    pub fn unless_closed(&self, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        // Held during the write, so that no write is in flight once `close` returns.
        let closed = self.closed.read().unwrap_or_else(PoisonError::into_inner);
        if *closed {
            return Err(io::Error::other("this replica was removed"));
        }
        write()
    }

    /// Runs a full pass of [`StateStore::reclaim`] on the background thread.
    pub async fn reclaim(&self) -> io::Result<()> {
        let (space, mut next) = (self.space(), Some(Vec::new()));
        while let Some(cursor) = next {
            let store = self.store.clone();
            next = self.background.call(move || store.reclaim(space, &cursor)).await??;
        }
        Ok(())
    }

    /// Rejects all further writes, including those of running tasks.
    pub fn close(&self) {
        *self.closed.write().unwrap_or_else(PoisonError::into_inner) = true;
    }

    /// Whether the replica has stopped or closed, so that rows may be missing.
    fn is_stopped(&self) -> bool {
        let core = self.core.lock().expect("lock is not poisoned");
        let ended = core.strong_count() == 0 && !core.ptr_eq(&Weak::new());
        ended || self.halt.reason().is_some() || *self.closed.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a view of all applied state and the key prefix of its active generation.
    ///
    /// # Errors
    /// Fails if the disk is full or has failed; `NotConnected` if the replica has stopped.
    pub fn pinned(&self) -> io::Result<(KeySpace, Box<dyn StateView>)> {
        loop {
            let before = self.space();
            self.write_back()?;
            let view = self.store.view();
            if self.is_stopped() {
                return Err(io::Error::new(io::ErrorKind::NotConnected, "this replica has stopped"));
            }
            // A snapshot may have been installed in between.
            if self.space() == before {
                return Ok((before, view));
            }
        }
    }

    fn core(&self) -> Option<Arc<Mutex<MachineCore>>> {
        self.core.lock().expect("lock is not poisoned").upgrade()
    }

    /// Writes buffered changes, so that the store reflects all applied entries.
    ///
    /// # Errors
    /// Fails if the disk is full or has failed. Nothing is written then.
    pub fn write_back(&self) -> io::Result<()> {
        match self.core() {
            Some(core) => lock(&core).write_back(self),
            None => Ok(()),
        }
    }

    pub fn is_metered(&self) -> bool {
        self.core().is_some_and(|core| lock(&core).app.is_metered())
    }

    /// The applied state of a device, if it is in memory.
    pub fn device(&self, key: &DeviceKey) -> Option<DeviceState> {
        lock(&*self.core()?).app.device(key)
    }

    /// See [`super::GroupApplication::registered_at`].
    pub fn registered_at(&self, key: &DeviceKey) -> Option<Timestamp> {
        lock(&*self.core()?).app.registered_at(key)
    }

    /// The applied number of registered devices per tenant.
    pub fn device_counts(&self) -> BTreeMap<TenantId, u64> {
        self.core()
            .map(|core| lock(&core).app.device_counts())
            .unwrap_or_default()
    }

    /// See [`super::GroupApplication::version_floor`].
    pub fn version_floor(&self, tenant: TenantId) -> Option<VersionFloor> {
        lock(&*self.core()?).app.version_floor(tenant)
    }

    /// See [`super::GroupApplication::tombstones_written`].
    pub fn tombstones_written(&self) -> u64 {
        self.core().map_or(0, |core| lock(&core).app.tombstones_written())
    }

    /// The applied execution counts of a job.
    pub fn job_counts(&self, tenant: TenantId, job: JobId) -> ExecutionCounts {
        self.core()
            .map(|core| lock(&core).app.job_counts(tenant, job))
            .unwrap_or_default()
    }

    /// The jobs that have executions in this group.
    pub fn jobs_with_executions(&self) -> Vec<(TenantId, JobId)> {
        self.core()
            .map(|core| lock(&core).app.jobs_with_executions())
            .unwrap_or_default()
    }

    /// See [`super::GroupApplication::tenant_shards`]; `None` once the group has stopped.
    pub fn tenant_shards(&self) -> Option<BTreeMap<TenantId, TenantShard>> {
        Some(lock(&*self.core()?).app.tenant_shards())
    }

    /// See [`super::GroupApplication::tenant_shard`].
    pub fn tenant_shard(&self, tenant: TenantId) -> Option<(TenantShard, ReceiptHistory)> {
        lock(&*self.core()?).app.tenant_shard(tenant)
    }

    /// See [`super::GroupApplication::replication_tail`].
    pub fn replication_tail(&self, tenant: TenantId, from: u64, bytes_max: usize) -> Option<ReplicationPage> {
        lock(&*self.core()?).app.replication_tail(tenant, from, bytes_max)
    }

    /// See [`super::GroupApplication::has_feeds`].
    pub fn has_feeds(&self) -> bool {
        self.core().is_some_and(|core| lock(&core).app.has_feeds())
    }

    /// See [`super::GroupApplication::feed_end`]; `None` once the group has stopped.
    pub fn feed_end(&self, feed: FeedId, from: u64, bytes_max: usize) -> Option<FeedEnd> {
        Some(lock(&*self.core()?).app.feed_end(feed, from, bytes_max))
    }

    /// See [`super::GroupApplication::feed_groups`].
    pub fn feed_groups(&self, tenant: TenantId) -> Vec<(FeedGroupKey, FeedGroup)> {
        let core = self.core();
        core.map(|core| lock(&core).app.feed_groups(tenant)).unwrap_or_default()
    }

    /// See [`super::GroupApplication::dead_letter_counts`].
    pub fn dead_letter_counts(&self) -> Vec<DeadLetterCount> {
        let core = self.core();
        core.map(|core| lock(&core).app.dead_letter_counts())
            .unwrap_or_default()
    }

    /// See [`super::GroupApplication::feed_group`].
    pub fn feed_group(&self, key: &FeedGroupKey) -> Option<FeedGroup> {
        lock(&*self.core()?).app.feed_group(key)
    }

    /// See [`super::GroupApplication::consumer_session`].
    pub fn consumer_session(&self, key: &FeedGroupKey) -> Option<ConsumerSession> {
        lock(&*self.core()?).app.consumer_session(key)
    }

    /// See [`super::GroupApplication::expired_sessions`].
    pub fn expired_sessions(&self, now: Timestamp, counted_from: Timestamp) -> Vec<FeedGroupKey> {
        let core = self.core();
        core.map(|core| lock(&core).app.expired_sessions(now, counted_from))
            .unwrap_or_default()
    }

    /// See [`super::GroupApplication::canonical_scan`]; `None` once the group has stopped.
    pub fn canonical_scan(&self) -> Option<CanonicalScan> {
        self.core().map(|core| lock(&core).app.canonical_scan())
    }

    /// See [`super::GroupApplication::evict_unused`].
    pub fn evict_unused(&self) {
        if let Some(core) = self.core() {
            lock(&core).app.evict_unused();
        }
    }

    /// Approximate number of buffered bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.core().map_or(0, |core| lock(&core).buffered_bytes())
    }

    pub fn with_meta<T>(&self, read: impl FnOnce(&GroupMeta) -> T) -> T {
        read(&self.meta.lock().expect("lock is not poisoned"))
    }

    pub(super) fn publish(&self, meta: &GroupMeta) {
        let mut known = self.meta.lock().expect("lock is not poisoned");
        if known.only_advanced(meta) {
            known.applied = meta.applied;
        } else {
            known.clone_from(meta);
        }
    }

    /// Writes back buffered changes and returns the position that a flush starting now will make durable.
    pub fn checkpoint(&self) -> io::Result<Option<(LogId, StoredMembership)>> {
        let position = |meta: &GroupMeta| meta.applied.map(|id| (id, meta.membership.clone()));
        let Some(core) = self.core() else {
            return Ok(self.with_meta(position));
        };
        let mut core = lock(&core);
        core.write_back(self)?;
        Ok(position(&core.meta))
    }

    /// Records that a flush started after `checkpoint` was taken has finished. Returns whether the durable index
    /// advanced.
    pub fn set_durable(&self, checkpoint: Option<(LogId, StoredMembership)>) -> bool {
        let mut durable = self.durable.lock().expect("lock is not poisoned");
        let newer = checkpoint.as_ref().map(|n| n.0) > durable.as_ref().map(|d| d.0);
        if newer {
            *durable = checkpoint;
        }
        newer
    }

    /// The last entry whose effects have been flushed.
    pub fn durable_index(&self) -> u64 {
        self.durable
            .lock()
            .expect("lock is not poisoned")
            .as_ref()
            .map_or(0, |(id, _)| id.index)
    }

    pub(super) fn durable(&self) -> Option<(LogId, StoredMembership)> {
        self.durable.lock().expect("lock is not poisoned").clone()
    }
}

pub(super) fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
