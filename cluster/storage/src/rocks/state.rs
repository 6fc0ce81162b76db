//! The state store on RocksDB, without a write-ahead log.
//!
//! All data is deliberately in one column family. Its memtables are flushed and recorded in the manifest in the order
//! in which they were filled, and a batch never spans two of them, so a crash leaves a prefix of the batches. Several
//! column families would require atomic flushes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::Arc;

use cluster_base::faults::DiskFaults;
use rocksdb::{
    BottommostLevelCompaction, CompactOptions, DBCompressionType, DBRawIteratorWithThreadMode, FlushOptions, Options,
    ReadOptions, Snapshot, WriteOptions, DB,
};
use self_cell::self_cell;

use super::empty_kinds::EmptyKinds;
use super::on_disk::{self, CheckpointView};
use super::space::{DeletedRanges, LevelSizes};
use super::table_load::{unfinished_files, TableLoad};
use super::{
    base_options, batch, before_read, io_error, open_error, properties, reject_missing_current, salvage,
    supports_direct_io, table_keys, BlockCache,
};
use crate::bulk_load::BulkLoad;
use crate::disk_space::{self, HasSpace};
use crate::encryption::ValueCipher;
use crate::keys::KeyRange;
use crate::{sealed, CompactionLoad, StateBatch, StateStore, StateView, StorageOpenError};

/// Bytes of files that start within one part of a manual compaction. A part cannot be cancelled.
const COMPACTION_PART_BYTES: usize = 256 << 20;
/// A smaller range is not worth rewriting the files around it.
const DELETED_RANGE_BYTES_MIN: u64 = 128 << 10;
/// Deleted keys after which the check for an empty range gives up.
const SKIPPED_KEYS_MAX: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateAccess {
    ReadWrite,
    /// Changes and deletes no file of the store.
    ReadOnly,
    /// First replaces a damaged store by its intact rows. Other rows are lost, or return in an older version.
    Salvage,
}

#[derive(Clone)]
pub struct StateOptions {
    pub access: StateAccess,
    pub cache: BlockCache,
    /// The directory was used before, so an empty one is rejected: entries purged from the log exist nowhere else.
    pub must_exist: bool,
    /// Bytes of one memtable; up to four are held. Default 64 MiB, 1 MiB..=1 GiB.
    pub memtable_bytes: usize,
    /// The size of the disk, which limits the size of compactions.
    pub disk_bytes: u64,
    /// Maximum concurrent compactions. A small disk allows fewer.
    pub compaction_threads: u16,
    /// Table files that stay open. If `None`, few enough for a temporary store beside the node's own.
    pub open_files_max: Option<u32>,
    pub faults: Option<Arc<dyn DiskFaults>>,
    pub has_space: HasSpace,
    pub cipher: ValueCipher,
}

impl StateOptions {
    pub fn new(cache: BlockCache) -> Self {
        Self {
            access: StateAccess::ReadWrite,
            cache,
            must_exist: false,
            memtable_bytes: 64 << 20,
            disk_bytes: u64::MAX,
            compaction_threads: 1,
            open_files_max: None,
            faults: None,
            has_space: disk_space::unmonitored(),
            cipher: ValueCipher::default(),
        }
    }
}

pub struct RocksState {
    db: Arc<DB>,
    options: Arc<Options>,
    loads_started: AtomicU32,
    dir: PathBuf,
    sizes: LevelSizes,
    deleted: DeletedRanges,
    empty_kinds: Arc<EmptyKinds>,
    faults: Option<Arc<dyn DiskFaults>>,
    has_space: HasSpace,
    cipher: ValueCipher,
}

impl RocksState {
    /// Opens the state in `dir`, creating it if missing.
    ///
    /// # Errors
    /// `Corrupt` if the files checked at open are corrupt or missing. Other corruption is detected on read.
    pub fn open(dir: &Path, options: StateOptions) -> Result<Self, StorageOpenError> {
        let disk_error = |source| StorageOpenError::Disk {
            dir: dir.to_owned(),
            source,
        };
        if options.access == StateAccess::Salvage {
            salvage::rebuild(dir, &options).map_err(disk_error)?;
        }
        reject_missing_current(dir, options.must_exist)?;
        on_disk::clear(dir)
            .and_then(|()| unfinished_files(dir).try_for_each(std::fs::remove_file))
            .and_then(|()| table_keys::check_keys(&options.cipher, dir))
            .map_err(disk_error)?;
        let rocks = rocks_options(&options, dir);
        let db = match options.access {
            StateAccess::ReadOnly => DB::open_for_read_only(&rocks, dir, false),
            StateAccess::ReadWrite | StateAccess::Salvage => DB::open(&rocks, dir),
        };
        let db = db.map_err(|e| open_error(dir, &e))?;
        Ok(Self {
            db: Arc::new(db),
            options: Arc::new(rocks),
            loads_started: AtomicU32::new(0),
            sizes: LevelSizes::new(options.disk_bytes, options.compaction_threads),
            deleted: DeletedRanges::default(),
            empty_kinds: Arc::default(),
            dir: dir.to_owned(),
            faults: options.faults,
            has_space: options.has_space,
            cipher: options.cipher,
        })
    }

