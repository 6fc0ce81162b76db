//! Reads the rows of the catalog that [`Cluster::catalog_snapshot`] omits.

use std::io;

use actors::id::TenantId;
use actors::ports::CallError;

use super::FailoverBaseline;
use crate::api::ErasureRecord;
use crate::audit::chains::AuditChainState;
use crate::audit::mirror::{self, ChainSegment, SegmentStart};
use crate::audit::AuditChainKind;
use crate::catalog::erasure_records;
use crate::catalog::tenant_documents::{DocumentChanges, DocumentHashes, DocumentKey};
use crate::handle::Cluster;
use crate::raft::group::RaftGroup;

/// This node's replica of the catalog, which may be stale.
pub struct LocalCatalog<'a> {
    cluster: &'a Cluster,
    group: &'a RaftGroup,
}

impl Cluster {
    /// Fails during early startup and in quarantine.
    pub fn local_catalog(&self) -> Result<LocalCatalog<'_>, CallError> {
        let group = self.running.service.catalog.get().ok_or(CallError::Unknown)?;
        Ok(LocalCatalog { cluster: self, group })
    }
}

impl LocalCatalog<'_> {
    /// The approximate size of a page of documents or audit records.
    pub const PAGE_BYTES: usize = 1 << 20;

    /// The term in which this replica is the leader.
    pub fn led_term(&self) -> Option<u64> {
        let role = self.group.role();
        role.leading.then_some(role.term)
    }

    /// Confirms that this replica is the leader, and waits until it has applied all committed changes.
    pub async fn barrier(&self) -> Result<(), CallError> {
        let admin = self.cluster.running.service.admin.get().ok_or(CallError::Unknown)?;
        admin.sync_catalog().await
    }

    /// The next page of changes that turn `known` into the tenant's documents, for a stamp with `shards` shards.
    pub fn document_changes(
        &self,
        tenant: TenantId,
        shards: u16,
        known: &DocumentHashes,
        after: Option<&DocumentKey>,
    ) -> io::Result<DocumentChanges> {
        let snapshot = self.cluster.catalog_snapshot();
        snapshot.changes(&self.group.shared, (tenant, shards), (known, after), Self::PAGE_BYTES)
    }

    /// `None` if the chain has never had a record.
    pub fn audit_state(&self, tenant: TenantId, kind: AuditChainKind) -> io::Result<Option<AuditChainState>> {
        mirror::state(&self.group.shared, tenant, kind)
    }

    pub async fn audit_segment(
        &self,
        tenant: TenantId,
        kind: AuditChainKind,
        start: SegmentStart,
    ) -> Result<ChainSegment, CallError> {
        let shared = self.group.shared.clone();
        let read = move || mirror::segment(&shared, (tenant, kind), start, LocalCatalog::PAGE_BYTES);
        self.cluster.scan(read).await
    }

    /// The erasures of all tenants, including finished ones.
    pub fn erasures(&self) -> io::Result<Vec<ErasureRecord>> {
        erasure_records::all(&self.group.shared, false)
    }

    pub fn failover_baseline(&self, tenant: TenantId) -> io::Result<FailoverBaseline> {
        FailoverBaseline::read(&self.group.shared, tenant)
    }

    /// The baseline of the first takeover since the last complete recovery, and its epoch, or 0 if that is unknown.
    pub fn first_failover_baseline(&self, tenant: TenantId) -> io::Result<(u64, FailoverBaseline)> {
        FailoverBaseline::read_first(&self.group.shared, tenant)
    }
}
