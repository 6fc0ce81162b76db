//! The key prefix under which a replica stores its rows.

use actors::id::ShardId;

use crate::storage::keys::{prefixed, KeyRange, SHARD};

/// The key space of one generation of one shard. A received snapshot is written as a new generation, the metadata
/// record is switched to it, and the old generation is then deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeySpace {
    pub shard: ShardId,
    pub generation: u32,
}

impl KeySpace {
    /// Every row of this generation.
    pub fn all(self) -> KeyRange {
        prefixed(self.before_kind())
    }

    pub(crate) fn before_kind(self) -> Vec<u8> {
        // Fits most keys. Not larger, because keys stay in memory until their rows are written out.
        let mut key = Vec::with_capacity(64);
        key.push(SHARD);
        key.extend_from_slice(&self.shard.0.to_be_bytes());
        key.extend_from_slice(&self.generation.to_be_bytes());
        key
    }
}