    pub(super) fn last_key(&self) -> io::Result<Option<Vec<u8>>> {
        let mut rows = self.db.raw_iterator();
        rows.seek_to_last();
        rows.status().map_err(|e| io_error(&e))?;
        Ok(rows.key().map(<[u8]>::to_vec))
    }
}

impl StateStore for RocksState {
    fn write(&self, mut batch: StateBatch) -> io::Result<()> {
        if let Some(faults) = &self.faults {
            faults.before_write()?;
        }
        batch::sort(&mut batch);
        self.empty_kinds.before_write(batch::written_keys(&batch));
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        let mut waiting = disk_space::DiskFullWait::new("state");
        loop {
            match self
                .db
                .write_opt(batch::encode(&batch), &options)
                .map_err(|e| io_error(&e))
            {
                // A flush ran out of space. RocksDB rejects writes until it has recovered.
                Err(error) if disk_space::is_full(&error) => waiting.pause(),
                outcome => return outcome.map(|()| self.deleted.record(&batch.ops)),
            }
            while !(self.has_space)() {
                waiting.pause();
            }
        }
    }

    fn start_load(self: Arc<Self>) -> Box<dyn BulkLoad> {
        let number = self.loads_started.fetch_add(1, Ordering::Relaxed);
        Box::new(TableLoad::new(
            self.db.clone(),
            self.options.clone(),
            self.empty_kinds.clone(),
            number,
            self.sizes.file_bytes,
            self.faults.clone(),
        ))
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        before_read(&self.faults)?;
        if self.empty_kinds.contains(key, |kind| self.may_have_rows(kind))? {
            return Ok(None);
        }
        verify_value(self.db.get_pinned(key))
    }

