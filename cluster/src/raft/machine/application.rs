//! The interface between a Raft group and its application, which turns payloads into row changes. The state machine
//! decides when rows are written.

use std::any::Any;
use std::io;

use bytes::Bytes;

use super::meta::RaftPosition;
use crate::raft::key_space::KeySpace;
use crate::raft::types::ApplyResult;
use crate::storage::keys::KeyRange;
use crate::storage::{StateBatch, StateOp, StateView};

// The first byte of a payload is its kind. The state machine handles these three, and the application all others.
pub const PAYLOAD_BARRIER: u8 = 1;
pub const PAYLOAD_DIGEST: u8 = 2;
/// Kind 12, followed by another payload in compressed form. Requires [`actors::level::Level::COMPRESSED_ENTRIES`].
pub const PAYLOAD_COMPRESSED: u8 = crate::storage::compression::MARKER;

/// How an entry uses the state store. The numbers are part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreAccess {
    /// Changes are buffered until the next write-back.
    Buffered = 0,
    /// The store contains all earlier changes, and the entry's own changes are written at once.
    Current = 1,
    /// Like `Current`. The entry bypasses the application's caches, which are reloaded unless it is rejected.
    Rewrite = 2,
}

/// Applies a group's payloads. Must be total and deterministic: an error means that the disk failed, or that
/// the payload is [`super::undecodable`].
pub trait GroupApplication: Any + Send + Sync {
    /// How [`Self::apply`] uses the state store for `payload`.
    fn store_access(&self, payload: &[u8]) -> StoreAccess;

    /// Adds the effect of `payload` to `rows`, or buffers it until [`Self::drain`].
    fn apply(&mut self, at: RaftPosition, payload: &Bytes, rows: &mut RowWriter<'_>) -> io::Result<ApplyResult>;

    /// Called after each chunk of entries.
    fn chunk_applied(&mut self);

    /// Approximate number of bytes that [`Self::drain`] would add.
    fn buffered_bytes(&self) -> usize;

    /// Adds all buffered changes to `rows`, which are written next.
    fn drain(&mut self, rows: &mut RowWriter<'_>);

    /// The function that passes a generation's rows to a digest.
    fn canonical_scan(&self) -> CanonicalScan;

    /// Discards all cached and buffered data, and reads `generation`. Called after its rows were replaced by a
    /// snapshot, or by the [`StoreAccess::Rewrite`] entry with the index `rewritten_at`.
    fn reload(&mut self, generation: u32, rewritten_at: Option<u64>) -> io::Result<()>;
}

/// Visits a generation's rows, with full keys, in a canonical order and form that is independent of the replica's
/// physical layout.
pub type CanonicalScan = fn(&dyn StateView, KeySpace, &mut dyn FnMut(&[u8], &[u8])) -> io::Result<()>;

/// Visits every row as stored.
pub fn row_by_row(view: &dyn StateView, space: KeySpace, visit: &mut dyn FnMut(&[u8], &[u8])) -> io::Result<()> {
    let KeyRange { from, to } = space.all();
    view.scan(&from, &to, &mut |key, value| {
        visit(key, value);
        true
    })
}

/// Collects the row changes of one group's current generation.
pub struct RowWriter<'a> {
    /// The key prefix of the generation.
    pub space: KeySpace,
    pub(super) buffered: &'a mut BufferedOps,
}

/// Ordered row changes that have not been written to the store.
#[derive(Default)]
pub(super) struct BufferedOps {
    pub(super) batch: StateBatch,
    pub(super) bytes: usize,
}

impl BufferedOps {
    fn push(&mut self, op: StateOp, bytes: usize) {
        self.batch.ops.push(op);
        self.bytes += bytes;
    }
}

impl RowWriter<'_> {
    /// Collects the changes made by `write` into one batch.
    pub fn collect(
        space: KeySpace,
        write: impl FnOnce(&mut RowWriter<'_>) -> io::Result<()>,
    ) -> io::Result<StateBatch> {
        let mut buffered = BufferedOps::default();
        write(&mut RowWriter {
            space,
            buffered: &mut buffered,
        })?;
        Ok(buffered.batch)
    }

    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        let bytes = key.len() + value.len();
        self.buffered.push(StateOp::Put { key, value }, bytes);
    }
    pub fn apply(&mut self, op: StateOp) {
        match op {
            StateOp::Put { key, value } => self.put(key, value),
            StateOp::Delete { key } => self.delete(key),
            StateOp::DeleteRange { from, to } => self.delete_range(KeyRange { from, to }),
        }
    }

    pub fn delete(&mut self, key: Vec<u8>) {
        let bytes = key.len();
        self.buffered.push(StateOp::Delete { key }, bytes);
    }
    pub fn delete_range(&mut self, KeyRange { from, to }: KeyRange) {
        let bytes = from.len() + to.len();
        self.buffered.push(StateOp::DeleteRange { from, to }, bytes);
    }
}
