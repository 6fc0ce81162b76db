//! Stores and deletes definitions of any kind for a caller, with its precondition and an audit record. The catalog
//! leader enforces the feature level and the limits.

use actors::audit::AuditOrigin;
use actors::ports::CallError;
use cluster::admin::{AdminRejection, AdminRejectionKind, AnyAdminResponse};
use cluster::catalog::definitions::DefinitionRefusal;
use cluster::catalog::{
    Definition, DefinitionChange, DefinitionDraft, DefinitionKey, DefinitionKind, DefinitionType, StoredDefinition,
};
use cluster::requests::alarms::AwaitRules;
use futures::future::{join_all, LocalBoxFuture};

use crate::{TenantCallError, TenantClient};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionCondition {
    Exists,
    /// 0 means that the definition must not exist.
    Equals(u64),
}

#[derive(Debug, thiserror::Error)]
pub enum DefinitionError {
    #[error("{0}")]
    Invalid(String),
    /// A limit is reached, or the cluster does not support the definition.
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    PreconditionFailed(String),
    #[error("{}", DefinitionRefusal::Missing)]
    Missing(DefinitionKind),
    #[error("this node's catalog is not current")]
    StaleCatalog,
    #[error(transparent)]
    Call(#[from] TenantCallError),
}

pub struct DefinitionWriter<'a> {
    pub client: TenantClient<'a>,
    pub by: AuditOrigin,
    pub condition: Option<RevisionCondition>,
}

impl DefinitionWriter<'_> {
    pub async fn put<T: DefinitionType>(
        &self,
        draft: DefinitionDraft<T>,
    ) -> Result<StoredDefinition<T>, DefinitionError> {
        let if_revision = self.check::<T>(draft.name()).await?;
        self.commit(draft, if_revision).await
    }

    /// The first half of [`Self::put`]: checks the condition against the current catalog. Returns the revision to pass
    /// to [`Self::commit`], or `None` without a condition.
    pub async fn check<T: DefinitionType>(&self, name: &str) -> Result<Option<u64>, DefinitionError> {
        self.check_key(T::key(self.client.tenant, name)).await
    }

    /// The second half of [`Self::put`]. The catalog compares the revision atomically with the write.
    pub async fn commit<T: DefinitionType>(
        &self,
        draft: DefinitionDraft<T>,
        if_revision: Option<u64>,
    ) -> Result<StoredDefinition<T>, DefinitionError> {
        let name = draft.name().to_owned();
        let record = self.change(draft.into_change(self.client.tenant, if_revision)).await?;
        Ok(StoredDefinition::new(self.client.tenant, &name, record.into()))
    }

    pub async fn remove<T: DefinitionType>(&self, name: &str) -> Result<(), DefinitionError> {
        let if_revision = self.check::<T>(name).await?;
        let at = T::key(self.client.tenant, name);
        let change = DefinitionChange::remove(at, if_revision, self.client.backend.level());
        self.change(change).await.map(drop)
    }

    /// Waits until the shard leaders use this version of the definitions.
    pub async fn await_leaders(&self, version: u64) {
        let backend = self.client.backend;
        // A node that does not respond in time leads no shard.
        let timeout = AwaitRules::TIMEOUT.min(self.client.remaining());
        let mut nodes = backend.leaders();
        nodes.insert(backend.node());
        let wait = |node| backend.ask(node, AwaitRules(version).into(), timeout);
        join_all(nodes.into_iter().map(wait)).await;
    }

    async fn check_key(&self, at: DefinitionKey) -> Result<Option<u64>, DefinitionError> {
        let Some(condition) = self.condition else {
            return Ok(None);
        };
        let backend = self.client.backend;
        if !backend.sync_catalog(self.client.remaining()).await {
            return Err(DefinitionError::StaleCatalog);
        }
        let revision = backend.definitions().get(&at).map_or(0, |record| record.revision);
        Err(DefinitionError::PreconditionFailed(match condition {
            RevisionCondition::Exists if revision == 0 => format!("there is no {} {:?}", at.1.name(), at.2),
            RevisionCondition::Equals(expected) if expected != revision => DefinitionRefusal::Stale.to_string(),
            _ => return Ok(Some(revision)),
        }))
    }

    fn change(&self, change: DefinitionChange) -> LocalBoxFuture<'_, Result<Definition, DefinitionError>> {
        Box::pin(async move {
            let backend = self.client.backend;
            let kind = change.key().1;
            // A catalog leader of an earlier release cannot decode the request, and so cannot reject it.
            let lacks_level = || backend.level() < kind.properties().level;
            if lacks_level() && backend.sync_catalog(self.client.remaining()).await && lacks_level() {
                let reason = "not every node supports this feature yet; complete the upgrade with `holdfast cluster \
                     upgrade --finish`";
                return Err(DefinitionError::Conflict(reason.to_owned()));
            }
            let awaits_leaders = kind.awaits_leaders() && matches!(change, DefinitionChange::Put { .. });
            let call = backend.admin(Some(self.by.clone()), Box::new(change).into(), self.client.remaining());
            let record = match self.client.finish(call).await.map_err(TenantCallError::Write)? {
                Ok(AnyAdminResponse::Definition(changed)) => changed.definition,
                Ok(_) => return Err(TenantCallError::Write(CallError::Unknown).into()),
                Err(rejection) => return Err(rejected(kind, rejection)),
            };
            if awaits_leaders {
                self.await_leaders(record.revision).await;
            }
            Ok(record)
        })
    }
}

fn rejected(kind: DefinitionKind, rejection: AdminRejection) -> DefinitionError {
    match rejection.kind {
        AdminRejectionKind::NotFound => DefinitionError::Missing(kind),
        AdminRejectionKind::Stale => DefinitionError::PreconditionFailed(rejection.reason),
        AdminRejectionKind::Invalid => DefinitionError::Invalid(rejection.reason),
        AdminRejectionKind::Conflict | AdminRejectionKind::Forbidden => DefinitionError::Conflict(rejection.reason),
    }
}
