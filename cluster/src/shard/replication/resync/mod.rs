//! Makes a standby's rows equal to a snapshot of the active stamp's, and transfers only what differs
//! (`docs/internals/adr/0133`).
//!
//! The active stamp describes its rows in hashed [`blocks`]. The standby's leader [`compare`]s them with its own, fetches
//! those that differ, and stages the edits in rows of their own. The old rows stay complete until the last edit is
//! staged. From then on, the standby can [`install`] the edits without the other stamp.
//!
//! Keys are *names*, without the shard and generation. All types require [`actors::level::Level::RESYNC`].

mod blocks;
mod compare;
pub(in crate::shard) mod install;
mod items;

use std::io;

use actors::id::NodeId;
use actors::time::Timestamp;
use actors::wire::codec;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::SnapshotHeader;
use crate::shard::rows::invalid;
use crate::storage::compression::{self, ValueCompressor};
pub use compare::{compare, Differences};
pub(super) use items::TenantItems;

/// Consecutive rows of one kind, or consecutive messages of one device or feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowBlock {
    #[serde(with = "serde_bytes")]
    first: Vec<u8>,
    #[serde(with = "serde_bytes")]
    last: Vec<u8>,
    bytes: u64,
    hash: u64,
}

/// The blocks of a snapshot from the requested name up to `next`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BlockPage {
    /// The node that holds the snapshot, and its id there.
    pub snapshot: (NodeId, u64),
    pub(super) blocks: Vec<RowBlock>,
    /// `None` in the last page.
    pub next: Option<Vec<u8>>,
    pub(super) header: SnapshotHeader,
    pub(super) is_split: bool,
}

/// The names from `from` up to, but excluding, `to`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameRange {
    #[serde(with = "serde_bytes")]
    from: Vec<u8>,
    #[serde(with = "serde_bytes")]
    to: Vec<u8>,
}

/// The contents of the blocks that differ.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BlockContents {
    rows: Vec<(Bytes, Bytes)>,
    /// With the prefix of their sequence.
    runs: Vec<(Bytes, ItemRun)>,
}

/// Consecutive messages of a device or records of a feed, which become one row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ItemRun {
    first: u64,
    last: u64,
    /// In a feed, no record is later than this.
    at: Timestamp,
    /// In the form of the row.
    #[serde(with = "serde_bytes")]
    items: Vec<u8>,
}

/// The edits for one range of names. Stored as one row, and installed by one log entry.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RowEdits {
    /// In ascending order. `None` deletes the row.
    rows: Vec<(Bytes, Option<Bytes>)>,
    sequences: Vec<SequenceEdit>,
}

/// Changes the messages of a device or the records of a feed. It names no rows, because their boundaries differ between
/// replicas.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct SequenceEdit {
    prefix: Bytes,
    /// Half-open ranges of numbers.
    removed: Vec<(u64, u64)>,
    /// Within the removed ranges.
    added: Vec<ItemRun>,
}

/// One step of staging.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StagedPage {
    pub snapshot: (NodeId, u64),
    pub edits: RowEdits,
    pub end: StagedEnd,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StagedEnd {
    /// The name at which the comparison continues.
    Next(Vec<u8>),
    Complete {
        header: Box<SnapshotHeader>,
        is_split: bool,
    },
}

/// Encodes and compresses a value for the link between stamps. Names repeat much of their predecessor.
pub fn compress<T: Serialize>(value: &T) -> Bytes {
    // An uncompressed value must not start with the marker of a compressed one.
    let mut encoded = vec![0];
    codec::encode_into(&mut encoded, value);
    ValueCompressor::default().compress(encoded).into()
}

/// Reverses [`compress`].
pub fn decompress<T: DeserializeOwned>(bytes: Bytes) -> io::Result<T> {
    let encoded = compression::decompress(bytes)?;
    codec::decode(encoded.get(1..).unwrap_or_default()).map_err(invalid)
}
