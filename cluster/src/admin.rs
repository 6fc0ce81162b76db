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

use actors::audit::By;
use actors::id::{NodeId, ShardId, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use actors::shell::LivePolicy;
use actors::time::Clock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use definitions::DefinitionChanged;
pub use enrollments::{DropEnrollment, EnrollmentDropped, Enrollments, PutEnrollment, ReadEnrollments};
pub use erasures::ErasuresChanged;
pub use fair_share::check_image_share;
pub use images::ImageChanged;
pub use jobs::{CreateJob, JobCreated, JobSteered, PutConfiguration, SteerJob, Steering};
pub use nodes::{lacks_majority, Admitted, Newcomer, Rebalance, Rebalancing, Remove, Removing};
pub use policies::{ReadPolicy, StoredPolicy};
pub use tokens::{
    AddApiToken, AddFirstApiToken, ApiTokenAdded, CreateToken, RevokeApiToken, RevokeToken, TokenCreated, TokenRevoked,
    TOKEN_LIFE_MS,
};

use crate::audit::{Asked, Kind, Note};
use crate::catalog::{
    write_catalog, Access, Catalog, CatalogCommand, DefinitionChange, Definitions, ErasureChange, ImageChange, Images,
    Jobs, PolicyChange, Tenant, TenantChange, Tenants,
};
use crate::one_of::one_of;
use crate::raft::group::{Group, ProposeError};
use crate::transport::Nonces;

/// Attempts at a change that others keep getting ahead of.
const ATTEMPTS: usize = 20;

/// What somebody asks of the cluster as a whole; its fields are what is sent.
pub trait AdminRequest: Into<AdminAsk> {
    type Done: Into<AdminDone> + TryFrom<AdminDone, Error = AdminDone>;

    /// Decides it where the catalog is led, on a catalog that is up to date.
    fn decide(self, admin: &Admin) -> impl Future<Output = Result<Self::Done, AdminError>> + Send;
}

macro_rules! requests {
    ($($name:ident($request:ty),)*) => {
        one_of! {
            /// Any [`AdminRequest`].
            AdminAsk { $($name($request),)* }
        }

        impl AdminAsk {
            async fn decide(self, admin: &Admin) -> Result<AdminDone, AdminError> {
                match self {
                    $(Self::$name(request) => request.decide(admin).await.map(AdminDone::from),)*
                }
            }
        }
    };
}

requests! {
    Admit(Newcomer),
    Remove(Remove),
    Rebalance(Rebalance),
    CreateToken(CreateToken),
    RevokeToken(RevokeToken),
    PutEnrollment(PutEnrollment),
    DropEnrollment(DropEnrollment),
    ReadEnrollments(ReadEnrollments),
    AddApiToken(AddApiToken),
    RevokeApiToken(RevokeApiToken),
    ChangeTenant(TenantChange),
    AddFirstApiToken(AddFirstApiToken),
    ChangePolicy(PolicyChange),
    ReadPolicy(ReadPolicy),
    CreateJob(Box<CreateJob>),
    SteerJob(SteerJob),
    ChangeImage(ImageChange),
    ChangeDefinition(Box<DefinitionChange>),
    ChangeErasures(ErasureChange),
}

one_of! {
    /// What came of any [`AdminRequest`].
    AdminDone {
        Admitted(Admitted),
        Removing(Removing),
        Rebalancing(Rebalancing),
        TokenCreated(TokenCreated),
        TokenRevoked(TokenRevoked),
        Enrollments(Enrollments),
        EnrollmentDropped(EnrollmentDropped),
        ApiTokenAdded(ApiTokenAdded),
        TenantChanged(Box<Tenant>),
        Policy(StoredPolicy),
        JobCreated(JobCreated),
        JobSteered(JobSteered),
        Image(ImageChanged),
        Definition(Box<DefinitionChanged>),
        Erasures(ErasuresChanged),
    }
}

impl AdminAsk {
    /// Whether a late first attempt could undo, or do again, what somebody saw done since.
    pub fn acts_twice(&self) -> bool {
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
pub struct Denied {
    pub kind: DeniedKind,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeniedKind {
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

fn denied(kind: DeniedKind, reason: impl Into<String>) -> AdminError {
    AdminError::Denied(Denied {
        kind,
        reason: reason.into(),
    })
}

pub enum AdminError {
    Denied(Denied),
    Call(CallError),
}

impl From<CallError> for AdminError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

/// Works where the catalog is led.
#[derive(Clone)]
pub struct Admin {
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub access: watch::Receiver<Arc<Access>>,
    pub tenants: watch::Receiver<Arc<Tenants>>,
    pub images: watch::Receiver<Arc<Images>>,
    /// The feature level that is used.
    pub level: watch::Receiver<Level>,
    pub jobs: watch::Receiver<Arc<Jobs>>,
    pub definitions: watch::Receiver<Arc<Definitions>>,
    /// The catalog's; not open yet at the very start, and never in quarantine.
    pub group: Arc<OnceLock<Group>>,
    /// Whether a node runs and is heard, this one included.
    pub is_connected: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
    pub clock: Arc<dyn Clock>,
    /// Chance for tokens.
    pub nonces: Nonces,
    pub policy: LivePolicy,
    /// Held from the check of a tenant's share until the change is applied, so that concurrent requests cannot exceed it.
    pub share_lock: Arc<tokio::sync::Mutex<()>>,
    /// Who asks; what is changed for nobody is not audited.
    pub by: Option<By>,
}

impl Admin {
    /// The same, for somebody whose changes the audit log shall tell of.
    #[must_use]
    pub fn on_behalf_of(&self, by: By) -> Self {
        Self {
            by: Some(by),
            ..self.clone()
        }
    }

    /// Writes notes into the audit log; written twice they stand there twice.
    ///
    /// # Errors
    /// As [`Self::answer`].
    pub async fn note(&self, notes: Vec<Note>) -> Result<(), CallError> {
        let command = CatalogCommand::Noted {
            at: self.clock.now(),
            keep: self.policy.get().audit_keep(),
            notes,
        };
        // A note is no change that anybody asked for.
        self.propose(&command).await.map(drop)
    }

    /// Whoever is shown secrets is recorded first.
    async fn note_shown(&self, tenant: TenantId, object: String) -> Result<(), CallError> {
        let Some(by) = self.by.clone() else { return Ok(()) };
        let now = self.clock.now();
        let note = Note {
            tenant,
            kind: Kind::Read,
            by,
            object,
            before: String::new(),
            after: String::new(),
            since: now,
            until: now,
            count: 1,
        };
        self.note(vec![note]).await
    }

    /// # Errors
    /// `NotLeader` or `Unknown` when the catalog could not be written; what was denied is no error.
    pub async fn answer(&self, ask: AdminAsk) -> Result<Result<AdminDone, Denied>, CallError> {
        // Decides on nothing that is out of date.
        self.up_to_date().await?;
        let decided = async {
            if !ask.uses_shared_limit() {
                return ask.decide(self).await;
            }
            let _exclusive = self.share_lock.lock().await;
            ask.check_share(self)?;
            ask.decide(self).await
        };
        match decided.await {
            Ok(done) => Ok(Ok(done)),
            Err(AdminError::Denied(denied)) => Ok(Err(denied)),
            Err(AdminError::Call(error)) => Err(error),
        }
    }

    /// # Errors
    /// This node does not lead the catalog.
    pub async fn up_to_date(&self) -> Result<(), CallError> {
        self.group()?.read_index().await.map_err(|leader| CallError::NotLeader {
            shard: ShardId::CATALOG,
            leader,
        })
    }

    fn group(&self) -> Result<Group, CallError> {
        let unknown = CallError::NotLeader {
            shard: ShardId::CATALOG,
            leader: None,
        };
        self.group.get().cloned().ok_or(unknown)
    }

    pub fn now(&self) -> Arc<Catalog> {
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
                asked: Box::new(Asked {
                    by: by.clone().bounded(),
                    at: self.clock.now(),
                    keep: self.policy.get().audit_keep(),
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
            Err(ProposeError::NotNow) => Err(CallError::NotLeader {
                shard: ShardId::CATALOG,
                leader: None,
            }),
            Err(ProposeError::Unknown) => Err(CallError::Unknown),
        }
    }
}
