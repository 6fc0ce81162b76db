//! The kinds of log entries that shards and the catalog apply, and the methods that propose them.
//!
//! The first byte of a payload is its kind. [`crate::raft::machine`] reserves the kinds 1, 2 and 12.

use std::io;

use actors::device::JobId;
use actors::id::TenantId;
use actors::time::Timestamp;
use actors::wire::codec;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::Serialize;

use crate::api::ErasureStep;
use crate::raft::group::{ProposeResult, RaftGroup};
use crate::raft::machine::{undecodable, GroupMachine, StoreAccess};

/// Followed by a batch of device events in a shard, or by a command in the catalog.
pub const PAYLOAD_APP: u8 = 0;
/// Followed by the job whose executions are deleted. Requires [`actors::level::Level::JOBS`].
pub const PAYLOAD_DELETE_JOB: u8 = 3;
/// Followed by a feed change. Requires [`actors::level::Level::FEEDS`].
pub const PAYLOAD_FEED: u8 = 4;
/// Followed by the catalog version that the shard uses for decisions. Requires [`actors::level::Level::CATALOG_FENCE`].
pub const PAYLOAD_CATALOG_VERSION: u8 = 7;
/// Followed by the time of a restored shard's first start. Requires [`actors::level::Level::RESTORE_PAUSE`].
pub const PAYLOAD_RENUMBER: u8 = 9;
/// Followed by an [`ErasureStep`]. Requires [`actors::level::Level::DATA_ERASURE`].
pub const PAYLOAD_ERASURE: u8 = 10;
/// Followed by a [`StoreAccess`] byte and a replication command. Requires [`actors::level::Level::STAMPS`].
pub const PAYLOAD_REPLICATION: u8 = 11;

pub fn store_access(payload: &[u8]) -> StoreAccess {
    match *payload {
        [PAYLOAD_REPLICATION, access, ..] if access == StoreAccess::Buffered as u8 => StoreAccess::Buffered,
        [PAYLOAD_REPLICATION, access, ..] if access == StoreAccess::Rewrite as u8 => StoreAccess::Rewrite,
        // An erasure reads the rows that it rewrites, and its readers do not write back first.
        [PAYLOAD_REPLICATION | PAYLOAD_ERASURE, ..] => StoreAccess::Current,
        _ => StoreAccess::Buffered,
    }
}

/// Decodes the bytes after the kind. A failure halts the replica.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> io::Result<T> {
    codec::decode(body).map_err(undecodable)
}

fn encode(kind: u8, body: &impl Serialize) -> Bytes {
    let mut payload = vec![kind];
    codec::encode_into(&mut payload, body);
    payload.into()
}

impl RaftGroup {
    /// Renumbers the next devices of a restored shard. The entry counts as mismatched when none remain.
    pub async fn renumber(&self, now: Timestamp) -> ProposeResult {
        self.propose_and_wait(encode(PAYLOAD_RENUMBER, &now)).await
    }

    /// Deletes a job's remaining data in this shard.
    pub async fn delete_job(&self, job: (TenantId, JobId)) -> ProposeResult {
        self.propose_and_wait(encode(PAYLOAD_DELETE_JOB, &job)).await
    }

    /// Proposes a change to the shard's feeds or consumer offsets. A rejected change is reported as mismatched.
    pub async fn change_feeds(&self, change: &impl Serialize) -> ProposeResult {
        self.propose_and_wait(encode(PAYLOAD_FEED, change)).await
    }

    /// Proposes a step of an erasure. A rejected step is reported as mismatched.
    pub async fn erase(&self, step: &ErasureStep) -> ProposeResult {
        self.propose_and_wait(encode(PAYLOAD_ERASURE, step)).await
    }
}

impl GroupMachine {
    /// Applies an erasure step during a restore, whose position must not depend on the number of steps.
    pub fn erase(&mut self, step: ErasureStep) -> io::Result<()> {
        self.apply_unlogged(&encode(PAYLOAD_ERASURE, &step))
    }
}
