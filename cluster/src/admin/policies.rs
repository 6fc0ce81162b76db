//! Shared access policies, as their tenant's operators change and read them.

use actors::id::TenantId;
use serde::{Deserialize, Serialize};

use super::{rejected, AdminError, AdminRejectionKind, AdminRequest, CatalogAdmin};
use crate::catalog::policy::{is_valid_name, POLICIES_MAX, POLICIES_TOTAL_MAX};
use crate::catalog::{AccessChange, AccessPolicy, CatalogCommand, PolicyChange};

/// As it is stored; `None`: it is no more.
pub type StoredPolicy = Option<Box<AccessPolicy>>;

/// Its time is set here.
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
                let rule = "a policy's name has 1 to 64 letters, digits and -._";
                return Err(rejected(AdminRejectionKind::Invalid, rule));
            }
            (PolicyChange::Create { .. }, None) if !access.has_capacity_for_policy(tenant) => {
                let reason = format!(
                    "there are {POLICIES_MAX} policies of the tenant already, or {POLICIES_TOTAL_MAX} of all; delete some"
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
        match creates {
            true => Err(rejected(
                AdminRejectionKind::Conflict,
                format!("there is a policy {name} already; renew its keys, or delete it first"),
            )),
            false => Err(not_found(&name)),
        }
    }
}

/// With its keys, which the audit log tells of before they are answered.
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
