//! Operators' requests about the whole cluster, decided by the leader of the catalog: nodes that join and leave,
//! and the placement of replicas.
//!
//! Each change is decided on one epoch and written only if that is still the present one.

mod definitions;
mod enrollments;
mod erasures;
mod fair_share;
mod images;
mod jobs;
mod nodes;
mod policies;
mod tenants;
mod tokens;

use std::future::Future;
use std::sync::{Arc, OnceLock};

use actors::audit::AuditOrigin;
use actors::id::{NodeId, ShardId, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use actors::shell::LivePolicy;
use actors::time::Clock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use definitions::DefinitionChanged;
pub use enrollments::{DeleteEnrollment, EnrollmentDeleted, Enrollments, PutEnrollment, ReadEnrollments};
pub use erasures::ErasuresChanged;
pub use fair_share::check_image_share;
pub use images::ImageChanged;
pub use jobs::{ControlJob, CreateJob, JobControlAction, JobControlled, JobCreated, PutConfiguration};
pub use nodes::{
    lacks_majority, NodeAdmitted, NodeJoinRequest, NodeRemovalStarted, RebalanceReplicas, RebalanceStarted, RemoveNode,
};
pub use policies::{ReadPolicy, StoredPolicy};
pub use tokens::{
    AddApiToken, AddFirstApiToken, ApiTokenAdded, CreateToken, RevokeApiToken, RevokeToken, TokenCreated, TokenRevoked,
    JOIN_TOKEN_LIFETIME_MS,
};

use crate::audit::{AuditContext, AuditEvent, AuditRecordKind};
use crate::catalog::{
    write_catalog, AccessControl, Catalog, CatalogCommand, DefinitionChange, Definitions, ErasureChange, ImageChange,
    ImageRegistry, JobRegistry, PolicyChange, TenantChange, TenantRecord, Tenants,
};
use crate::one_of::one_of;
use crate::raft::group::{ProposeError, RaftGroup};
use crate::transport::NonceSource;

/// Attempts at a change that others keep getting ahead of.
const ATTEMPTS_MAX: usize = 20;

/// What somebody asks of the cluster as a whole; its fields are what is sent.
pub trait AdminRequest: Into<AnyAdminRequest> {
    type Response: Into<AnyAdminResponse> + TryFrom<AnyAdminResponse, Error = AnyAdminResponse>;

    /// Decides it where the catalog is led, on a catalog that is up to date.
    fn decide(self, admin: &CatalogAdmin) -> impl Future<Output = Result<Self::Response, AdminError>> + Send;
}

macro_rules! requests {
    ($($name:ident($request:ty),)*) => {
        one_of! {
            /// Any [`AdminRequest`].
            AnyAdminRequest { $($name($request),)* }
        }

        impl AnyAdminRequest {
            async fn decide(self, admin: &CatalogAdmin) -> Result<AnyAdminResponse, AdminError> {
                match self {
                    $(Self::$name(request) => request.decide(admin).await.map(AnyAdminResponse::from),)*
                }
            }
        }
    };
}

requests! {
    Admit(NodeJoinRequest),
    Remove(RemoveNode),
    Rebalance(RebalanceReplicas),
    CreateToken(CreateToken),
    RevokeToken(RevokeToken),
    PutEnrollment(PutEnrollment),
    DropEnrollment(DeleteEnrollment),
    ReadEnrollments(ReadEnrollments),
    AddApiToken(AddApiToken),
    RevokeApiToken(RevokeApiToken),
    ChangeTenant(TenantChange),
    AddFirstApiToken(AddFirstApiToken),
    ChangePolicy(PolicyChange),
    ReadPolicy(ReadPolicy),
    CreateJob(Box<CreateJob>),
    SteerJob(ControlJob),
    ChangeImage(ImageChange),
    ChangeDefinition(Box<DefinitionChange>),
    ChangeErasures(ErasureChange),
}

one_of! {
    /// What came of any [`AdminRequest`].
    AnyAdminResponse {
        Admitted(NodeAdmitted),
        Removing(NodeRemovalStarted),
        Rebalancing(RebalanceStarted),
        TokenCreated(TokenCreated),
        TokenRevoked(TokenRevoked),
        Enrollments(Enrollments),
        EnrollmentDropped(EnrollmentDeleted),
        ApiTokenAdded(ApiTokenAdded),
        TenantChanged(Box<TenantRecord>),
        Policy(StoredPolicy),
        JobCreated(JobCreated),
        JobSteered(JobControlled),
        Image(ImageChanged),
        Definition(Box<DefinitionChanged>),
        Erasures(ErasuresChanged),
    }
}

impl AnyAdminRequest {
    /// Whether a late first attempt could undo, or do again, what somebody saw done since.
    pub fn is_retry_unsafe(&self) -> bool {
        matches!(
            self,
            Self::CreateToken(_)
                | Self::RevokeToken(_)
                | Self::RevokeApiToken(_)
                | Self::PutEnrollment(_)
                | Self::DropEnrollment(_)
                | Self::ChangeTenant(_)
                | Self::ChangePolicy(_)
                | Self::CreateJob(_)
                | Self::SteerJob(_)
                | Self::ChangeImage(_)
                | Self::ChangeDefinition(_)
        )
    }
}

/// Why nothing was done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct AdminRejection {
    pub kind: AdminRejectionKind,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRejectionKind {
    /// There is no such node, token, group or tenant.
    NotFound,
    /// It would break a promise of the cluster as it is now.
    Conflict,
    /// The token does not admit anyone.
    Forbidden,
    /// A value that no cluster would take.
    Invalid,
    /// It is not as the condition says.
    Stale,
}

fn rejected(kind: AdminRejectionKind, reason: impl Into<String>) -> AdminError {
    AdminError::Rejected(AdminRejection {
        kind,
        reason: reason.into(),
    })
}

pub enum AdminError {
    Rejected(AdminRejection),
    Call(CallError),
}

impl From<CallError> for AdminError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

/// Works where the catalog is led.
#[derive(Clone)]
pub struct CatalogAdmin {
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub access: watch::Receiver<Arc<AccessControl>>,
    pub tenants: watch::Receiver<Arc<Tenants>>,
    pub images: watch::Receiver<Arc<ImageRegistry>>,
    /// The feature level that is used.
    pub level: watch::Receiver<Level>,
    pub jobs: watch::Receiver<Arc<JobRegistry>>,
    pub definitions: watch::Receiver<Arc<Definitions>>,
    /// The catalog's; not open yet at the very start, and never in quarantine.
    pub group: Arc<OnceLock<RaftGroup>>,
    /// Whether a node runs and is heard, this one included.
    pub is_connected: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
    pub clock: Arc<dyn Clock>,
    /// Chance for tokens.
    pub nonces: NonceSource,
    pub policy: LivePolicy,
    /// Held from the check of a tenant's share until the change is applied, so that concurrent requests cannot exceed it.
    pub share_lock: Arc<tokio::sync::Mutex<()>>,
    /// Who asks; what is changed for nobody is not audited.
    pub by: Option<AuditOrigin>,
}

impl CatalogAdmin {
    /// The same, for somebody whose changes the audit log shall tell of.
    #[must_use]
    pub fn on_behalf_of(&self, by: AuditOrigin) -> Self {
        Self {
            by: Some(by),
            ..self.clone()
        }
    }

    /// Writes notes into the audit log; written twice they stand there twice.
    ///
    /// # Errors
    /// As [`Self::execute`].
    pub async fn append_audit(&self, notes: Vec<AuditEvent>) -> Result<(), CallError> {
        let command = CatalogCommand::AuditNotes {
            at: self.clock.now(),
            keep: self.policy.get().audit_retention(),
            notes,
        };
        // A note is no change that anybody asked for.
        self.propose(&command).await.map(drop)
    }

    /// Whoever is shown secrets is recorded first.
    async fn audit_secret_read(&self, tenant: TenantId, object: String) -> Result<(), CallError> {
        let Some(by) = self.by.clone() else { return Ok(()) };
        let now = self.clock.now();
        let record = AuditEvent {
            tenant,
            kind: AuditRecordKind::Read,
            by,
            object,
            before: String::new(),
            after: String::new(),
            since: now,
            until: now,
            count: 1,
        };
        self.append_audit(vec![record]).await
    }

    /// # Errors
    /// `NotLeader` or `Unknown` when the catalog could not be written; what was denied is no error.
    pub async fn execute(
        &self,
        request: AnyAdminRequest,
    ) -> Result<Result<AnyAdminResponse, AdminRejection>, CallError> {
        // Decides on nothing that is out of date.
        self.sync_catalog().await?;
        let decided = async {
            if !request.uses_shared_limit() {
                return request.decide(self).await;
            }
            let _exclusive = self.share_lock.lock().await;
            request.check_share(self)?;
            request.decide(self).await
        };
        match decided.await {
            Ok(response) => Ok(Ok(response)),
            Err(AdminError::Rejected(rejection)) => Ok(Err(rejection)),
            Err(AdminError::Call(error)) => Err(error),
        }
    }

    /// # Errors
    /// This node does not lead the catalog.
    pub async fn sync_catalog(&self) -> Result<(), CallError> {
        self.group()?.read_index().await.map_err(|leader| CallError::NotLeader {
            shard: ShardId::CATALOG,
            leader,
        })
    }

    fn group(&self) -> Result<RaftGroup, CallError> {
        let unknown = CallError::NotLeader {
            shard: ShardId::CATALOG,
            leader: None,
        };
        self.group.get().cloned().ok_or(unknown)
    }

    pub fn current_catalog(&self) -> Arc<Catalog> {
        self.catalog.borrow().clone()
    }

    /// Whether the change was accepted.
    ///
    /// # Errors
    /// `NotLeader`: nothing was changed; `Unknown`: it may have been.
    pub async fn write(&self, command: CatalogCommand) -> Result<bool, CallError> {
        let command = match &self.by {
            None => command,
            Some(by) => CatalogCommand::Audited {
                asked: Box::new(AuditContext {
                    by: by.clone().truncated(),
                    at: self.clock.now(),
                    keep: self.policy.get().audit_retention(),
                }),
                command: Box::new(command),
            },
        };
        self.propose(&command).await
    }

    async fn propose(&self, command: &CatalogCommand) -> Result<bool, CallError> {
        match write_catalog(&self.group()?, command).await {
            Ok(accepted) => Ok(accepted),
            Err(ProposeError::Rejected { leader }) => Err(CallError::NotLeader {
                shard: ShardId::CATALOG,
                leader,
            }),
            Err(ProposeError::LeaseExpired) => Err(CallError::NotLeader {
                shard: ShardId::CATALOG,
                leader: None,
            }),
            Err(ProposeError::Unknown) => Err(CallError::Unknown),
        }
    }
}
