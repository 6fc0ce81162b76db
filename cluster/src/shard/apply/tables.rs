//! The part of a shard's replicated state that its state machine keeps in memory.

use std::io;
use std::sync::Arc;

use tokio::sync::watch;

use crate::api::OutboxHeads;
use crate::audit::chains::AuditChains;
use crate::feed::dead_letters::DeadLetters;
use crate::feed::manifests::ManifestStore;
use crate::feed::{ConsumerGroupStore, FeedWriter};
use crate::keys::KeySpace;
use crate::raft::machine::RowWriter;
use crate::shard::cache::StateCache;
use crate::shard::census::TenantDeviceCounts;
use crate::shard::metering::ShardMetering;
use crate::shard::outbox::OutboxWriter;
use crate::shard::renumbering::Renumbering;
use crate::shard::replication::log::TenantLogs;
use crate::shard::tallies::Tallies;
use crate::shard::tombstones::VersionFloors;
use crate::storage::StateStore;

/// The size of the device cache until the node assigns the replica its share.
const INITIAL_CACHE_BYTES: usize = 8 << 20;

/// Replaced as a whole when a snapshot or another stamp's copy replaces the rows.
pub(super) struct ShardTables {
    pub cache: StateCache,
    pub chains: AuditChains,
    pub census: TenantDeviceCounts,
    pub metering: ShardMetering,
    pub tallies: Tallies,
    pub floors: VersionFloors,
    pub feeds: FeedWriter,
    pub groups: ConsumerGroupStore,
    pub logs: TenantLogs,
    pub outbox: OutboxWriter,
    pub renumbering: Option<Renumbering>,
    pub dead_letters: DeadLetters,
    pub manifests: ManifestStore,
}

impl ShardTables {
    pub fn load(
        store: &Arc<dyn StateStore>,
        space: KeySpace,
        outbox_heads: watch::Sender<OutboxHeads>,
    ) -> io::Result<Self> {
        let chains = AuditChains::new(store.clone(), space.shard);
        let store = &**store;
        Ok(Self {
            cache: StateCache::new(INITIAL_CACHE_BYTES),
            chains,
            census: TenantDeviceCounts::read(store, space)?,
            metering: ShardMetering::read(store, space)?,
            tallies: Tallies::read(store, space)?,
            floors: VersionFloors::read(store, space)?,
            feeds: FeedWriter::read(store, space)?,
            groups: ConsumerGroupStore::read(store, space)?,
            logs: TenantLogs::read(store, space)?,
            renumbering: Renumbering::read(store, space)?,
            dead_letters: DeadLetters::read(store, space)?,
            manifests: ManifestStore::default(),
            outbox: OutboxWriter::read(store, space, outbox_heads)?,
        })
    }

    /// Feeds and replication logs buffer further copies of the telemetry. Using the maximum instead of the sum avoids
    /// writing devices more often.
    pub fn buffered_bytes(&self) -> usize {
        let copies = self.feeds.buffered_bytes().max(self.logs.buffered_bytes() / 2);
        self.cache.buffered_bytes().max(copies)
    }

    /// Writes all buffered changes. The pattern names every field, so that a new table cannot be left out.
    pub fn drain(&mut self, rows: &mut RowWriter<'_>) {
        let Self {
            cache,
            chains,
            census,
            metering,
            tallies,
            floors,
            feeds,
            groups,
            logs,
            outbox,
            // These write their rows with each change.
            renumbering: _,
            dead_letters: _,
            manifests: _,
        } = self;
        cache.drain(rows);
        chains.drain(rows);
        census.drain(rows);
        metering.drain(rows);
        tallies.drain(rows);
        floors.drain(rows);
        feeds.drain(rows);
        groups.drain(rows);
        logs.drain(rows);
        outbox.drain(rows);
        assert_eq!(self.buffered_bytes(), 0, "a drain leaves nothing buffered");
    }
}
