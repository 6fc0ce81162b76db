//! Reads of a shard's applied state from memory. They return `None` or an empty result once the group has stopped.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;

use actors::device::jobs::ExecutionCounts;
use actors::device::{DeviceState, JobId, TelemetryHead, VersionFloor};
use actors::feed::FeedId;
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::time::Timestamp;
use tokio::sync::{watch, Notify};

use super::ShardApply;
use crate::api::{
    ConsumerSession, DeadLetterCount, FeedGroup, FeedGroupKey, OutboxHeads, ReceiptHistory, ReplicationPage,
    TenantShard,
};
use crate::feed::trimming::FeedSizes;
use crate::feed::{FeedEnd, FeedWaiters};
use crate::raft::machine::GroupShared;
use crate::shard::capitals::CapitalsFilter;
use crate::shard::late_deliveries::LateDeliveries;
use crate::shard::replication::lineage::LogLineage;
use crate::shard::size_limit::RequestedCutoff;
use crate::shard::telemetry_sizes::TelemetrySizes;
use crate::skip_index::SkipIndex;

/// What a shard publishes to readers that do not lock its state machine.
#[derive(Default)]
pub struct ShardPublished {
    /// Incremented when the result of [`GroupShared::tenant_shards`] has other roles.
    pub role_changes: Arc<AtomicU64>,
    /// Incremented when rows of conflicts may have changed, other than by a copy.
    pub conflict_changes: Arc<AtomicU64>,
    /// Each tenant's totals, with the sum of both counters at which they were computed.
    pub conflict_totals: std::sync::Mutex<BTreeMap<TenantId, (u64, crate::api::ConflictTotals)>>,
    /// The applied state of an edge's buffer.
    pub outbox: watch::Sender<OutboxHeads>,
    /// Notified when feed records or replication records are appended.
    pub feed_appended: Arc<Notify>,
    pub feed_sizes: FeedSizes,
    /// The bytes that feed retention has removed since the replica was opened.
    pub feed_trimmed_bytes: AtomicU64,
    pub feed_waiters: Arc<FeedWaiters>,
    /// Skip index over the stored devices.
    pub index: Arc<SkipIndex>,
    pub late_deliveries: Arc<LateDeliveries>,
    pub size_cutoff: RequestedCutoff,
    pub telemetry_sizes: Arc<TelemetrySizes>,
}

impl ShardApply {
    pub fn device_counts(&self) -> BTreeMap<TenantId, u64> {
        self.tables.census.counts().clone()
    }

    pub fn job_counts(&self, tenant: TenantId, job: JobId) -> ExecutionCounts {
        self.tables.tallies.of(tenant, job)
    }

    pub(super) fn expired_sessions(&self, now: Timestamp, counted_from: Timestamp) -> Vec<FeedGroupKey> {
        let mut expired = self.tables.groups.expired_sessions(now, counted_from);
        expired.retain(|group| self.tables.logs.accepts_writes(group.tenant));
        expired
    }
}

impl GroupShared {
    pub fn published(&self) -> &ShardPublished {
        self.extension()
    }

    pub fn resize_device_cache(&self, bytes_max: usize) {
        self.with_application(|shard: &mut ShardApply| shard.tables.cache.resize(bytes_max));
    }

    /// Evicts cached data that has not been used since the previous call.
    pub fn evict_caches(&self) {
        self.with_application(|shard: &mut ShardApply| {
            shard.tables.cache.evict_idle();
            shard.tables.feeds.release_stored_batches();
        });
    }

    /// The applied state of a device, if it is in memory. Devices with buffered changes always are.
    pub fn device(&self, key: &DeviceKey) -> Option<DeviceState> {
        self.query(|shard| shard.tables.cache.get(key).cloned())
    }

    pub fn capitals_filter(&self) -> Arc<CapitalsFilter> {
        self.query(|shard| shard.tables.cache.capitals.clone())
    }

    /// The ids with capitals that differ from that of `key` at most in case, of the devices that have no row yet.
    pub fn unwritten_spellings(&self, key: &DeviceKey) -> Vec<DeviceId> {
        self.query(|shard| {
            let unwritten = shard.tables.cache.unwritten(&key.device.as_str().to_ascii_lowercase());
            let found = unwritten.iter().filter(|it| it.tenant == key.tenant);
            found.map(|it| it.device.clone()).collect()
        })
    }

    /// The retained messages of a device that is in memory.
    pub fn telemetry_head(&self, key: &DeviceKey) -> Option<TelemetryHead> {
        self.query(|shard| Some(shard.tables.cache.get(key)?.telemetry.clone()))
    }

    /// The registration time of a device that is in memory.
    pub fn registered_at(&self, key: &DeviceKey) -> Option<Timestamp> {
        self.query(|shard| {
            let registration = shard.tables.cache.get(key)?.registration.as_ref()?;
            Some(registration.created_at)
        })
    }

