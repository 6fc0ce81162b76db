//! Cluster-wide administrative requests, decided by the catalog leader: node membership, replica placement, tenants,
//! tokens, jobs and other catalog contents.
//!
//! A placement change is decided against one epoch and is written only if that epoch is still current.

mod definitions;
mod enrollments;
mod erasures;
mod fair_share;
mod hosts;
mod images;
mod jobs;
mod nodes;
mod policies;
mod tenants;
mod test_runs;
mod tokens;

use std::future::Future;
use std::sync::{Arc, OnceLock};

use actors::audit::AuditOrigin;
use actors::id::{NodeId, ShardId, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use actors::shell::LivePolicy;
use actors::time::Clock;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use definitions::DefinitionChanged;
pub use enrollments::{DeleteEnrollment, EnrollmentDeleted, Enrollments, PutEnrollment, ReadEnrollments};
pub use erasures::ErasuresChanged;
pub use fair_share::check_image_share;
pub use hosts::ReplaceNode;
pub use images::ImageChanged;
pub use jobs::{ControlJob, CreateJob, JobControlAction, JobControlled, JobCreated, PutConfiguration};
pub(crate) use nodes::target_placement;
pub use nodes::{
    lacks_majority, NodeAdmitted, NodeJoinRequest, NodeRemovalStarted, RebalanceReplicas, RebalanceStarted, RemoveNode,
    REPLICATION_RANGE,
};
pub use policies::{ReadPolicy, StoredPolicy};
pub use test_runs::{test_run_detail, TestLeaseAges, TestLeaseRequest};
pub use tokens::{
    AddApiToken, AddFirstApiToken, ApiTokenAdded, CreateToken, RevokeApiToken, RevokeToken, TokenCreated, TokenRevoked,
    JOIN_TOKEN_LIFETIME_MS,
};

use crate::audit::{AuditContext, AuditEvent, AuditRecordKind};
use crate::catalog::{
    write_catalog, AccessControl, Catalog, CatalogCommand, CatalogLimits, DefinitionChange, Definitions, ErasureChange,
    ImageChange, ImageRegistry, JobRegistry, PolicyChange, TenantChange, TenantRecord, Tenants,
};
use crate::one_of::one_of;
use crate::raft::group::{ProposeError, RaftGroup};
use crate::transport::NonceSource;

/// Maximum attempts at a change that conflicts with concurrent changes.
const ATTEMPTS_MAX: usize = 20;

/// A cluster-wide administrative request. Its fields are sent to the catalog leader.
pub trait AdminRequest: Into<AnyAdminRequest> {
    type Response: Into<AnyAdminResponse> + TryFrom<AnyAdminResponse, Error = AnyAdminResponse>;

    /// Executes the request on the catalog leader, against an up-to-date catalog.
    fn decide(self, admin: &CatalogAdmin) -> impl Future<Output = Result<Self::Response, AdminError>> + Send;
}

macro_rules! requests {
    ($($name:ident($request:ty),)*) => {
        one_of! {
            /// Any [`AdminRequest`].
            AnyAdminRequest { $($name($request),)* }
        }

        impl AnyAdminRequest {
            /// Boxed, so that calling crates do not compile the handlers again.
            #[inline(never)]
            fn decide(self, admin: &CatalogAdmin) -> BoxFuture<'_, Result<AnyAdminResponse, AdminError>> {
                match self {
                    $(Self::$name(request) => Box::pin(async move {
                        request.decide(admin).await.map(AnyAdminResponse::from)
                    }),)*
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
    Replace(ReplaceNode),
    TestLease(TestLeaseRequest),
}

one_of! {
    /// The response to any [`AdminRequest`].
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
        TestLeases(TestLeaseAges),
    }
}

impl AnyAdminRequest {
    /// Whether a retry is unsafe: a delayed first attempt could undo or repeat a change that a client has already
    /// observed.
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

/// The reason why a request was rejected without effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct AdminRejection {
    pub kind: AdminRejectionKind,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRejectionKind {
    /// The node, token, group or tenant does not exist.
    NotFound,
    /// The request conflicts with the current state of the cluster.
    Conflict,
    /// The join token is not valid.
    Forbidden,
    /// A value is invalid regardless of the cluster's state.
    Invalid,
    /// A precondition failed.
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

/// Executes administrative requests on the catalog leader.
#[derive(Clone)]
pub struct CatalogAdmin {
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub access: watch::Receiver<Arc<AccessControl>>,
    pub tenants: watch::Receiver<Arc<Tenants>>,
    pub images: watch::Receiver<Arc<ImageRegistry>>,
    /// The active feature level.
    pub level: watch::Receiver<Level>,
    pub jobs: watch::Receiver<Arc<JobRegistry>>,
    pub definitions: watch::Receiver<Arc<Definitions>>,
    /// The catalog's Raft group. Unset early during startup, and on a quarantined node.
    pub group: Arc<OnceLock<RaftGroup>>,
    /// Whether a node, including this one, is running and reachable.
    pub is_connected: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
    pub clock: Arc<dyn Clock>,
    /// Source of randomness for tokens.
    pub nonces: NonceSource,
    pub policy: LivePolicy,
    pub freshness: Arc<crate::freshness::Freshness>,
    /// Held from the check of a tenant's share until the change is applied, so that concurrent requests cannot exceed it.
    pub share_lock: Arc<tokio::sync::Mutex<()>>,
    pub test_leases: Arc<crate::test_leases::TestLeases>,
    /// The caller. Changes without a caller are not audited.
    pub by: Option<AuditOrigin>,
}

impl CatalogAdmin {
    /// Returns a copy that attributes its changes to `by` in the audit log.
    #[must_use]
    pub fn on_behalf_of(&self, by: AuditOrigin) -> Self {
        Self {
            by: Some(by),
            ..self.clone()
        }
    }

    /// Appends records to the audit log. Not idempotent: a retry duplicates them.
    pub async fn append_audit(&self, notes: Vec<AuditEvent>) -> Result<(), CallError> {
        let command = CatalogCommand::AuditNotes {
            at: self.clock.now(),
            keep: self.policy.get().audit_retention(),
            notes,
        };
        // Writing an audit record is not itself audited.
        self.propose(&command).await.map(drop)
    }

    /// Records a read of secrets in the audit log before the secrets are returned.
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

    /// Executes a request. A rejection is returned as the inner error.
    ///
    /// # Errors
    /// `NotLeader` or `Unknown` if the catalog could not be written.
    pub async fn execute(
        &self,
        request: AnyAdminRequest,
    ) -> Result<Result<AnyAdminResponse, AdminRejection>, CallError> {
        // Never decide against a stale catalog.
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

    /// Waits until the local catalog is up to date (read index).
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

    fn limits(&self) -> CatalogLimits {
        CatalogLimits::at(*self.level.borrow())
    }

    pub fn current_catalog(&self) -> Arc<Catalog> {
        self.catalog.borrow().clone()
    }

    /// Proposes a change and returns whether the catalog accepted it.
    ///
    /// # Errors
    /// With `NotLeader` nothing was changed; with `Unknown` the change may have been applied.
    pub async fn write(&self, command: CatalogCommand) -> Result<bool, CallError> {
        let tenants = self.tenants.borrow().clone();
        let tenant = command.tenant(&tenants, &self.access.borrow());
        if tenant.is_some_and(|tenant| !self.freshness.writes.is_open(tenant)) {
            return Err(actors::device::Refusal::TenantInactive.into());
        }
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
            Err(ProposeError::Unknown) => Err(CallError::Unknown),
        }
    }
}
