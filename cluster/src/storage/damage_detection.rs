//! Stores that call a handler as soon as any read or write meets damaged data, whatever the caller does
//! with the error.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use actors::id::ShardId;
use bytes::Bytes;

use super::{Durable, LogCounters, LogOp, LogRecord, LogStore, StateBatch, StateStore, StateView};
use crate::fatal::is_damage;

/// Called with what was met; perhaps often, from any thread. Must not read the store.
pub type OnDamage = Arc<dyn Fn(&io::Error) + Send + Sync>;

/// A read that the disk has refused: the usual way in which it rots.
#[derive(Debug, thiserror::Error)]
#[error("it cannot be read: {0}")]
struct Unreadable(io::Error);

/// Of a read that failed: what the disk does not give back is damage like any other. Only for reads; a
/// write or a sync that fails says nothing about what was durable.
pub fn unreadable(error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(libc::EIO) => io::Error::new(io::ErrorKind::InvalidData, Unreadable(error)),
        _ => error,
    }
}

/// As [`unreadable`], of a library that tells its errors as text.
pub fn refused_read(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, Unreadable(io::Error::other(text)))
}

/// Whether the disk refused to read, instead of giving back other bytes: it may do better next time.
pub fn is_unreadable(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Unreadable>())
}

fn checked<T>(result: io::Result<T>, on_damage: &OnDamage) -> io::Result<T> {
    if let Err(error) = &result {
        if is_damage(error) {
            on_damage(error);
        }
    }
    result
}

pub struct DamageDetectingState {
    pub store: Arc<dyn StateStore>,
    pub on_damage: OnDamage,
}

impl StateStore for DamageDetectingState {
    fn write(&self, batch: StateBatch) -> io::Result<()> {
        checked(self.store.write(batch), &self.on_damage)
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        checked(self.store.get(key), &self.on_damage)
    }

    fn view(&self) -> Box<dyn StateView> {
        Box::new(DamageDetectingView {
            view: self.store.view(),
            on_damage: self.on_damage.clone(),
        })
    }

    fn on_disk(&self) -> io::Result<Box<dyn StateView>> {
        Ok(Box::new(DamageDetectingView {
            view: checked(self.store.on_disk(), &self.on_damage)?,
            on_damage: self.on_damage.clone(),
        }))
    }

    fn flush(&self) -> io::Result<()> {
        checked(self.store.flush(), &self.on_damage)
    }

    fn unflushed_bytes(&self) -> u64 {
        self.store.unflushed_bytes()
    }

    fn properties(&self) -> Vec<(&'static str, String)> {
        self.store.properties()
    }
}

struct DamageDetectingView {
    view: Box<dyn StateView>,
    on_damage: OnDamage,
}

impl StateView for DamageDetectingView {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        checked(self.view.get(key), &self.on_damage)
    }

    fn scan(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        checked(self.view.scan(from, to, each), &self.on_damage)
    }
}

pub struct DamageDetectingLog {
    pub store: Arc<dyn LogStore>,
    pub on_damage: OnDamage,
}

impl LogStore for DamageDetectingLog {
    fn submit(&self, op: LogOp, done: Durable) {
        self.store.submit(op, done);
    }

    fn queue(&self, op: LogOp, done: Durable) {
        self.store.queue(op, done);
    }

    fn wake(&self) {
        self.store.wake();
    }

    fn entries(&self, shard: ShardId, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        checked(self.store.entries(shard, range, bytes_max), &self.on_damage)
    }

    fn last_index(&self, shard: ShardId) -> io::Result<Option<u64>> {
        checked(self.store.last_index(shard), &self.on_damage)
    }

    fn record(&self, shard: ShardId, record: LogRecord) -> io::Result<Option<Bytes>> {
        checked(self.store.record(shard, record), &self.on_damage)
    }

    fn check_files(&self) -> io::Result<()> {
        checked(self.store.check_files(), &self.on_damage)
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
