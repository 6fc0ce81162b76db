//! What the rest of the node may know of a replica, and do to it while its state machine runs.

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
use super::meta::GroupMeta;
use super::mismatched::MismatchedItems;
use super::write_back::{lock, MachineCore};
use crate::api::{ConsumerSession, DeadLetterCount, FeedGroup, FeedGroupKey};
use crate::background::BackgroundWorker;
use crate::raft::types::{LogId, StoredMembership};
use crate::skip_index::SkipIndex;
use crate::storage::keys::{self, KeySpace};
use crate::storage::{StateBatch, StateOp, StateStore, StateView};

/// What the rest of the node may know of a replica; updated after each chunk of entries.
pub struct GroupShared {
    pub shard: ShardId,
    pub store: Arc<dyn StateStore>,
    pub background: Arc<BackgroundWorker>,
    /// Hashes shards; apart, so that it delays no flush.
    pub hashing: Arc<BackgroundWorker>,
    meta: Mutex<GroupMeta>,
    /// The running state machine; gone once the group has stopped.
    pub(super) core: Mutex<Weak<Mutex<MachineCore>>>,
    durable: Mutex<Option<(LogId, StoredMembership)>>,
    pub(super) digests: Arc<Mutex<BTreeMap<u64, DigestStatus>>>,
    sessions: AtomicU64,
    pub(super) mismatched: Mutex<MismatchedItems>,
    /// The replica is being given back: nothing more is written.
    closed: RwLock<bool>,
    /// Woken when feeds have grown.
    pub feed_appended: Notify,
    /// Of the devices in `store`.
    pub index: Arc<SkipIndex>,
}

impl GroupShared {
    /// Reads the group's record and removes what a crash left of other generations.
    ///
    /// # Errors
    /// The disk failed or holds damaged bytes.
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
            mismatched: Mutex::default(),
            closed: RwLock::new(false),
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
        self.meta.lock().expect("no holder of this lock panics").clone()
    }

    /// Tells the snapshots that this replica sends apart.
    pub fn next_session(&self) -> u64 {
        self.sessions.fetch_add(1, Ordering::Relaxed)
    }

    /// Where the keys of the rows that count begin.
    pub fn space(&self) -> KeySpace {
        KeySpace {
            shard: self.shard,
            generation: self.with_meta(|meta| meta.generation),
        }
    }

    /// Writes rows of this group, and only as long as it is not closed.
    ///
    /// # Errors
    /// The disk failed, or the replica was given back.
    pub fn write(&self, batch: StateBatch) -> io::Result<()> {
        // Held while writing: once `close` has returned, nothing is on its way any more.
        let closed = self.closed.read().unwrap_or_else(PoisonError::into_inner);
        if *closed {
            return Err(io::Error::other("this replica was given back"));
        }
        self.store.write(batch)
    }

    /// From now on nothing is written, whatever is still running.
    pub fn close(&self) {
        *self.closed.write().unwrap_or_else(PoisonError::into_inner) = true;
    }

    /// Whether rows may be gone, or may not have been written any more.
    fn is_stopped(&self) -> bool {
        let core = self.core.lock().expect("no holder of this lock panics");
        let ended = core.strong_count() == 0 && !core.ptr_eq(&Weak::new());
        ended || *self.closed.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// A view of everything applied, and where the rows that count begin in it.
    ///
    /// # Errors
    /// The disk is full or failed; `NotConnected` when the replica has ended meanwhile.
    pub fn pinned(&self) -> io::Result<(KeySpace, Box<dyn StateView>)> {
        loop {
            let before = self.space();
            self.write_back()?;
            let view = self.store.view();
            if self.is_stopped() {
                return Err(io::Error::new(io::ErrorKind::NotConnected, "this replica has ended"));
            }
            // A snapshot may have been installed in between.
            if self.space() == before {
                return Ok((before, view));
            }
        }
    }

    fn core(&self) -> Option<Arc<Mutex<MachineCore>>> {
        self.core.lock().expect("no holder of this lock panics").upgrade()
    }

    /// Writes what is held back, so that the store says everything that is applied.
    ///
    /// # Errors
    /// The disk is full or failed; nothing was written.
    pub fn write_back(&self) -> io::Result<()> {
        match self.core() {
            Some(core) => lock(&core).write_back(self),
            None => Ok(()),
        }
    }

    /// The applied state of a device, if it need not be read from the store.
    pub fn device(&self, key: &DeviceKey) -> Option<DeviceState> {
        lock(&*self.core()?).app.device(key)
    }

    /// See [`super::GroupApplication::registered_at`].
    pub fn registered_at(&self, key: &DeviceKey) -> Option<Timestamp> {
        lock(&*self.core()?).app.registered_at(key)
    }

    /// Registered devices of each tenant, as far as they are applied.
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

    /// Shares of a job, as far as they are applied.
    pub fn job_counts(&self, tenant: TenantId, job: JobId) -> ExecutionCounts {
        self.core()
            .map(|core| lock(&core).app.job_counts(tenant, job))
            .unwrap_or_default()
    }

    /// Jobs that have shares here.
    pub fn jobs_with_executions(&self) -> Vec<(TenantId, JobId)> {
        self.core()
            .map(|core| lock(&core).app.jobs_with_executions())
            .unwrap_or_default()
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

    /// About how many bytes are held back.
    pub fn buffered_bytes(&self) -> usize {
        self.core().map_or(0, |core| lock(&core).buffered_bytes())
    }

    pub fn with_meta<T>(&self, read: impl FnOnce(&GroupMeta) -> T) -> T {
        read(&self.meta.lock().expect("no holder of this lock panics"))
    }

    pub(super) fn publish(&self, meta: &GroupMeta) {
        let mut known = self.meta.lock().expect("no holder of this lock panics");
        if known.only_advanced(meta) {
            known.applied = meta.applied;
        } else {
            known.clone_from(meta);
        }
    }

    /// Settles, and says what a flush that starts now will make durable.
    ///
    /// # Errors
    /// The disk is full or failed.
    pub fn checkpoint(&self) -> io::Result<Option<(LogId, StoredMembership)>> {
        let position = |meta: &GroupMeta| meta.applied.map(|id| (id, meta.membership.clone()));
        let Some(core) = self.core() else {
            return Ok(self.with_meta(position));
        };
        let mut core = lock(&core);
        core.write_back(self)?;
        Ok(position(&core.meta))
    }

    /// A flush that started after `note` was taken has ended. Returns whether anything is new.
    pub fn set_durable(&self, checkpoint: Option<(LogId, StoredMembership)>) -> bool {
        let mut durable = self.durable.lock().expect("no holder of this lock panics");
        let newer = checkpoint.as_ref().map(|n| n.0) > durable.as_ref().map(|d| d.0);
        if newer {
            *durable = checkpoint;
        }
        newer
    }

    pub(super) fn durable(&self) -> Option<(LogId, StoredMembership)> {
        self.durable.lock().expect("no holder of this lock panics").clone()
    }
}

pub(super) fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
