//! Changes and reads the shared access policies of a tenant.

use actors::id::TenantId;
use serde::{Deserialize, Serialize};

use super::{rejected, AdminError, AdminRejectionKind, AdminRequest, CatalogAdmin};
use crate::catalog::policy::{is_valid_name, POLICIES_MAX, POLICIES_TOTAL_MAX};
use crate::catalog::{AccessChange, AccessPolicy, CatalogCommand, PolicyChange};

/// The stored policy; `None` if it was deleted.
pub type StoredPolicy = Option<Box<AccessPolicy>>;

/// The leader sets the time.
impl AdminRequest for PolicyChange {
    type Response = StoredPolicy;

    async fn decide(self, admin: &CatalogAdmin) -> Result<StoredPolicy, AdminError> {
        let change = self.with_requester(admin.clock.now(), admin.by.as_ref());
        let (tenant, name) = change.target();
        let name = name.to_owned();
        let access = admin.access.borrow().clone();
        let existing = access.policy(tenant, &name);
        match (&change, existing) {
            (PolicyChange::Create { .. }, _) if !is_valid_name(&name) => {
                let rule = "a policy name must have 1 to 64 letters, digits and -._";
                return Err(rejected(AdminRejectionKind::Invalid, rule));
            }
            (PolicyChange::Create { .. }, None) if !access.has_capacity_for_policy(tenant) => {
                let reason = format!(
                    "the limit of {POLICIES_MAX} policies per tenant, or {POLICIES_TOTAL_MAX} per cluster, is \
                     reached; delete some"
                );
                return Err(rejected(AdminRejectionKind::Conflict, reason));
            }
            (PolicyChange::Renew { .. } | PolicyChange::Delete { .. }, None) => return Err(not_found(&name)),
            _ => {}
        }
        let creates = matches!(change, PolicyChange::Create { .. });
        if admin
            .write(CatalogCommand::Access(AccessChange::Policy(change)))
            .await?
        {
            return Ok(admin.policy(tenant, &name).map(Box::new));
        }
        if creates {
            Err(rejected(
                AdminRejectionKind::Conflict,
                format!("policy {name} already exists; renew its keys, or delete it first"),
            ))
        } else {
            Err(not_found(&name))
        }
    }
}

/// Reads a policy including its keys. The read is audited before the keys are returned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadPolicy {
    pub tenant: TenantId,
    pub name: String,
}

impl AdminRequest for ReadPolicy {
    type Response = StoredPolicy;

    async fn decide(self, admin: &CatalogAdmin) -> Result<StoredPolicy, AdminError> {
        let Self { tenant, name } = self;
        let policy = admin.policy(tenant, &name).ok_or_else(|| not_found(&name))?;
        admin.audit_secret_read(tenant, format!("policy {name}")).await?;
        Ok(Some(Box::new(policy)))
    }
}

impl CatalogAdmin {
    fn policy(&self, tenant: TenantId, name: &str) -> Option<AccessPolicy> {
        self.access.borrow().policy(tenant, name).cloned()
    }
}

fn not_found(name: &str) -> AdminError {
    rejected(AdminRejectionKind::NotFound, format!("there is no policy {name}"))
}
