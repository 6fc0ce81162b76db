//! Stores telemetry once, although a shard writes it both to a device's pack and to the feed
//! (`docs/internals/adr/0107`).
//!
//! [`SharedPackState`] wraps a state store. It moves a large pack to an internal row, and replaces the pack and its
//! feed records with references. Readers get back exactly the rows that were written, so digests, backups
//! and replication do not depend on this layout.
//!
//! Writers must delete a pack before they overwrite it. A deleted range must lie within one kind of row of one tenant,
//! or cover whole generations.

mod point_deletes;
mod reading;
mod reclaim;
mod references;
mod sharing;
#[cfg(test)]
mod tests;
mod view;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use actors::id::ShardId;
use actors::level::{CurrentLevel, Level};

use crate::keys::{KeyRange, KeySpace};
use crate::storage::bulk_load::BulkLoad;
use crate::storage::{CompactionLoad, StateBatch, StateOp, StateStore, StateView};

pub use reading::read_packs;
pub use sharing::FEED_BYTES_MIN;

const LOCK_STRIPES: usize = 256;

pub struct SharedPackState {
    store: Arc<dyn StateStore>,
    level: Arc<CurrentLevel>,
    /// Makes a read and the write that depends on it atomic within a shard.
    locks: [Mutex<()>; LOCK_STRIPES],
}

impl SharedPackState {
    /// `level` must already be recorded in the data directory.
    pub fn new(store: Arc<dyn StateStore>, level: Arc<CurrentLevel>) -> Self {
        let locks = [const { Mutex::new(()) }; LOCK_STRIPES];
        Self { store, level, locks }
    }

    fn lock(&self, space: KeySpace) -> MutexGuard<'_, ()> {
        self.locks[usize::from(space.shard.0) % LOCK_STRIPES]
            .lock()
            .expect("lock is not poisoned")
    }
}

impl StateStore for SharedPackState {
    fn write(&self, mut batch: StateBatch) -> io::Result<()> {
        let space = batch.ops.iter().find_map(|op| match op {
            StateOp::Put { key, .. } | StateOp::Delete { key } | StateOp::DeleteRange { from: key, .. } => {
                KeySpace::of_key(key)
            }
        });
        let Some(space) = space.filter(|_| self.level.get() >= Level::SHARED_PACKS) else {
            return self.store.write(batch);
        };
        let _guard = self.lock(space);
        let releases = reclaim::releases(&*self.store, &batch.ops)?;
        sharing::share(&*self.store, &mut batch.ops)?;
        // First, so that the batch overrides the feed rows that they rewrite.
        batch.ops.splice(..0, releases);
        batch.ops = point_deletes::expand(batch.ops);
        self.store.write(batch)
    }

    fn start_load(self: Arc<Self>) -> Box<dyn BulkLoad> {
        self.store.clone().start_load()
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match self.store.get(key)? {
            Some(value) if references::is_reference(key, &value) => self.view().get(key),
            found => Ok(found),
        }
    }

    fn view(&self) -> Box<dyn StateView> {
        Box::new(view::ResolvingView(self.store.view()))
    }

    /// Shows the rows as they are stored, so that a scrub reads each once.
    fn on_disk(&self) -> io::Result<Box<dyn StateView>> {
        self.store.on_disk()
    }

    fn reclaim(&self, shard: ShardId, generation: u32, cursor: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let space = KeySpace { shard, generation };
        reclaim::run(&*self.store, space, cursor, || self.lock(space))
    }

    fn flush(&self) -> io::Result<()> {
        self.store.flush()
    }

    fn compact(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.store.compact(from, to)
    }

    fn delete_files(&self, range: &KeyRange) -> io::Result<()> {
        self.store.delete_files(range)
    }

    fn cancel_background_work(&self) {
        self.store.cancel_background_work();
    }

    fn take_deleted(&self, only_generations: bool) -> Vec<KeyRange> {
        self.store.take_deleted(only_generations)
    }

    fn compaction_load(&self) -> CompactionLoad {
        self.store.compaction_load()
    }

    fn uses_only_active_key(&self) -> io::Result<bool> {
        self.store.uses_only_active_key()
    }

    fn write_position(&self) -> u64 {
        self.store.write_position()
    }

    fn has_view_before(&self, position: u64) -> bool {
        self.store.has_view_before(position)
    }

    fn unflushed_bytes(&self) -> u64 {
        self.store.unflushed_bytes()
    }

    fn properties(&self) -> Vec<(&'static str, String)> {
        self.store.properties()
    }
}
