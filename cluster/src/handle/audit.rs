//! Writes, reads and searches the audit log, which has a chain per tenant in each Raft group.

use std::time::Duration;

use actors::id::{NodeId, ShardId, TenantId};
use actors::ports::CallError;
use tokio::time::Instant;

use super::Cluster;
use crate::audit::{
    self, AuditChainHead, AuditEvent, AuditReadRequest, AuditReadResponse, AuditSearch, AuditSearchResult, ChainId,
};
use crate::requests::catalog::{ReadAudit, WriteAuditRecords};

/// Number of groups whose audit logs are searched concurrently. Each may return 2 MiB, most of which the merge
/// discards.
const AUDIT_SEARCH_CONCURRENCY: usize = 4;

impl Cluster {
    /// Appends records to the audit log. A retry after an unknown outcome may duplicate them.
    pub async fn write_audit_notes(&self, notes: Vec<AuditEvent>, deadline: Duration) -> Result<(), CallError> {
        let request = WriteAuditRecords(notes);
        self.running.rpc.leader(ShardId::CATALOG, request, deadline).await
    }

    /// Reads the audit log: linearizably from the leader, or from the current state of the replica on `node`.
    ///
    /// # Errors
    /// Any read error; also `NotLeader` if `node` has no replica.
    pub async fn audit(
        &self,
        request: AuditReadRequest,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> Result<AuditReadResponse, CallError> {
        let rpc = &self.running.rpc;
        let shard = request.shard();
        let replica = node.is_some();
        let request = ReadAudit { ask: request, replica };
        match node {
            Some(node) => rpc.node(node, request, deadline).await,
            None => rpc.leader(shard, request, deadline).await,
        }
    }

    /// Searches all audit chains and returns matching records in time order.
    pub async fn audit_search(
        &self,
        search: AuditSearch,
        order: audit::AuditOrder,
        deadline: Duration,
    ) -> Result<AuditSearchResult, CallError> {
        let end = Instant::now() + deadline;
        let groups: Vec<ShardId> = self.groups().collect();
        let mut found = AuditSearchResult::default();
        for chunk in groups.chunks(AUDIT_SEARCH_CONCURRENCY) {
            let remaining = end.saturating_duration_since(Instant::now());
            let parts = chunk
                .iter()
                .map(|shard| self.audit_search_in(*shard, &search, order, remaining));
            let mut parts = futures::future::try_join_all(parts).await?;
            parts.push(found);
            found = audit::merge(parts, search.limit, order);
        }
        Ok(found)
    }

    async fn audit_search_in(
        &self,
        shard: ShardId,
        search: &AuditSearch,
        order: audit::AuditOrder,
        deadline: Duration,
    ) -> Result<AuditSearchResult, CallError> {
        let search = Box::new(search.clone());
        let request = match order {
            audit::AuditOrder::OldestFirst => AuditReadRequest::Find { shard, search },
            audit::AuditOrder::NewestFirst => AuditReadRequest::FindNewest { shard, search },
        };
        match self.audit(request, None, deadline).await? {
            AuditReadResponse::Found(found) => Ok(found),
            _ => Err(CallError::Unknown),
        }
    }

    /// The heads of these tenants' audit chains, sorted by chain, from the leaders or from the replicas on `node`.
    ///
    /// # Errors
    /// See [`Self::find_devices`]. Shards without a replica on `node` are skipped.
    pub async fn audit_heads(
        &self,
        tenants: Vec<TenantId>,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> Result<Vec<(ChainId, AuditChainHead)>, CallError> {
        let parts = self.groups().map(|shard| {
            let tenants = tenants.clone();
            async move {
                match self
                    .audit(AuditReadRequest::Heads { shard, tenants }, node, deadline)
                    .await
                {
                    Ok(AuditReadResponse::Heads(heads)) => Ok(heads),
                    Ok(_) => Err(CallError::Unknown),
                    Err(CallError::NotLeader { .. }) if node.is_some() => Ok(Vec::new()),
                    Err(error) => Err(error),
                }
            }
        });
        let mut heads = futures::future::try_join_all(parts).await?.concat();
        heads.sort_by_key(|(chain, _)| *chain);
        Ok(heads)
    }

    fn groups(&self) -> impl Iterator<Item = ShardId> {
        self.shard_map().shards_and_catalog()
    }
}
