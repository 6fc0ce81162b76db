//! Reads and changes one shard's replication logs, edge buffer, usage and SLO history.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::sync::PoisonError;

use actors::device::DeviceState;
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use tokio::sync::futures::Notified;
use tokio::sync::watch;

use super::{BlockPage, Differences, LogLineage, OutboxReader, ReplicationCommand, ShardSplit, TenantSnapshot};
use crate::api::{
    ConflictChanges, ConflictQuery, ConflictRows, ConflictTotals, OutboxChange, OutboxHeads, ReplicationPage,
    TenantShard, UsageEvent, UsageRecovery,
};
use crate::feed::ShardCommand;
use crate::handle::Cluster;
use crate::raft::group::{ProposeError, ProposeResult};
use crate::raft::machine::GroupShared;
use crate::requests::archive::read_current;
use crate::shard::replication::{log, resync};
use crate::shard::runtime::ShardHandle;
use crate::shard::{conflicts, metering, rows};
use crate::slo::history::{SloHistory, SloUpdate};
use crate::state_kinds::RowKind;

/// This node's replica of a shard. Reads may be stale unless they follow [`Self::barrier`]. Changes succeed only on the
/// leader, and return whether the shard accepted them.
#[derive(Clone)]
pub struct LocalShard<'a> {
    cluster: &'a Cluster,
    handle: ShardHandle,
}

impl Cluster {
    /// `NotLeader` if this node has no replica of the shard.
    pub fn local_shard(&self, shard: ShardId) -> Result<LocalShard<'_>, CallError> {
        let handle = self.running.service.shard_handle(shard)?;
        Ok(LocalShard { cluster: self, handle })
    }

    /// `NotLeader` unless this node considers itself the shard's leader.
    pub fn led_shard(&self, shard: ShardId) -> Result<LocalShard<'_>, CallError> {
        let replica = self.local_shard(shard)?;
        let role = replica.handle.group.role();
        let leader = role.leader;
        role.leading
            .then_some(replica)
            .ok_or(CallError::NotLeader { shard, leader })
    }

    pub fn led_shards(&self) -> impl Iterator<Item = LocalShard<'_>> {
        let handles = self.running.router.handles().into_iter();
        let replicas = handles.map(|handle| LocalShard { cluster: self, handle });
        replicas.filter(LocalShard::is_leader)
    }
}

