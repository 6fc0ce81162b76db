//! The catalog fence: a shard never decides with an older catalog than it has already used (`docs/internals/adr/0070`).
//!
//! Before the first events decided with a new catalog version, the leader commits that version to the shard's log. A
//! later leader decides nothing until its node has that version.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use actors::level::{CurrentLevel, Level};
use actors::wire::codec;
use bytes::Bytes;
use tokio::time::Instant;

use crate::freshness::{CatalogVersion, Freshness};
use crate::payload::PAYLOAD_CATALOG_VERSION;
use crate::raft::machine::GroupShared;
use crate::state_kinds::RowKind;

/// The fence of one shard during one leadership.
pub struct CatalogFence {
    freshness: Arc<Freshness>,
    level: Arc<CurrentLevel>,
    /// The newest version in the shard's log.
    recorded: Cell<CatalogVersion>,
    /// When the shard started waiting for its node to receive that version.
    waiting_since: Cell<Option<Instant>>,
}

impl CatalogFence {
    /// Call this once the entries of all former leaders are applied.
    pub fn read(shared: &GroupShared, freshness: Arc<Freshness>, level: Arc<CurrentLevel>) -> io::Result<Self> {
        let (space, view) = shared.pinned()?;
        let recorded = match view.get(&space.key(RowKind::CatalogFence))? {
            Some(row) => codec::decode(&row).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string()))?,
            None => CatalogVersion::default(),
        };
        let waiting_since = (!freshness.installed().covers(recorded)).then(Instant::now);
        if waiting_since.is_some() {
            tracing::info!(shard = %shared.shard, ?recorded, "waiting for the catalog version that the shard has used");
            freshness.require(recorded);
        }
        Ok(Self {
            freshness,
            level,
            recorded: Cell::new(recorded),
            waiting_since: Cell::new(waiting_since),
        })
    }

    /// Whether the shard's devices may decide.
    pub fn is_open(&self) -> bool {
        #[cfg(feature = "planted")]
        if actors::planted::is(actors::planted::Planted::StaleCatalog) {
            return true;
        }
        if let Some(since) = self.waiting_since.get() {
            // A version that is missing even after a confirmation is from another history, such as that of the
            // cluster whose data directory was copied.
            if !self.freshness.installed().covers(self.recorded.get()) && !self.freshness.is_confirmed_since(since) {
                return false;
            }
            self.waiting_since.set(None);
        }
        self.freshness.serves_devices()
    }

    /// The entry that must commit before anything decided so far, if there is one. The leadership ends if it fails.
    pub fn take_entry(&self) -> Option<Bytes> {
        let used = self.freshness.installed();
        if used == self.recorded.get() || self.level.get() < Level::CATALOG_FENCE {
            return None;
        }
        self.recorded.set(used);
        let mut payload = vec![PAYLOAD_CATALOG_VERSION];
        codec::encode_into(&mut payload, &used);
        Some(Bytes::from(payload))
    }
}