    fn may_have_rows(&self, range: KeyRange) -> io::Result<bool> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(range.to);
        options.set_max_skippable_internal_keys(SKIPPED_KEYS_MAX);
        let mut rows = self.db.raw_iterator_opt(options);
        rows.seek(range.from);
        match rows.status() {
            Ok(()) => Ok(rows.valid()),
            Err(error) if error.kind() == rocksdb::ErrorKind::Incomplete => Ok(true),
            Err(error) => Err(io_error(&error)),
        }
    }

    fn view(&self) -> Box<dyn StateView> {
        Box::new(RocksStateView {
            pinned: PinnedSnapshot::new(self.db.clone(), |db| db.snapshot()),
            faults: self.faults.clone(),
        })
    }

    fn on_disk(&self) -> io::Result<Box<dyn StateView>> {
        let options = StateOptions {
            cipher: self.cipher.clone(),
            ..StateOptions::new(BlockCache::new(on_disk::CACHE_BYTES))
        };
        let mut rocks = rocks_options(&options, &self.dir);
        // Bypass the page cache as well.
        rocks.set_use_direct_reads(supports_direct_io(&self.dir));
        let faults = self.faults.clone();
        Ok(Box::new(CheckpointView::open(&self.db, &self.dir, &rocks, faults)?))
    }

    fn flush(&self) -> io::Result<()> {
        if let Some(faults) = &self.faults {
            faults.before_sync()?;
        }
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db.flush_opt(&options).map_err(|e| io_error(&e))
    }

    fn compact(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Vec<u8>>> {
        if !(self.has_space)() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let files = self.db.live_files().map_err(|e| io_error(&e))?.into_iter();
        let mut files: Vec<_> = files.filter_map(|file| Some((file.start_key?, file.size))).collect();
        files.retain(|(start, _)| from < &start[..] && &start[..] < to);
        files.sort_unstable();
        let mut bytes = 0;
        let next = files.into_iter().find_map(|(start, size)| {
            bytes += size;
            (bytes > COMPACTION_PART_BYTES).then_some(start)
        });
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        // RocksDB's C API returns no status for a compaction.
        let errors = || {
            self.db
                .property_int_value("rocksdb.background-errors")
                .map_err(|e| io_error(&e))
        };
        let errors_before = errors()?;
        self.flush()?;
        self.db
            .compact_range_opt(Some(from), Some(next.as_deref().unwrap_or(to)), &options);
        if errors()? == errors_before {
            Ok(next)
        } else {
            Err(io::Error::other("a compaction of the state store failed"))
        }
    }

    fn delete_files(&self, range: &KeyRange) -> io::Result<()> {
        // RocksDB includes the end of the range, which may be the key of a live row.
        let last = key_before(&range.to);
        if !(self.has_space)() || last <= range.from {
            return Ok(());
        }
        self.db
            .delete_file_in_range(&range.from, &last)
            .map_err(|e| io_error(&e))
    }

    fn cancel_background_work(&self) {
        self.db.cancel_all_background_work(false);
    }

    fn take_deleted(&self, only_generations: bool) -> Vec<KeyRange> {
        let mut ranges = self.deleted.take(only_generations);
        let bytes = |range: &KeyRange| {
            self.db
                .get_approximate_sizes(&[rocksdb::Range::new(&range.from, &range.to)])[0]
        };
        ranges.retain(|range| range.from < range.to && bytes(range) >= DELETED_RANGE_BYTES_MIN);
        ranges
    }

    fn compaction_load(&self) -> CompactionLoad {
        self.sizes.load(&self.db)
    }

    fn uses_only_active_key(&self) -> io::Result<bool> {
        // The check would miss a file that is renamed meanwhile.
        let is_loading = unfinished_files(&self.dir).next().is_some();
        Ok(!is_loading && !on_disk::has_checkpoint(&self.dir) && table_keys::are_current(&self.cipher, &self.dir)?)
    }

    fn write_position(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    fn has_view_before(&self, position: u64) -> bool {
        // The property is 0 if there is no snapshot.
        let oldest = self.db.property_int_value("rocksdb.oldest-snapshot-sequence");
        let is_older = oldest
            .ok()
            .flatten()
            .is_none_or(|oldest| (1..position).contains(&oldest));
        is_older || on_disk::has_checkpoint(&self.dir)
    }

    fn unflushed_bytes(&self) -> u64 {
        let used = self.db.property_int_value("rocksdb.cur-size-all-mem-tables");
        used.ok().flatten().unwrap_or(0)
    }

    fn properties(&self) -> Vec<(&'static str, String)> {
        properties::of(&self.db)
    }
}

self_cell! {
    /// A snapshot together with the database it belongs to.
    struct PinnedSnapshot {
        owner: Arc<DB>,
        #[covariant]
        dependent: Snapshot,
    }
}

struct RocksStateView {
    pinned: PinnedSnapshot,
    faults: Option<Arc<dyn DiskFaults>>,
}

impl StateView for RocksStateView {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        before_read(&self.faults)?;
        verify_value(self.pinned.borrow_dependent().get_pinned(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        self.scan_with(ReadOptions::default(), from, to, each)
    }

    /// A copy must not evict the blocks that devices need.
    fn scan_stored(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        self.scan_with(options, from, to, each)
    }
}

impl RocksStateView {
    fn scan_with(
        &self,
        mut options: ReadOptions,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<()> {
        before_read(&self.faults)?;
        if from >= to {
            return Ok(());
        }
        options.set_iterate_upper_bound(to);
        scan(self.pinned.borrow_dependent().raw_iterator_opt(options), from, each)
    }
}

/// Passes rows to `each` without copying, which would cost more than the iteration itself.
pub(super) fn scan(
    mut rows: DBRawIteratorWithThreadMode<'_, DB>,
    from: &[u8],
    each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> io::Result<()> {
    rows.seek(from);
    while let Some((key, value)) = rows.item() {
        let body = sealed::open_raw(value).map_err(|e| corrupt_row(key, &e))?;
        if !each(key, body) {
            return Ok(());
        }
        rows.next();
    }
    rows.status().map_err(|e| io_error(&e))
}

pub(super) fn verify_value(
    found: Result<Option<rocksdb::DBPinnableSlice<'_>>, rocksdb::Error>,
) -> io::Result<Option<Vec<u8>>> {
    let found = found.map_err(|e| io_error(&e))?;
    found
        .map(|value| sealed::open_raw(&value).map(<[u8]>::to_vec))
        .transpose()
}

pub(super) fn corrupt_row(key: &[u8], reason: &io::Error) -> io::Error {
    let text = format!("the row {} is corrupt: {reason}", key.escape_ascii());
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// A key just below `key`, unless that is empty.
fn key_before(key: &[u8]) -> Vec<u8> {
    let mut before = key.to_vec();
    if let Some(byte @ 1..) = before.pop() {
        before.extend([byte - 1, u8::MAX]);
    }
    before
}

fn rocks_options(options: &StateOptions, dir: &Path) -> Options {
    let mut rocks = base_options(options, dir);
    rocks.set_env(&rocksdb_encryption::environment(options.cipher.clone()));
    LevelSizes::new(options.disk_bytes, options.compaction_threads).configure(&mut rocks, options.memtable_bytes);
    rocks.set_compression_type(DBCompressionType::Lz4);
    rocks.set_max_write_buffer_number(4);
    rocks.set_min_write_buffer_number_to_merge(1);
    rocks.set_level_zero_file_num_compaction_trigger(12);
    rocks.set_level_zero_slowdown_writes_trigger(40);
    rocks.set_level_zero_stop_writes_trigger(80);
    rocks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StateOp;

    #[test]
    fn deleting_files_keeps_the_row_at_the_end_of_the_range() {
        for end in [vec![200, 1, 0], vec![200, 1, 5]] {
            let dir = tempfile::tempdir().unwrap();
            let state = RocksState::open(dir.path(), StateOptions::new(BlockCache::new(1 << 20))).unwrap();
            let ops = [vec![200, 0], end.clone()].map(|key| StateOp::Put { key, value: vec![1] });
            state.write(StateBatch { ops: ops.into() }).unwrap();
            state.compact(&[200], &[201]).unwrap();
            for (to, expected) in [(end.clone(), Some(end)), (vec![201], None)] {
                state.delete_files(&KeyRange { from: vec![200], to }).unwrap();
                assert_eq!(state.last_key().unwrap(), expected);
            }
        }
    }
}
