//! Applies entries in memory and writes their changes back atomically with the applied index.

use std::io;
use std::sync::{Mutex, MutexGuard};

use actors::id::ShardId;
use actors::wire::codec;
use bytes::Bytes;

use super::application::{
    BufferedOps, GroupApplication, RowWriter, StoreAccess, PAYLOAD_BARRIER, PAYLOAD_COMPRESSED, PAYLOAD_DIGEST,
};
use super::halt::{is_undecodable, undecodable};
use super::meta::{GroupMeta, RaftPosition};
use super::shared::GroupShared;
use crate::raft::key_space::KeySpace;
use crate::raft::types::{term_of, ApplyResult, EntryPayload, LogId, RaftPayload, StoredMembership};
use crate::storage::{compression, keys, StateBatch, StateOp};

/// The applied state, including changes that are not in the store yet.
pub(super) struct MachineCore {
    pub(super) meta: GroupMeta,
    /// The applied index in the store.
    pub(super) written: Option<LogId>,
    /// A write failed, so its changes exist only in the log until they are replayed at the next start.
    pub(super) write_failed: bool,
    pub(super) buffered: BufferedOps,
    pub(super) app: Box<dyn GroupApplication>,
}

impl MachineCore {
    pub(super) fn space(&self, shard: ShardId) -> KeySpace {
        KeySpace {
            shard,
            generation: self.meta.generation,
        }
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffered.bytes + self.app.buffered_bytes()
    }

    /// Applies one entry. Also returns whether it requests a digest.
    pub(super) fn apply(
        &mut self,
        shared: &GroupShared,
        id: LogId,
        payload: &EntryPayload,
    ) -> io::Result<(ApplyResult, bool)> {
        if let Some(reason) = shared.halt.reason() {
            return Err(undecodable(reason));
        }
        self.apply_payload(shared, id, payload).map_err(|error| {
            if is_undecodable(&error) {
                shared.halt.set(format!(
                    "log entry {} of shard {} cannot be decoded ({error}); use the version that wrote it",
                    id.index, shared.shard
                ))
            } else {
                error
            }
        })
    }

    fn apply_payload(
        &mut self,
        shared: &GroupShared,
        id: LogId,
        payload: &EntryPayload,
    ) -> io::Result<(ApplyResult, bool)> {
        let mut is_digest = false;
        match payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(m) => self.meta.membership = StoredMembership::new(Some(id), m.clone()),
            EntryPayload::Normal(payload) => match payload.0.first() {
                Some(&PAYLOAD_COMPRESSED) => {
                    let original = RaftPayload(compression::decompress(payload.0.clone()).map_err(undecodable)?);
                    return self.apply_payload(shared, id, &EntryPayload::Normal(original));
                }
                Some(&PAYLOAD_DIGEST) => is_digest = true,
                Some(&PAYLOAD_BARRIER) | None => {}
                Some(_) => return Ok((self.apply_application_entry(shared, id, &payload.0)?, false)),
            },
        }
        self.meta.advance(id);
        Ok((ApplyResult::default(), is_digest))
    }

    fn apply_application_entry(&mut self, shared: &GroupShared, id: LogId, payload: &Bytes) -> io::Result<ApplyResult> {
        let access = self.app.store_access(payload);
        if access != StoreAccess::Buffered {
            self.write_back(shared)?;
        }
        let at = RaftPosition {
            term: term_of(&id),
            index: id.index,
        };
        let applied = self.buffer(shared.shard, at, payload)?;
        self.meta.advance(id);
        if access != StoreAccess::Buffered {
            self.write_back(shared)?;
        }
        if access == StoreAccess::Rewrite && applied.mismatched.is_empty() {
            self.app.reload(self.meta.generation, Some(id.index))?;
        }
        Ok(applied)
    }

    /// Passes a payload to the application, and buffers its changes.
    pub(super) fn buffer(&mut self, shard: ShardId, at: RaftPosition, payload: &Bytes) -> io::Result<ApplyResult> {
        let mut rows = RowWriter {
            space: self.space(shard),
            buffered: &mut self.buffered,
        };
        self.app.apply(at, payload, &mut rows)
    }

    /// Writes all buffered changes and the applied index in one batch.
    pub(super) fn write_back(&mut self, shared: &GroupShared) -> io::Result<()> {
        if self.write_failed {
            return Err(io::Error::other("an earlier write of applied state failed"));
        }
        // A halted replica may have applied a part of an entry.
        if self.written == self.meta.applied || shared.halt.reason().is_some() {
            return Ok(());
        }
        let mut rows = RowWriter {
            space: self.space(shared.shard),
            buffered: &mut self.buffered,
        };
        self.app.drain(&mut rows);
        assert_within(&rows.buffered.batch, rows.space);
        rows.put(keys::meta(shared.shard), codec::encode(&self.meta));
        let BufferedOps { batch, .. } = std::mem::take(&mut self.buffered);
        self.write_failed = true;
        shared.write(batch)?;
        self.write_failed = false;
        self.written = self.meta.applied;
        Ok(())
    }
}

/// All groups share one store, so a change outside of the active generation would corrupt another replica.
fn assert_within(batch: &StateBatch, space: KeySpace) {
    let own = space.all();
    for op in &batch.ops {
        let is_own = match op {
            StateOp::Put { key, .. } | StateOp::Delete { key } => key.starts_with(&own.from),
            StateOp::DeleteRange { from, to } => from.starts_with(&own.from) && *to <= own.to,
        };
        assert!(is_own, "an entry changed rows outside of {space:?}");
    }
}

pub(super) fn lock(core: &Mutex<MachineCore>) -> MutexGuard<'_, MachineCore> {
    core.lock().expect("lock is not poisoned")
}
