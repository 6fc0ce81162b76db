//! Snapshot transfer: the messages between a [`SnapshotSender`] and a [`SnapshotReceiver`].

mod receiver;
mod sender;

use std::time::Duration;

use actors::id::{NodeId, ShardId};
use serde::{Deserialize, Serialize};

pub use self::receiver::{SnapshotReceiver, SnapshotTarget, SpaceShortage};
pub(super) use self::sender::SnapshotSender;
pub use self::sender::TransferError;
use super::types::{RaftVote, SnapshotMeta};
use crate::storage::StateView;

/// Precedes a chunk of stored rows before compression, so that it cannot start with the compression marker.
const STORED_CHUNK_PREFIX: u8 = 0;
/// How long a receiver may take to store one chunk.
const CHUNK_DEADLINE: Duration = Duration::from_secs(10);

/// The snapshot handle that openraft passes between the network and the state machine.
pub enum RaftSnapshotPayload {
    /// A consistent view to be sent.
    View {
        view: Box<dyn StateView>,
        generation: u32,
        terms: Vec<(u64, u64)>,
    },
    /// Completely received into a generation that is not active yet.
    Received { generation: u32, terms: Vec<(u64, u64)> },
    /// Metadata only, without rows.
    MetadataOnly,
}

#[derive(Serialize, Deserialize)]
struct SnapshotHeader {
    session: u64,
    vote: RaftVote,
    meta: SnapshotMeta,
    terms: Vec<(u64, u64)>,
}

#[derive(Serialize, Deserialize)]
struct SnapshotChunk {
    session: u64,
    number: u64,
    rows: ChunkRows,
}

#[derive(Serialize, Deserialize)]
struct SnapshotTrailer {
    session: u64,
    chunks: u64,
    digest: u64,
}

#[derive(Serialize, Deserialize)]
enum SnapshotReply {
    Ok,
    Refused(String),
    Installed(RaftVote),
}

type ChunkRows = Vec<(serde_bytes::ByteBuf, serde_bytes::ByteBuf)>;

/// Describes a transfer for logs and errors.
pub fn describe(shard: ShardId, target: NodeId) -> String {
    format!("snapshot of shard {shard} to node {target}")
}
