//! Node storage: a log store on plain files and a state store on RocksDB, each behind a trait that also has an
//! in-memory implementation. RocksDB is used only within this crate, and openraft not at all.
//!
//! The crate also manages the data directory's identity, its known peers and free disk space.

mod extent;

pub mod bulk_load;
pub mod compression;
pub mod corruption;
pub mod corruption_detection;
pub mod disk_space;
pub mod encryption;
pub mod file;
pub mod identity;
pub mod keys;
pub mod known_peers;
pub mod log_watermark;
pub mod memory;
pub mod reserve;
pub mod restore_marker;
pub mod rocks;
pub mod sealed;
pub mod segments;
pub mod shard_watermarks;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use actor_types::id::ShardId;
use bytes::Bytes;

/// The reason why a store failed to open.
#[derive(Debug, thiserror::Error)]
pub enum StorageOpenError {
    /// Durable data is corrupt or missing. The replica must be rebuilt from its peers under a new node ID; reopening
    /// does not help.
    #[error("data in {dir} is corrupt: {reason}", dir = dir.display())]
    Corrupt { dir: PathBuf, reason: String },
    /// For example missing permissions, a full disk, or a directory in use by another process. Fix the cause and
    /// restart.
    #[error("cannot open {dir}: {source}", dir = dir.display())]
    Disk {
        dir: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// One operation on the log store. The operations of all shards form one ordered queue.
#[derive(Clone, Debug)]
pub enum LogOp {
    /// Appends consecutive entries from `first_index` on. Never overwrites: a conflicting tail must be truncated first.
    Append {
        shard: ShardId,
        first_index: u64,
        entries: Vec<Bytes>,
    },
    /// Removes every entry after `last_kept` (`None`: all).
    Truncate { shard: ShardId, last_kept: Option<u64> },
    /// Removes every entry up to and including `up_to`, and atomically stores `record` as [`LogRecord::Purged`].
    Purge { shard: ShardId, up_to: u64, record: Bytes },
    Put {
        shard: ShardId,
        record: LogRecord,
        value: Bytes,
    },
    /// Retires this node's replica: removes all entries and all records except the vote, and atomically stores `record`
    /// as [`LogRecord::Retired`]. The log may then restart at any index.
    Retire { shard: ShardId, record: Bytes },
}

impl LogOp {
    pub fn shard(&self) -> ShardId {
        match self {
            LogOp::Append { shard, .. }
            | LogOp::Truncate { shard, .. }
            | LogOp::Purge { shard, .. }
            | LogOp::Put { shard, .. }
            | LogOp::Retire { shard, .. } => *shard,
        }
    }

    pub fn payload_bytes(&self) -> usize {
        match self {
            LogOp::Append { entries, .. } => entries.iter().map(Bytes::len).sum(),
            LogOp::Truncate { .. } => 0,
            LogOp::Purge { record, .. } | LogOp::Retire { record, .. } => record.len(),
            LogOp::Put { value, .. } => value.len(),
        }
    }

    /// Whether losing this operation would violate a guarantee. A lost [`LogRecord::Committed`] only makes a restarted
    /// replica wait for the leader's commit index.
    pub fn needs_sync(&self) -> bool {
        match self {
            LogOp::Append { entries, .. } => !entries.is_empty(),
            LogOp::Put { record, .. } => *record != LogRecord::Committed,
            LogOp::Truncate { .. } | LogOp::Purge { .. } | LogOp::Retire { .. } => true,
        }
    }
}

/// Small per-shard records stored alongside the entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LogRecord {
    Vote,
    Committed,
    Purged,
    /// Records that this node retired its replica, and where its log ended.
    Retired,
}

/// Completion callback. Called exactly once, on an unspecified thread, in submission order (after `close`, immediately
/// with an error). It may read and submit, but must not block.
pub type DurableCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A durable log with an asynchronous interface. The votes and entries of all shards share one ordered writer and one
/// fsync per flush (group commit, no timer).
pub trait LogStore: Send + Sync + 'static {
    /// Queues `op`; `done` runs once it and all earlier operations are on disk. The first failed write or sync
    /// permanently fails this and every later operation, and the process then exits. So does an append that would
    /// overwrite an entry or leave a gap.
    ///
    /// A [`LogRecord::Committed`] is only a hint. On its own it is written without a sync, so after a power failure an
    /// older value may be read.
    ///
    /// Callers limit their operations in flight; a full queue blocks this call.
    fn submit(&self, op: LogOp, done: DurableCallback);

