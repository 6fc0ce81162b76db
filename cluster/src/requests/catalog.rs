//! Questions for the catalog's leader, and for whoever keeps a part of the audit log.

use std::collections::BTreeSet;

use actors::audit::By;
use actors::id::{NodeId, ShardId};
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::protocol::Refused;
use super::service::barrier;
use super::{Request, Service};
use crate::admin::{AdminAsk, AdminDone, Denied};
use crate::audit::{self, AuditAsk, AuditTold, Note};
use crate::catalog::CatalogCommand;
use crate::freshness::FreshnessReport;

/// A change of the catalog that nobody need be told of.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeCatalog(pub CatalogCommand);

impl Request for ChangeCatalog {
    type Answer = Result<(), Refused>;

    async fn answer(self, service: &Service) -> Result<Self::Answer, CallError> {
        accepted(service.admin()?.write(self.0).await?)
    }

    fn acts_twice(&self) -> bool {
        matches!(self.0, CatalogCommand::SetDraining { .. })
    }
}

/// The same, for somebody of whom the audit log shall tell.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeCatalogFor {
    pub by: Box<By>,
    pub command: Box<CatalogCommand>,
}

impl Request for ChangeCatalogFor {
    type Answer = Result<(), Refused>;

    async fn answer(self, service: &Service) -> Result<Self::Answer, CallError> {
        accepted(service.admin()?.on_behalf_of(*self.by).write(*self.command).await?)
    }

    fn acts_twice(&self) -> bool {
        matches!(*self.command, CatalogCommand::SetDraining { .. })
    }
}

fn accepted(accepted: bool) -> Result<Result<(), Refused>, CallError> {
    Ok(match accepted {
        true => Ok(()),
        false => Err(Refused("the catalog refused the change".into())),
    })
}

/// Who may have a replica of the shard, certainly not out of date.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Holders {
    pub shard: ShardId,
}

impl Request for Holders {
    type Answer = BTreeSet<NodeId>;

    async fn answer(self, service: &Service) -> Result<BTreeSet<NodeId>, CallError> {
        let admin = service.admin()?;
        admin.up_to_date().await?;
        let catalog = admin.now();
        let holders = catalog.placement(self.shard).map(|placement| placement.holders.clone());
        Ok(holders.unwrap_or_default())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AskAdmin(pub AdminAsk);

impl Request for AskAdmin {
    type Answer = Result<AdminDone, Denied>;

    async fn answer(self, service: &Service) -> Result<Self::Answer, CallError> {
        service.admin()?.answer(self.0).await
    }

    fn acts_twice(&self) -> bool {
        self.0.acts_twice()
    }
}

/// The same, for somebody of whom the audit log shall tell.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AskAdminFor {
    pub by: Box<By>,
    pub ask: Box<AdminAsk>,
}

impl Request for AskAdminFor {
    type Answer = Result<AdminDone, Denied>;

    async fn answer(self, service: &Service) -> Result<Self::Answer, CallError> {
        service.admin()?.on_behalf_of(*self.by).answer(*self.ask).await
    }

    fn acts_twice(&self) -> bool {
        self.ask.acts_twice()
    }
}

/// For the audit log, into the catalog's group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WriteNotes(pub Vec<Note>);

impl Request for WriteNotes {
    type Answer = ();

    async fn answer(self, service: &Service) -> Result<(), CallError> {
        service.admin()?.note(self.0).await
    }
}

/// What the audit log says: of the group's leader, or of this replica as it is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadAudit {
    pub ask: AuditAsk,
    pub replica: bool,
}

impl Request for ReadAudit {
    type Answer = AuditTold;

    async fn answer(self, service: &Service) -> Result<AuditTold, CallError> {
        let Self { ask, replica } = self;
        let shared = match ask.shard() {
            ShardId::CATALOG => {
                let group = service.group(ShardId::CATALOG)?;
                if !replica {
                    service.admin()?.up_to_date().await?;
                }
                group.shared.clone()
            }
            shard => {
                let handle = service.led(shard)?;
                if !replica {
                    barrier(&handle).await?;
                }
                handle.group.shared.clone()
            }
        };
        let rows = service.scan(move || match ask {
            AuditAsk::Heads { tenants, .. } => audit::heads(&shared, &tenants).map(AuditTold::Heads),
            AuditAsk::Page { chain, after, limit } => audit::page(&shared, chain, after, limit).map(AuditTold::Page),
            AuditAsk::Find { search, .. } => audit::find(&shared, &search).map(AuditTold::Found),
        });
        rows.await
    }
}

/// An index up to which the leader has applied all that was committed before.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HowFar;

impl Request for HowFar {
    type Answer = u64;

    async fn answer(self, service: &Service) -> Result<u64, CallError> {
        service.admin()?.up_to_date().await?;
        Ok(service.group(ShardId::CATALOG)?.applied_index())
    }
}

/// How current the node's catalog is. Sent at every feature level, because a node that is behind may not know the
/// level; an older node does not answer, which counts as no information.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReportFreshness;

impl Request for ReportFreshness {
    type Answer = FreshnessReport;

    async fn answer(self, service: &Service) -> Result<FreshnessReport, CallError> {
        Ok(service.freshness.report())
    }
}
