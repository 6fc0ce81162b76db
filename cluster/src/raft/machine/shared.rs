//! Access to a replica's state for the rest of the node while its state machine is running.

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};

use actors::id::ShardId;
use actors::wire::codec;

use super::application::{CanonicalScan, GroupApplication};
use super::digests::DigestStatus;
use super::halt::ReplicaHalt;
use super::meta::GroupMeta;
use super::mismatched::MismatchedItems;
use super::write_back::{lock, MachineCore};
use crate::background::BackgroundWorker;
use crate::raft::key_space::KeySpace;
use crate::raft::types::{LogId, StoredMembership};
use crate::storage::{keys, StateBatch, StateOp, StateStore, StateView};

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
    extension: OnceLock<Box<dyn Any + Send + Sync>>,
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
            extension: OnceLock::new(),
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
            next = self
                .background
                .call(move || store.reclaim(space.shard, space.generation, &cursor))
                .await??;
        }
        Ok(())
    }

    /// Rejects all further writes, including those of running tasks.
    pub fn close(&self) {
        *self.closed.write().unwrap_or_else(PoisonError::into_inner) = true;
    }

    /// Whether the replica has stopped or closed, so that rows may be missing.
    pub fn is_stopped(&self) -> bool {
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

    pub(super) fn core(&self) -> Option<Arc<Mutex<MachineCore>>> {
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

    /// Calls `access` with the application, between two chunks of entries. Returns `None` once the group has stopped,
    /// or if its application is not an `A`.
    pub fn with_application<A: GroupApplication, T>(&self, access: impl FnOnce(&mut A) -> T) -> Option<T> {
        let core = self.core()?;
        let mut core = lock(&core);
        let app: &mut dyn Any = &mut *core.app;
        app.downcast_mut().map(access)
    }

    /// The value that the application shares with readers that must not wait for it. A group has only one.
    pub fn extension<T: Any + Default + Send + Sync>(&self) -> &T {
        let extension = self.extension.get_or_init(|| Box::<T>::default());
        extension.downcast_ref().expect("a group has one type of extension")
    }

    /// See [`super::GroupApplication::canonical_scan`]; `None` once the group has stopped.
    pub fn canonical_scan(&self) -> Option<CanonicalScan> {
        self.core().map(|core| lock(&core).app.canonical_scan())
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