    /// Like [`Self::submit`], but does not wake the writer. The operation is written with the next submission or after
    /// [`Self::wake`], which the caller must ensure.
    fn queue(&self, op: LogOp, done: DurableCallback) {
        self.submit(op, done);
    }

    /// Wakes the writer to write the queued operations.
    fn wake(&self) {}

    /// Returns the unpurged entries of `range`, without gaps: at least one if any exists, then up to about `bytes_max`
    /// bytes. Sees everything submitted before.
    fn entries(&self, shard: ShardId, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>>;

    /// Index of the last entry, if any.
    fn last_index(&self, shard: ShardId) -> io::Result<Option<u64>>;

    fn record(&self, shard: ShardId, record: LogRecord) -> io::Result<Option<Bytes>>;

    /// Verifies the files on disk, bypassing in-memory data, as at startup.
    fn check_files(&self) -> io::Result<()> {
        Ok(())
    }

    /// Starts to replace all files, so that none contains an entry whose purge or truncation has completed. The
    /// remaining entries get the active data key.
    fn start_rewrite(&self) {}

    /// Whether a file from before the last [`Self::start_rewrite`] still exists.
    fn is_rewriting(&self) -> bool {
        false
    }

    fn usage(&self) -> LogUsage {
        LogUsage::default()
    }

    /// Starts to move all entries to the newest file and to delete the others. Counts as [`Self::is_rewriting`].
    fn shrink(&self) {}

    /// Number of changes known to be on disk. It only increases, also across restarts, so a lower value indicates data
    /// loss.
    fn durable_changes(&self) -> u64;

    /// Age of the oldest incomplete write, or zero if there is none.
    fn unsynced_age(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// Counters since the start.
    fn counters(&self) -> LogCounters;

    /// Implementation-specific diagnostics as human-readable names and values.
    fn properties(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// Stops the writer after what is queued is on disk, and waits for it unless it is a task. Later submissions fail.
    fn close(&self);
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCounters {
    pub fsyncs: u64,
    /// Operations that were submitted.
    pub submitted: u64,
    /// Operations that have completed.
    pub ops: u64,
    pub bytes: u64,
    /// Sum of the time spent in write and sync, in microseconds.
    pub sync_us: u64,
}

#[derive(Clone, Debug, Default)]
pub struct LogUsage {
    /// An estimate of the disk space that each shard's entries need.
    pub bytes: BTreeMap<ShardId, u64>,
    /// Whether [`LogStore::shrink`] would free most of the files.
    pub has_excess_files: bool,
    /// Whether it would free at least a third of them.
    pub has_spare_files: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct CompactionLoad {
    /// Bytes that compactions have yet to rewrite.
    pub debt_bytes: u64,
    pub is_stalling_writes: bool,
    /// Whether further bulk writes would soon cause a stall.
    pub is_backlogged: bool,
    /// Free disk space that the next concurrent compactions may need.
    pub space_bytes: u64,
    /// The same for level 0. If that compaction does not fit, flushes eventually stop.
    pub level0_space_bytes: u64,
    /// The size of all files.
    pub stored_bytes: u64,
}

/// One atomic change of the state store.
#[derive(Clone, Debug, Default)]
pub struct StateBatch {
    pub ops: Vec<StateOp>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateOp {
    Put {
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Delete {
        key: Vec<u8>,
    },
    /// End exclusive.
    DeleteRange {
        from: Vec<u8>,
        to: Vec<u8>,
    },
}

/// Ordered key-value state without a write-ahead log. A write is visible immediately, but durable only after a flush
/// that started later. After a crash the store contains some prefix of the batches, each applied completely.
pub trait StateStore: Send + Sync + 'static {
    /// # Errors
    /// The disk is full or failed; the batch was not written.
    fn write(&self, batch: StateBatch) -> io::Result<()>;

    /// Starts to load rows in the form that [`StateView::scan_stored`] returns, under any generation.
    fn start_load(self: Arc<Self>) -> Box<dyn bulk_load::BulkLoad> {
        Box::new(bulk_load::BatchLoad(self))
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Returns `false` only if `range` is empty. It may give up early in a range with many deleted rows.
    fn may_have_rows(&self, range: keys::KeyRange) -> io::Result<bool> {
        Ok(self.view().first(&range.from, &range.to)?.is_some())
    }

    /// Returns a consistent point-in-time view, which is cheap to create and to hold for minutes.
    fn view(&self) -> Box<dyn StateView>;

    /// Like [`Self::view`], but reads from disk and bypasses all caches. Expensive to create.
    fn on_disk(&self) -> io::Result<Box<dyn StateView>> {
        Ok(self.view())
    }

    /// Deletes some shared values of a generation that no row refers to any longer, and returns the cursor to
    /// continue with. A pass from an empty cursor covers all earlier deletions. Blocks.
    fn reclaim(&self, _shard: ShardId, _generation: u32, _cursor: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// Blocks until everything written before the call is durable.
    ///
    /// # Errors
    /// The disk is full or failed; what is durable is unknown.
    fn flush(&self) -> io::Result<()>;

    /// Removes deleted and overwritten values from the files, for a first part of `from..to`, and returns the start of
    /// the remainder. Values that a view can still read are retained. Blocks.
    fn compact(&self, _from: &[u8], _to: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// Deletes the files that lie entirely within a deleted range, which no open view may still read. This frees space
    /// without needing any, but can undo a part of the deletion, which the caller must then repeat.
    fn delete_files(&self, _range: &keys::KeyRange) -> io::Result<()> {
        Ok(())
    }

    /// The large key ranges in which rows were deleted since they were last returned. With `only_generations`, only
    /// deleted generations.
    fn take_deleted(&self, _only_generations: bool) -> Vec<keys::KeyRange> {
        Vec::new()
    }

    /// Permanently stops flushes and compactions, without waiting for them.
    fn cancel_background_work(&self) {}

    fn compaction_load(&self) -> CompactionLoad {
        CompactionLoad::default()
    }

    /// Whether every file has the active data key, or is unencrypted if there is none. Blocks.
    fn uses_only_active_key(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// A number that increases with every write.
    fn write_position(&self) -> u64 {
        0
    }

    /// Whether an open view may keep values in the files that were deleted before this [`Self::write_position`].
    fn has_view_before(&self, _position: u64) -> bool {
        false
    }

    /// Bytes held in memory that a flush would write.
    fn unflushed_bytes(&self) -> u64;

    /// As [`LogStore::properties`].
    fn properties(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

pub trait StateView: Send + 'static {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Calls `each` with the pairs of `from..to` in key order until it returns `false`.
    fn scan(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()>;

    /// Like [`Self::scan`], but with the rows as they are stored. Only a whole generation is meaningful in this form.
    fn scan_stored(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        self.scan(from, to, each)
    }

    /// The first pair of `from..to`.
    fn first(&self, from: &[u8], to: &[u8]) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let mut first = None;
        self.scan(from, to, &mut |key, value| {
            first = Some((key.to_vec(), value.to_vec()));
            false
        })?;
        Ok(first)
    }
}

/// Blocks until `op` is durable.
pub fn submit_and_wait(log: &dyn LogStore, op: LogOp) -> io::Result<()> {
    let (tx, rx) = std::sync::mpsc::sync_channel(1);
    log.submit(op, Box::new(move |result| drop(tx.send(result))));
    rx.recv().map_err(|_| io::Error::other("the log writer has stopped"))?
}
