//! Creates and updates tenants.

use actors::ports::CallError;

use super::{rejected, AdminError, AdminRejectionKind, AdminRequest, CatalogAdmin};
use crate::catalog::tenants::TenantRefusal;
use crate::catalog::{CatalogCommand, TenantChange, TenantRecord};

/// The leader sets the time. The response is the stored tenant.
impl AdminRequest for TenantChange {
    type Response = Box<TenantRecord>;

    async fn decide(self, admin: &CatalogAdmin) -> Result<Box<TenantRecord>, AdminError> {
        let mut change = self;
        let (TenantChange::Create { name, at, .. } | TenantChange::Set { name, at, .. }) = &mut change;
        *at = admin.clock.now();
        let name = name.clone();
        if matches!(change, TenantChange::Create { .. }) {
            admin.check_tenant_name_is_free(&name)?;
        }
        // Validate first, because a rejection by the state machine carries no reason.
        let tenants = admin.tenants.borrow().clone();
        tenants.with_change(&change).map_err(to_admin_error)?;
        if !admin.write(CatalogCommand::Tenants(change)).await? {
            let reason =
                format!("tenant {name} was changed concurrently, or one of its names was taken; read it again");
            return Err(rejected(AdminRejectionKind::Stale, reason));
        }
        let changed = admin.tenants.borrow().by_name(&name).cloned();
        let changed = changed.ok_or(AdminError::Call(CallError::Unknown))?;
        Ok(Box::new(changed))
    }
}

fn to_admin_error(refusal: TenantRefusal) -> AdminError {
    let kind = match refusal {
        TenantRefusal::Missing(_) => AdminRejectionKind::NotFound,
        TenantRefusal::Stale(_) => AdminRejectionKind::Stale,
        TenantRefusal::Taken(_) => AdminRejectionKind::Conflict,
        TenantRefusal::Invalid(_) => AdminRejectionKind::Invalid,
    };
    rejected(kind, refusal.to_string())
}