impl LocalShard<'_> {
    pub fn id(&self) -> ShardId {
        self.handle.group.shard
    }

    pub fn is_leader(&self) -> bool {
        self.handle.group.role().leading
    }

    /// Waits until this replica has applied all acknowledged writes.
    pub async fn barrier(&self) -> Result<(), CallError> {
        crate::requests::barrier(&self.handle).await
    }

    pub fn device_counts(&self) -> BTreeMap<TenantId, u64> {
        self.shared().device_counts()
    }

    pub fn device(&self, key: &DeviceKey) -> io::Result<DeviceState> {
        let stored = || rows::load(&*self.shared().store, self.shared().space(), key);
        self.shared().device(key).map_or_else(stored, Ok)
    }

    /// Reads the devices from one consistent view.
    pub async fn devices(&self, keys: Vec<DeviceKey>) -> Result<Vec<DeviceState>, CallError> {
        let shared = self.handle.group.shared.clone();
        let read = move || {
            let (space, view) = shared.pinned()?;
            keys.iter().map(|key| rows::load(&*view, space, key)).collect()
        };
        self.cluster.scan(read).await
    }

    /// The state of the tenants that are or were replicated; `None` once the replica has stopped.
    pub fn replication_states(&self) -> Option<BTreeMap<TenantId, TenantShard>> {
        self.shared().tenant_shards()
    }

    pub fn replication_state(&self, tenant: TenantId) -> TenantShard {
        self.shared().tenant_shard(tenant).map(|it| it.0).unwrap_or_default()
    }

    pub fn replication_lineage(&self, tenant: TenantId) -> (TenantShard, LogLineage) {
        self.shared().tenant_lineage(tenant).unwrap_or_default()
    }

    /// While the other stamp's writes have yet to be recovered: the time since which the stamps differ.
    pub fn diverged_at(&self, tenant: TenantId) -> Option<Timestamp> {
        self.shared().tenant_divergences().remove(&tenant)
    }

    /// Resolves when records are appended to a feed or a replication log.
    pub fn appended(&self) -> Notified<'_> {
        self.shared().published().feed_appended.notified()
    }

    /// Reads the tenant's replication log from the offset `from`.
    pub async fn read_log(&self, tenant: TenantId, from: u64, bytes_max: usize) -> Result<ReplicationPage, CallError> {
        if let Some(page) = self.shared().replication_tail(tenant, from, bytes_max) {
            return Ok(page);
        }
        let shared = self.handle.group.shared.clone();
        let read = move || log::stored_page(&shared, tenant, from, bytes_max);
        self.cluster.scan(read).await
    }

    pub fn tenant_snapshot(&self, tenant: TenantId, split: Option<ShardSplit>) -> io::Result<TenantSnapshot> {
        TenantSnapshot::take(self.shared(), tenant, split)
    }

    /// Compares the tenant's rows from the name `from` on, until the edits reach about `bytes_max`.
    pub async fn compare(
        &self,
        tenant: TenantId,
        page: Arc<BlockPage>,
        from: Vec<u8>,
        bytes_max: usize,
    ) -> Result<Differences, CallError> {
        let shared = self.handle.group.shared.clone();
        let read = move || resync::compare(&shared, tenant, &page, &from, bytes_max);
        self.cluster.scan(read).await
    }

    pub async fn replicate(&self, tenant: TenantId, mut command: ReplicationCommand) -> Result<bool, CallError> {
        if let ReplicationCommand::SetRole(change) = &mut command {
            change.terms = self.shared().with_meta(|meta| meta.terms.clone());
        }
        self.is_accepted(self.handle.group.propose_and_wait(command.encode(tenant)).await)
    }

    pub fn outbox_heads(&self) -> watch::Receiver<OutboxHeads> {
        self.shared().published().outbox.subscribe()
    }

    /// Runs `read` on the feed thread.
    pub async fn read_outbox<T: Send + 'static>(
        &self,
        read: impl FnOnce(&OutboxReader) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let pinned = self.shared().pinned()?;
        let thread = &self.cluster.running.service.feeds;
        thread.call(move || read(&OutboxReader::new(pinned)?)).await?
    }

    pub async fn change_outbox(&self, change: OutboxChange) -> Result<bool, CallError> {
        self.change(ShardCommand::Outbox(change)).await
    }

    /// Proposes nothing if the shard is already metered.
    pub async fn enable_metering(&self, at: Timestamp) -> Result<bool, CallError> {
        match self.shared().metering_step(self.cluster.level(), at) {
            Some(step) => self.change(step).await,
            None => Ok(true),
        }
    }

    /// The tenants whose stored usage needs a [`UsageEvent::Heartbeat`].
    pub fn heartbeats_due(&self, at: Timestamp) -> io::Result<Vec<TenantId>> {
        metering::query::heartbeats_due(&*self.shared().store.view(), self.shared().space(), at)
    }

    pub async fn record_usage(&self, tenant: TenantId, at: Timestamp, event: UsageEvent) -> Result<bool, CallError> {
        self.change(ShardCommand::Usage { tenant, at, event }).await
    }

    /// Runs `read` on the feed thread, after a barrier.
    pub async fn read_slo_history<T: Send + 'static>(
        &self,
        read: impl FnOnce(&SloHistory<'_>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, CallError> {
        read_current(&self.cluster.running.service, self.id(), |shared| {
            let (space, view) = shared.pinned()?;
            read(&SloHistory { view: &*view, space })
        })
        .await
    }

    /// Proposes nothing before the shards count devices.
    pub async fn recover_usage(&self, tenant: TenantId, step: UsageRecovery) -> Result<bool, CallError> {
        if self.cluster.level() < actors::level::Level::DEVICE_COUNTS {
            return Ok(true);
        }
        self.change(ShardCommand::RecoverUsage(tenant, step)).await
    }

    pub async fn update_slos(&self, tenant: TenantId, updates: Vec<(String, SloUpdate)>) -> Result<bool, CallError> {
        self.change(ShardCommand::Slo { tenant, updates }).await
    }

    pub async fn change_conflicts(&self, tenant: TenantId, changes: ConflictChanges) -> Result<bool, CallError> {
        self.change(ShardCommand::Conflicts { tenant, changes }).await
    }

    pub async fn conflicts(&self, query: ConflictQuery) -> Result<ConflictRows, CallError> {
        read_current(&self.cluster.running.service, self.id(), move |shared| {
            let (space, view) = shared.pinned()?;
            conflicts::page(&*view, space, &query)
        })
        .await
    }

    /// Reads the rows only if they may have changed since the last call.
    pub async fn conflict_totals(&self, tenant: TenantId) -> Result<ConflictTotals, CallError> {
        let published = self.shared().published();
        let known = || published.conflict_totals.lock().unwrap_or_else(PoisonError::into_inner);
        let version =
            published.conflict_changes.load(Ordering::Acquire) + published.role_changes.load(Ordering::Acquire);
        let current = known().get(&tenant).copied().filter(|it| it.0 == version);
        if let Some((_, totals)) = current {
            return Ok(totals);
        }
        let shared = self.handle.group.shared.clone();
        let read = move || {
            let (space, view) = shared.pinned()?;
            conflicts::totals(
                &*view,
                space.range_with(RowKind::DeviceConflict, &[&tenant.0.to_be_bytes()]),
            )
        };
        let totals = self.cluster.scan(read).await?;
        known().retain(|_, it| it.0 >= version);
        known().insert(tenant, (version, totals));
        Ok(totals)
    }

    async fn change(&self, change: ShardCommand) -> Result<bool, CallError> {
        self.is_accepted(self.handle.group.change_feeds(&change).await)
    }

    fn is_accepted(&self, result: ProposeResult) -> Result<bool, CallError> {
        let shard = self.id();
        match result {
            Ok(committed) => Ok(committed.mismatched.is_empty()),
            Err(ProposeError::Rejected { leader }) => Err(CallError::NotLeader { shard, leader }),
            Err(ProposeError::Unknown) => Err(CallError::Unknown),
        }
    }

    fn shared(&self) -> &GroupShared {
        &self.handle.group.shared
    }
}
