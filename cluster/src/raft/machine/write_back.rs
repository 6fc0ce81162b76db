//! Applies entries in memory and writes their changes back atomically with the applied index.

use super::{StoreAccess, PAYLOAD_REPLICATION};
use std::io;
use std::sync::{Mutex, MutexGuard};

use actors::id::ShardId;
use actors::wire::codec;

use super::application::{
    BufferedOps, GroupApplication, RowWriter, PAYLOAD_APP, PAYLOAD_BARRIER, PAYLOAD_COMPRESSED, PAYLOAD_DELETE_JOB,
    PAYLOAD_DIGEST, PAYLOAD_FEED,
};
use super::application::{CATALOG_VERSION_ROW, PAYLOAD_CATALOG_VERSION, PAYLOAD_ERASURE, PAYLOAD_RENUMBER};
use super::halt::{is_undecodable, undecodable};
use super::meta::{GroupMeta, RaftPosition};
use super::shared::GroupShared;
use crate::api::ErasureStep;
use crate::raft::types::{term_of, ApplyResult, EntryPayload, LogId, RaftPayload, StoredMembership};
use crate::storage::compression;
use crate::storage::keys::{self, KeySpace};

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
    fn space(&self, shard: ShardId) -> KeySpace {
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
        self.apply_payload(shared, id, payload)
            .map_err(|error| match is_undecodable(&error) {
                true => shared.halt.set(format!(
                    "log entry {} of shard {} cannot be decoded ({error}); use the version that wrote it",
                    id.index, shared.shard
                )),
                false => error,
            })
    }

    fn apply_payload(
        &mut self,
        shared: &GroupShared,
        id: LogId,
        payload: &EntryPayload,
    ) -> io::Result<(ApplyResult, bool)> {
        let mut applied = ApplyResult::default();
        let mut digest = false;
        let shard = shared.shard;
        match payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(m) => self.meta.membership = StoredMembership::new(Some(id), m.clone()),
            EntryPayload::Normal(payload) => match payload.0.first() {
                Some(&PAYLOAD_APP) => {
                    let mut rows = RowWriter {
                        space: self.space(shard),
                        buffered: &mut self.buffered,
                    };
                    let at = RaftPosition {
                        term: term_of(&id),
                        index: id.index,
                    };
                    applied = self.app.apply(at, &payload.0.slice(1..), &mut rows)?;
                }
                Some(&PAYLOAD_COMPRESSED) => {
                    let original = RaftPayload(compression::decompress(payload.0.clone()).map_err(undecodable)?);
                    return self.apply_payload(shared, id, &EntryPayload::Normal(original));
                }
                Some(&PAYLOAD_DIGEST) => digest = true,
                Some(&PAYLOAD_CATALOG_VERSION) => {
                    let mut rows = RowWriter {
                        space: self.space(shard),
                        buffered: &mut self.buffered,
                    };
                    rows.put(rows.space.extra(CATALOG_VERSION_ROW), payload.0[1..].to_vec());
                }
                Some(&PAYLOAD_RENUMBER) => {
                    let mut rows = RowWriter {
                        space: self.space(shard),
                        buffered: &mut self.buffered,
                    };
                    let now = codec::decode(&payload.0[1..]).map_err(undecodable)?;
                    if !self.app.renumber(now, &mut rows)? {
                        applied.mismatched.push(0);
                    }
                }
                Some(&PAYLOAD_DELETE_JOB) => {
                    let mut rows = RowWriter {
                        space: self.space(shard),
                        buffered: &mut self.buffered,
                    };
                    self.app
                        .delete_job(codec::decode(&payload.0[1..]).map_err(undecodable)?, &mut rows);
                }
                Some(&PAYLOAD_FEED) => {
                    let mut rows = RowWriter {
                        space: self.space(shard),
                        buffered: &mut self.buffered,
                    };
                    if !self.app.change_feeds(&payload.0[1..], &mut rows)? {
                        applied.mismatched.push(0);
                    }
                }
                Some(&PAYLOAD_REPLICATION) => {
                    if !self.replicate(shared, id, &payload.0[1..])? {
                        applied.mismatched.push(0);
                    }
                    return Ok((applied, false));
                }
                Some(&PAYLOAD_ERASURE) => {
                    let step = codec::decode(&payload.0[1..]).map_err(undecodable)?;
                    if !self.erase(shared, step)? {
                        applied.mismatched.push(0);
                    }
                    // Feeds and erasure records are read from the store without a write-back.
                    self.meta.advance(id);
                    return self.write_back(shared).map(|()| (applied, false));
                }
                Some(&PAYLOAD_BARRIER) | None => {}
                Some(kind) => return Err(undecodable(format!("unknown kind {kind}"))),
            },
        }
        self.meta.advance(id);
        Ok((applied, digest))
    }

    /// Applies the entry `id` completely, and returns whether its command was accepted.
    fn replicate(&mut self, shared: &GroupShared, id: LogId, payload: &[u8]) -> io::Result<bool> {
        let (&access, command) = payload
            .split_first()
            .ok_or_else(|| undecodable("empty replication command"))?;
        if access != StoreAccess::Buffered as u8 {
            self.write_back(shared)?;
        }
        let mut rows = RowWriter {
            space: self.space(shared.shard),
            buffered: &mut self.buffered,
        };
        let at = RaftPosition {
            term: term_of(&id),
            index: id.index,
        };
        let is_accepted = self.app.replicate(at, command, &mut rows)?;
        self.meta.advance(id);
        if access != StoreAccess::Buffered as u8 {
            self.write_back(shared)?;
        }
        if is_accepted && access == StoreAccess::Rewrite as u8 {
            self.app.on_snapshot_installed(self.meta.generation)?;
            shared.index.ignore_views_before(id.index);
        }
        Ok(is_accepted)
    }

    /// Buffers the changes of an erasure step, which reads the rows that it rewrites from the store.
    pub(super) fn erase(&mut self, shared: &GroupShared, step: ErasureStep) -> io::Result<bool> {
        self.write_back(shared)?;
        let mut rows = RowWriter {
            space: self.space(shared.shard),
            buffered: &mut self.buffered,
        };
        self.app.erase(step, &mut rows)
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
        rows.put(keys::meta(shared.shard), codec::encode(&self.meta));
        let BufferedOps { batch, .. } = std::mem::take(&mut self.buffered);
        self.write_failed = true;
        shared.write(batch)?;
        self.write_failed = false;
        self.written = self.meta.applied;
        Ok(())
    }
}

pub(super) fn lock(core: &Mutex<MachineCore>) -> MutexGuard<'_, MachineCore> {
    core.lock().expect("lock is not poisoned")
}
