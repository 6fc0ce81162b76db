//! The cluster API for erasures. The coordinator is in `node/erasure`.
//!
//! All requests require [`actors::level::Level::DATA_ERASURE`] and can be repeated. They fail with `NotLeader` or
//! `Unknown` if the responsible node does not respond in time.

mod purger;

use std::time::Duration;

use actors::id::{DeviceKey, NodeId, ShardId};
use actors::ports::CallError;
use actors::time::Timestamp;

use crate::api::{
    ErasureQuery, ErasureRecord, ErasureSearchPage, ErasureStep, PurgeStatus, ReplicaFindings, StoredIdentities,
};
use crate::catalog::erasure_records;
use crate::handle::Cluster;
use crate::requests::erasure::{
    ApplyErasureStep, CommitBarrier, GetErasureCutoff, InspectReplica, ListStoredIdentities, PurgeFiles, ReadErasures,
    SearchReplica, SearchReplicaForAll,
};
pub(super) use purger::run;

const DEADLINE: Duration = Duration::from_secs(10);
const SEARCH_DEADLINE: Duration = Duration::from_secs(30);

impl Cluster {
    /// Data that was acknowledged before the call was stored by the returned time, and data sent after it later.
    pub async fn erasure_cutoff(&self, device: &DeviceKey) -> Result<Timestamp, CallError> {
        let (shard, tenant) = (self.shard_of(device), device.tenant);
        let request = GetErasureCutoff { shard, tenant };
        self.running.rpc.leader(shard, request, DEADLINE).await.map(Timestamp)
    }

    /// Returns a log index above those of all acknowledged writes.
    pub async fn commit_barrier(&self, shard: ShardId) -> Result<u64, CallError> {
        self.running.rpc.leader(shard, CommitBarrier(shard), DEADLINE).await
    }

    /// Returns `false` if a record's revision is taken, possibly by an earlier attempt of this call.
    pub async fn apply_erasure_step(&self, shard: ShardId, step: ErasureStep) -> Result<bool, CallError> {
        if matches!(step, ErasureStep::FeedRecords(..)) {
            self.ensure_disk_space(shard)?;
        }
        let request = ApplyErasureStep { shard, step };
        Ok(self.running.rpc.leader(shard, request, DEADLINE).await?.is_ok())
    }

    /// Rewritten feed rows no longer share their payloads, and a follower cannot reject them.
    fn ensure_disk_space(&self, shard: ShardId) -> Result<(), CallError> {
        let catalog = self.catalog();
        let mut holders = catalog
            .placement(shard)
            .into_iter()
            .flat_map(|placement| &placement.holders);
        match holders.find(|node| self.running.peers.is_disk_low_on(**node)) {
            Some(node) => Err(CallError::Overloaded {
                what: format!("the disk of node {node} is nearly full, and erasing feed records needs space"),
            }),
            None => Ok(()),
        }
    }

    pub async fn search_replica(&self, node: NodeId, search: SearchReplica) -> Result<ErasureSearchPage, CallError> {
        self.running.rpc.node(node, search, SEARCH_DEADLINE).await
    }

    pub async fn search_replica_for_all(
        &self,
        node: NodeId,
        search: SearchReplicaForAll,
    ) -> Result<ErasureSearchPage, CallError> {
        self.running.rpc.node(node, search, SEARCH_DEADLINE).await
    }

    pub async fn stored_identities(
        &self,
        node: NodeId,
        list: ListStoredIdentities,
    ) -> Result<StoredIdentities, CallError> {
        self.running.rpc.node(node, list, SEARCH_DEADLINE).await
    }

    pub async fn inspect_replica(&self, node: NodeId, inspect: InspectReplica) -> Result<ReplicaFindings, CallError> {
        self.running.rpc.node(node, inspect, SEARCH_DEADLINE).await
    }

    /// See [`PurgeFiles`].
    pub async fn purge_files(&self, node: NodeId, shard: ShardId, index: u64) -> Result<PurgeStatus, CallError> {
        self.running.rpc.node(node, PurgeFiles { shard, index }, DEADLINE).await
    }

    /// Only an empty page is certain to be the last.
    pub async fn read_erasures(&self, query: ErasureQuery) -> Result<Vec<ErasureRecord>, CallError> {
        self.running
            .rpc
            .leader(ShardId::CATALOG, ReadErasures(query), DEADLINE)
            .await
    }

    /// Changes when an erasure is created in the tenant. The read is linearizable.
    pub async fn erasure_version(&self, tenant: actors::id::TenantId) -> Result<u64, CallError> {
        if self.level() >= actors::level::Level::UNATTENDED_EDGES {
            let request = crate::requests::erasure::GetErasureVersion(tenant);
            return self.running.rpc.leader(ShardId::CATALOG, request, DEADLINE).await;
        }
        let query = ErasureQuery {
            tenant,
            id_max: u64::MAX,
            only_unfinished: false,
            limit: 16,
        };
        let ids: Vec<u64> = self.read_erasures(query).await?.iter().map(|it| it.id).collect();
        Ok(crate::api::digest_of(&ids))
    }

    /// The unfinished erasures of all tenants, or `None` if this node does not lead the catalog. Blocks.
    pub fn led_erasures(&self) -> std::io::Result<Option<Vec<ErasureRecord>>> {
        let catalog = self.running.service.catalog.get().filter(|group| group.role().leading);
        catalog
            .map(|group| erasure_records::all(&group.shared, true))
            .transpose()
    }

    /// Whether a node, possibly this one, is running and reachable.
    pub fn is_node_online(&self, node: NodeId) -> bool {
        self.running
            .service
            .admin
            .get()
            .is_some_and(|admin| (admin.is_connected)(node))
    }
}
