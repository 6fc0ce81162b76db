//! Manages enrollment groups, through which devices register themselves.

use actors::id::TenantId;
use serde::{Deserialize, Serialize};

use super::{rejected, AdminError, AdminRejectionKind, AdminRequest, CatalogAdmin};
use crate::catalog::enrollment::GROUPS_MAX;
use crate::catalog::{CatalogCommand, EnrollmentGroup};

/// Enrollment groups with their ids.
pub type Enrollments = Vec<(String, EnrollmentGroup)>;

/// Creates or replaces an enrollment group. With `if_version` 0, the group must not exist yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PutEnrollment {
    pub tenant: TenantId,
    pub id: String,
    pub group: Box<EnrollmentGroup>,
    pub if_version: Option<u64>,
}

impl AdminRequest for PutEnrollment {
    type Response = Enrollments;

    async fn decide(self, admin: &CatalogAdmin) -> Result<Enrollments, AdminError> {
        let Self {
            tenant,
            id,
            mut group,
            if_version,
        } = self;
        group
            .check(&id)
            .map_err(|reason| rejected(AdminRejectionKind::Invalid, reason))?;
        (group.created, group.updated) = (admin.clock.now(), admin.clock.now());
        let command = CatalogCommand::PutEnrollment {
            tenant,
            id: id.clone(),
            group,
            if_version,
        };
        if admin.write(command).await? {
            return admin.enrollments(tenant, Some(id));
        }
        let limits = admin.limits();
        if !admin.current_catalog().has_capacity_for_group(tenant, &id, limits) {
            let total_max = limits.enrollment_groups_max;
            let reason = format!(
                "the limit of {GROUPS_MAX} enrollment groups per tenant, or {total_max} per cluster, is \
                 reached; delete some"
            );
            return Err(rejected(AdminRejectionKind::Conflict, reason));
        }
        let reason = format!("the version of enrollment group {id} does not match the precondition; read it again");
        Err(rejected(AdminRejectionKind::Stale, reason))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteEnrollment {
    pub tenant: TenantId,
    pub id: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrollmentDeleted;

impl AdminRequest for DeleteEnrollment {
    type Response = EnrollmentDeleted;

    async fn decide(self, admin: &CatalogAdmin) -> Result<EnrollmentDeleted, AdminError> {
        let Self { tenant, id } = self;
        let command = CatalogCommand::DropEnrollment { tenant, id: id.clone() };
        if admin.write(command).await? {
            return Ok(EnrollmentDeleted);
        }
        Err(rejected(
            AdminRejectionKind::NotFound,
            format!("there is no enrollment group {id}"),
        ))
    }
}

/// Reads one enrollment group of the tenant, or all of them, from the up-to-date catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadEnrollments {
    pub tenant: TenantId,
    pub id: Option<String>,
}

impl AdminRequest for ReadEnrollments {
    type Response = Enrollments;

    async fn decide(self, admin: &CatalogAdmin) -> Result<Enrollments, AdminError> {
        let Self { tenant, id } = self;
        let object = id
            .as_ref()
            .map_or("enrollments".to_owned(), |id| format!("enrollment {id}"));
        let found = admin.enrollments(tenant, id)?;
        admin.audit_secret_read(tenant, object).await?;
        Ok(found)
    }
}

impl CatalogAdmin {
    fn enrollments(&self, tenant: TenantId, id: Option<String>) -> Result<Enrollments, AdminError> {
        let catalog = self.current_catalog();
        let is_requested = |existing: &str| id.as_deref().is_none_or(|id| id == existing);
        let found = catalog.groups_of(tenant).filter(|(existing, _)| is_requested(existing));
        let found: Vec<_> = found.map(|(id, group)| (id.to_owned(), group.clone())).collect();
        match (&id, found.is_empty()) {
            (Some(id), true) => Err(rejected(
                AdminRejectionKind::NotFound,
                format!("there is no enrollment group {id}"),
            )),
            _ => Ok(found),
        }
    }
}
