//! Applies log entries without Raft, to restore a group from a backup.

use std::io;

use bytes::Bytes;

use super::meta::RaftPosition;
use super::state_machine::{GroupMachine, BUFFERED_BYTES_MAX};
use super::write_back::lock;
use crate::raft::log::log_id;
use crate::raft::types::{EntryPayload, RaftPayload};

impl GroupMachine {
    /// Applies the next entry. `None` denotes an internal openraft entry, whose membership is irrelevant to a restore.
    pub fn replay(&mut self, at: RaftPosition, payload: Option<Bytes>) -> io::Result<()> {
        let payload = payload.map_or(EntryPayload::Blank, |bytes| EntryPayload::Normal(RaftPayload(bytes)));
        let mut core = lock(&self.core);
        core.apply(&self.shared, log_id(at.term, at.index), &payload)?;
        core.app.chunk_applied();
        if core.buffered_bytes() >= BUFFERED_BYTES_MAX {
            core.write_back(&self.shared)?;
        }
        self.shared.publish(&core.meta);
        Ok(())
    }

    /// Applies and writes a payload without advancing the applied index. Its effect must not depend on its position.
    pub fn apply_unlogged(&mut self, payload: &Bytes) -> io::Result<()> {
        let mut core = lock(&self.core);
        core.write_back(&self.shared)?;
        core.buffer(self.shared.shard, RaftPosition::default(), payload)?;
        core.written = None;
        core.write_back(&self.shared)
    }
}