    /// The number of registered devices per tenant.
    pub fn device_counts(&self) -> BTreeMap<TenantId, u64> {
        self.query(ShardApply::device_counts)
    }

    /// The counters of the tenant's purged devices in this group.
    pub fn version_floor(&self, tenant: TenantId) -> Option<VersionFloor> {
        self.query(|shard| shard.tables.floors.of(tenant))
    }

    /// Grows whenever a tombstone may have become purgeable. Local to this replica and this process.
    pub fn tombstones_written(&self) -> u64 {
        self.query(|shard| shard.tombstones_written)
    }

    /// How many devices this replica has quarantined in this process.
    pub fn devices_quarantined(&self) -> u64 {
        self.query(|shard| shard.devices_quarantined)
    }

    /// A job's execution counts in this group.
    pub fn job_counts(&self, tenant: TenantId, job: JobId) -> ExecutionCounts {
        self.query(|shard| shard.job_counts(tenant, job))
    }

    /// The jobs that have executions in this group.
    pub fn jobs_with_executions(&self) -> Vec<(TenantId, JobId)> {
        self.query(|shard| shard.tables.tallies.jobs().collect())
    }

    /// The state of the tenants that are or were replicated.
    pub fn tenant_shards(&self) -> Option<BTreeMap<TenantId, TenantShard>> {
        self.query(|shard| Some(shard.tables.logs.summaries()))
    }

    /// The state of one of them, with its history.
    pub fn tenant_shard(&self, tenant: TenantId) -> Option<(TenantShard, ReceiptHistory)> {
        self.query(|shard| {
            shard
                .tables
                .logs
                .get(tenant)
                .map(|log| (log.summary(), log.history.clone()))
        })
    }

    /// The state of one of them, with what it remembers of earlier failovers.
    pub fn tenant_lineage(&self, tenant: TenantId) -> Option<(TenantShard, LogLineage)> {
        self.query(|shard| {
            let log = shard.tables.logs.get(tenant)?;
            Some((log.summary(), log.lineage.clone().unwrap_or_default()))
        })
    }

    /// For each tenant whose unreplicated writes have yet to be recovered: the time since which the stamps differ.
    pub fn tenant_divergences(&self) -> BTreeMap<TenantId, Timestamp> {
        self.query(|shard| shard.tables.logs.divergences())
    }

    /// About `bytes_max` bytes of a tenant's replication log from `from` on; `None` if only the store has them.
    pub fn replication_tail(&self, tenant: TenantId, from: u64, bytes_max: usize) -> Option<ReplicationPage> {
        self.query(|shard| shard.tables.logs.get(tenant)?.tail(from, bytes_max))
    }

    /// The sizes of the routes' dead-letter lists.
    pub fn dead_letter_counts(&self) -> Vec<DeadLetterCount> {
        self.query(|shard| shard.tables.dead_letters.counts())
    }

    /// The command that enables the metering that `level` allows, unless that is enabled.
    pub fn metering_step(
        &self,
        level: actors::level::Level,
        now: actors::time::Timestamp,
    ) -> Option<crate::feed::ShardCommand> {
        self.query(|shard| shard.tables.metering.next_step(level, now))
    }

    /// Whether feeds are written.
    pub fn has_feeds(&self) -> bool {
        self.query(|shard| shard.tables.feeds.is_enabled())
    }

    /// A feed's end offsets, with up to `bytes_max` bytes of in-memory records starting at `from`.
    pub fn feed_end(&self, feed: FeedId, from: u64, bytes_max: usize) -> Option<FeedEnd> {
        self.query(|shard| Some(shard.tables.feeds.end(feed, from, bytes_max)))
    }

    /// The committed offsets of a tenant's consumer groups.
    pub fn feed_groups(&self, tenant: TenantId) -> Vec<(FeedGroupKey, FeedGroup)> {
        self.query(|shard| {
            let groups = shard.tables.groups.for_tenant(tenant);
            groups.map(|(key, group)| (key.clone(), group.clone())).collect()
        })
    }

    /// The committed offsets of one consumer group.
    pub fn feed_group(&self, key: &FeedGroupKey) -> Option<FeedGroup> {
        self.query(|shard| shard.tables.groups.get(key).cloned())
    }

    /// The session that owns a consumer group.
    pub fn consumer_session(&self, key: &FeedGroupKey) -> Option<ConsumerSession> {
        self.query(|shard| shard.tables.groups.session(key).cloned())
    }

    /// The consumer groups whose sessions have expired. No TTL starts before `counted_from`.
    pub fn expired_sessions(&self, now: Timestamp, counted_from: Timestamp) -> Vec<FeedGroupKey> {
        self.query(|shard| shard.expired_sessions(now, counted_from))
    }

    fn query<T: Default>(&self, read: impl FnOnce(&ShardApply) -> T) -> T {
        self.with_application(|shard: &mut ShardApply| read(shard))
            .unwrap_or_default()
    }
}
