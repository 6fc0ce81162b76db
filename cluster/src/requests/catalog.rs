//! Requests to the catalog leader, and to nodes that store part of the audit log.

use std::collections::BTreeSet;

use actors::audit::AuditOrigin;
use actors::id::{NodeId, ShardId};
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::protocol::RequestRejection;
use super::service::barrier;
use super::{NodeRequest, RequestService};
use crate::admin::{AdminRejection, AnyAdminRequest, AnyAdminResponse};
use crate::audit::{self, AuditEvent, AuditReadRequest, AuditReadResponse};
use crate::catalog::CatalogCommand;
use crate::freshness::FreshnessReport;

/// Changes the catalog without an audit record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeCatalog(pub CatalogCommand);

impl NodeRequest for ChangeCatalog {
    type Response = Result<(), RequestRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        accepted(service.admin()?.write(self.0).await?)
    }

    fn is_retry_unsafe(&self) -> bool {
        matches!(self.0, CatalogCommand::SetDraining { .. })
    }
}

/// Changes the catalog on behalf of a caller, who is recorded in the audit log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AuditedCatalogChange {
    pub by: Box<AuditOrigin>,
    pub command: Box<CatalogCommand>,
}

impl NodeRequest for AuditedCatalogChange {
    type Response = Result<(), RequestRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        accepted(service.admin()?.on_behalf_of(*self.by).write(*self.command).await?)
    }

    fn is_retry_unsafe(&self) -> bool {
        matches!(*self.command, CatalogCommand::SetDraining { .. })
    }
}

fn accepted(accepted: bool) -> Result<Result<(), RequestRejection>, CallError> {
    Ok(if accepted {
        Ok(())
    } else {
        Err(RequestRejection("the catalog rejected the change".into()))
    })
}

/// Returns the nodes that may hold a replica of the shard (linearizable read).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetShardHolders {
    pub shard: ShardId,
}

impl NodeRequest for GetShardHolders {
    type Response = BTreeSet<NodeId>;

    async fn handle(self, service: &RequestService) -> Result<BTreeSet<NodeId>, CallError> {
        let admin = service.admin()?;
        admin.sync_catalog().await?;
        let catalog = admin.current_catalog();
        let holders = catalog.placement(self.shard).map(|placement| placement.holders.clone());
        Ok(holders.unwrap_or_default())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AdminCall(pub AnyAdminRequest);

impl NodeRequest for AdminCall {
    type Response = Result<AnyAdminResponse, AdminRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        service.admin()?.execute(self.0).await
    }

    fn is_retry_unsafe(&self) -> bool {
        self.0.is_retry_unsafe()
    }
}

/// An admin request on behalf of a caller, who is recorded in the audit log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AuditedAdminCall {
    pub by: Box<AuditOrigin>,
    pub ask: Box<AnyAdminRequest>,
}

impl NodeRequest for AuditedAdminCall {
    type Response = Result<AnyAdminResponse, AdminRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        service.admin()?.on_behalf_of(*self.by).execute(*self.ask).await
    }

    fn is_retry_unsafe(&self) -> bool {
        self.ask.is_retry_unsafe()
    }
}

/// Appends audit records to the catalog group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WriteAuditRecords(pub Vec<AuditEvent>);

impl NodeRequest for WriteAuditRecords {
    type Response = ();

    async fn handle(self, service: &RequestService) -> Result<(), CallError> {
        service.admin()?.append_audit(self.0).await
    }
}

/// Reads the audit log, either from the group's leader or from this replica's applied state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadAudit {
    pub ask: AuditReadRequest,
    pub replica: bool,
}

impl NodeRequest for ReadAudit {
    type Response = AuditReadResponse;

    async fn handle(self, service: &RequestService) -> Result<AuditReadResponse, CallError> {
        let Self { ask: request, replica } = self;
        let shared = match request.shard() {
            ShardId::CATALOG => {
                let group = service.group(ShardId::CATALOG)?;
                if !replica {
                    service.admin()?.sync_catalog().await?;
                }
                group.shared.clone()
            }
            shard => {
                let handle = service.shard_handle(shard)?;
                if !replica {
                    barrier(&handle).await?;
                }
                handle.group.shared.clone()
            }
        };
        let rows = service.scan(move || match request {
            AuditReadRequest::Heads { tenants, .. } => audit::heads(&shared, &tenants).map(AuditReadResponse::Heads),
            AuditReadRequest::Page { chain, after, limit } => {
                audit::page(&shared, chain, after, limit).map(AuditReadResponse::Page)
            }
            AuditReadRequest::Find { search, .. } => {
                audit::find(&shared, &search, audit::AuditOrder::OldestFirst).map(AuditReadResponse::Found)
            }
            AuditReadRequest::FindNewest { search, .. } => {
                audit::find(&shared, &search, audit::AuditOrder::NewestFirst).map(AuditReadResponse::Found)
            }
        });
        rows.await
    }
}

/// Returns an index at which the catalog leader has applied everything committed before the request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetCatalogReadIndex;

impl NodeRequest for GetCatalogReadIndex {
    type Response = u64;

    async fn handle(self, service: &RequestService) -> Result<u64, CallError> {
        service.admin()?.sync_catalog().await?;
        Ok(service.group(ShardId::CATALOG)?.applied_index())
    }
}

/// How current the node's catalog is. Sent at every feature level, because a node that is behind may not know the
/// level; an older node does not answer, which counts as no information.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReportFreshness;

impl NodeRequest for ReportFreshness {
    type Response = FreshnessReport;

    async fn handle(self, service: &RequestService) -> Result<FreshnessReport, CallError> {
        Ok(service.freshness.report())
    }
}
