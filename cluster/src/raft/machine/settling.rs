//! Entries are applied in memory, and what they changed is settled: written at once, with the
//! applied index.

use std::io;
use std::sync::{Mutex, MutexGuard};

use actors::id::ShardId;
use actors::wire::codec;

use super::application::{Apply, HeldOps, Rows, PAYLOAD_APP, PAYLOAD_DIGEST, PAYLOAD_FEED, PAYLOAD_FORGET};
use super::application::{CATALOG_VERSION_ROW, PAYLOAD_CATALOG_VERSION, PAYLOAD_RENUMBER};
use super::meta::{GroupMeta, Position};
use super::shared::GroupShared;
use crate::raft::types::{term_of, Applied, EntryPayload, LogId, StoredMembership};
use crate::storage::keys::{self, Space};

/// What has been applied, whether it is in the store yet or not.
pub(super) struct Core {
    pub(super) meta: GroupMeta,
    /// The applied index that the store holds.
    pub(super) settled: Option<LogId>,
    /// A write of rows has failed: only the log has them, and it is read at the next start.
    pub(super) torn: bool,
    pub(super) held: HeldOps,
    pub(super) app: Box<dyn Apply>,
}

impl Core {
    fn space(&self, shard: ShardId) -> Space {
        Space {
            shard,
            generation: self.meta.generation,
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held.bytes + self.app.held_bytes()
    }

    /// One entry; says whether it asks for a digest.
    pub(super) fn apply(&mut self, shard: ShardId, id: LogId, payload: &EntryPayload) -> io::Result<(Applied, bool)> {
        let mut applied = Applied::default();
        let mut digest = false;
        match payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(m) => self.meta.membership = StoredMembership::new(Some(id), m.clone()),
            EntryPayload::Normal(payload) => match payload.0.first() {
                Some(&PAYLOAD_APP) => {
                    let mut rows = Rows {
                        space: self.space(shard),
                        held: &mut self.held,
                    };
                    let at = Position {
                        term: term_of(&id),
                        index: id.index,
                    };
                    applied = self.app.apply(at, &payload.0.slice(1..), &mut rows)?;
                }
                Some(&PAYLOAD_DIGEST) => digest = true,
                Some(&PAYLOAD_CATALOG_VERSION) => {
                    let mut rows = Rows {
                        space: self.space(shard),
                        held: &mut self.held,
                    };
                    rows.put(rows.space.extra(CATALOG_VERSION_ROW), payload.0[1..].to_vec());
                }
                Some(&PAYLOAD_RENUMBER) => {
                    let mut rows = Rows {
                        space: self.space(shard),
                        held: &mut self.held,
                    };
                    let now = codec::decode(&payload.0[1..]).map_err(io::Error::other)?;
                    if !self.app.renumber(now, &mut rows)? {
                        applied.mismatched.push(0);
                    }
                }
                Some(&PAYLOAD_FORGET) => {
                    let mut rows = Rows {
                        space: self.space(shard),
                        held: &mut self.held,
                    };
                    match codec::decode(&payload.0[1..]) {
                        Ok(job) => self.app.forget(job, &mut rows),
                        Err(error) => tracing::error!(%shard, %error, "a job to be forgotten cannot be read"),
                    }
                }
                Some(&PAYLOAD_FEED) => {
                    let mut rows = Rows {
                        space: self.space(shard),
                        held: &mut self.held,
                    };
                    if !self.app.change_feeds(&payload.0[1..], &mut rows)? {
                        applied.mismatched.push(0);
                    }
                }
                _ => {}
            },
        }
        self.meta.advance(id);
        Ok((applied, digest))
    }

    /// Everything held back and the applied index, in one write.
    pub(super) fn settle(&mut self, shared: &GroupShared) -> io::Result<()> {
        if self.torn {
            return Err(io::Error::other("applied rows could not be written before"));
        }
        if self.settled == self.meta.applied {
            return Ok(());
        }
        let mut rows = Rows {
            space: self.space(shared.shard),
            held: &mut self.held,
        };
        self.app.drain(&mut rows);
        rows.put(keys::meta(shared.shard), codec::encode(&self.meta));
        let HeldOps { batch, .. } = std::mem::take(&mut self.held);
        self.torn = true;
        shared.write(batch)?;
        self.torn = false;
        self.settled = self.meta.applied;
        Ok(())
    }
}

pub(super) fn lock(core: &Mutex<Core>) -> MutexGuard<'_, Core> {
    core.lock().expect("no holder of this lock panics")
}
