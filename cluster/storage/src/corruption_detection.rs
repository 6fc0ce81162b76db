//! Store wrappers that call a handler whenever a read or write encounters corrupt data, regardless of how the caller
//! handles the error.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use actor_types::id::ShardId;
use bytes::Bytes;
use cluster_base::fatal::is_corruption;

use super::bulk_load::BulkLoad;
use super::keys::KeyRange;
use super::{
    CompactionLoad, DurableCallback, LogCounters, LogOp, LogRecord, LogStore, StateBatch, StateStore, StateView,
};

/// Called with the error, possibly repeatedly and from any thread. Must not read the store.
pub type CorruptionHandler = Arc<dyn Fn(&io::Error) + Send + Sync>;

/// A read that failed with an I/O error, the usual symptom of a failing disk.
#[derive(Debug, thiserror::Error)]
#[error("it cannot be read: {0}")]
struct DiskReadError(io::Error);

/// Classifies `EIO` from a read as corruption. Use only for reads: a failed write or sync says nothing about data that
/// was already durable.
pub fn unreadable(error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(libc::EIO) => io::Error::new(io::ErrorKind::InvalidData, DiskReadError(error)),
        _ => error,
    }
}

/// Like [`unreadable`], for a library that reports errors as text.
pub fn unreadable_from_text(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, DiskReadError(io::Error::other(text)))
}

/// Whether the read failed, as opposed to returning wrong bytes. Such a failure may be transient.
pub fn is_unreadable(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<DiskReadError>())
}

fn checked<T>(result: io::Result<T>, on_corruption: &CorruptionHandler) -> io::Result<T> {
    if let Err(error) = &result {
        if is_corruption(error) {
            on_corruption(error);
        }
    }
    result
}

pub struct CorruptionDetectingState {
    pub store: Arc<dyn StateStore>,
    pub on_corruption: CorruptionHandler,
}

impl StateStore for CorruptionDetectingState {
    fn write(&self, batch: StateBatch) -> io::Result<()> {
        checked(self.store.write(batch), &self.on_corruption)
    }

    fn start_load(self: Arc<Self>) -> Box<dyn BulkLoad> {
        self.store.clone().start_load()
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        checked(self.store.get(key), &self.on_corruption)
    }

    fn may_have_rows(&self, range: KeyRange) -> io::Result<bool> {
        checked(self.store.may_have_rows(range), &self.on_corruption)
    }

    fn view(&self) -> Box<dyn StateView> {
        Box::new(CorruptionDetectingView {
            view: self.store.view(),
            on_corruption: self.on_corruption.clone(),
        })
    }

    fn on_disk(&self) -> io::Result<Box<dyn StateView>> {
        Ok(Box::new(CorruptionDetectingView {
            view: checked(self.store.on_disk(), &self.on_corruption)?,
            on_corruption: self.on_corruption.clone(),
        }))
    }

    fn flush(&self) -> io::Result<()> {
        checked(self.store.flush(), &self.on_corruption)
    }

    fn compact(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Vec<u8>>> {
        checked(self.store.compact(from, to), &self.on_corruption)
    }

    fn reclaim(&self, shard: ShardId, generation: u32, cursor: &[u8]) -> io::Result<Option<Vec<u8>>> {
        checked(self.store.reclaim(shard, generation, cursor), &self.on_corruption)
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

struct CorruptionDetectingView {
    view: Box<dyn StateView>,
    on_corruption: CorruptionHandler,
}

impl StateView for CorruptionDetectingView {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        checked(self.view.get(key), &self.on_corruption)
    }

    fn scan_stored(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        checked(self.view.scan_stored(from, to, each), &self.on_corruption)
    }

    fn scan(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        checked(self.view.scan(from, to, each), &self.on_corruption)
    }
}

pub struct CorruptionDetectingLog {
    pub store: Arc<dyn LogStore>,
    pub on_corruption: CorruptionHandler,
}

impl LogStore for CorruptionDetectingLog {
    fn submit(&self, op: LogOp, done: DurableCallback) {
        self.store.submit(op, done);
    }

    fn queue(&self, op: LogOp, done: DurableCallback) {
        self.store.queue(op, done);
    }

    fn wake(&self) {
        self.store.wake();
    }

    fn entries(&self, shard: ShardId, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        checked(self.store.entries(shard, range, bytes_max), &self.on_corruption)
    }

    fn last_index(&self, shard: ShardId) -> io::Result<Option<u64>> {
        checked(self.store.last_index(shard), &self.on_corruption)
    }

    fn record(&self, shard: ShardId, record: LogRecord) -> io::Result<Option<Bytes>> {
        checked(self.store.record(shard, record), &self.on_corruption)
    }

    fn check_files(&self) -> io::Result<()> {
        checked(self.store.check_files(), &self.on_corruption)
    }

    fn start_rewrite(&self) {
        self.store.start_rewrite();
    }

    fn is_rewriting(&self) -> bool {
        self.store.is_rewriting()
    }

    fn usage(&self) -> super::LogUsage {
        self.store.usage()
    }

    fn shrink(&self) {
        self.store.shrink();
    }

    fn durable_changes(&self) -> u64 {
        self.store.durable_changes()
    }

    fn unsynced_age(&self) -> std::time::Duration {
        self.store.unsynced_age()
    }

    fn counters(&self) -> LogCounters {
        self.store.counters()
    }

    fn close(&self) {
        self.store.close();
    }

    fn properties(&self) -> Vec<(&'static str, String)> {
        self.store.properties()
    }
}
