//! Per-tenant shares of the catalog's cluster-wide limits.
//!
//! The catalog's leader checks them before it proposes a change. The state machine does not, so that replicas of every
//! version apply the log identically.

use actors::id::TenantId;

use super::{rejected, AdminError, AdminRejectionKind, AnyAdminRequest, CatalogAdmin};
use crate::catalog::access::TENANT_TOKENS_TOTAL_MAX;
use crate::catalog::enrollment::GROUPS_TOTAL_MAX;
use crate::catalog::images::IMAGES_MAX;
use crate::catalog::policy::POLICIES_TOTAL_MAX;
use crate::catalog::{ImageChange, ImageRegistry, PolicyChange, Tenants};
use crate::quota::{Resource, ShareExceeded, SharedLimit};

impl AnyAdminRequest {
    /// Whether the request may add to a limit that all tenants share.
    pub(super) fn uses_shared_limit(&self) -> bool {
        matches!(
            self,
            Self::AddApiToken(_)
                | Self::PutEnrollment(_)
                | Self::ChangePolicy(PolicyChange::Create { .. })
                | Self::ChangeImage(ImageChange::Add { .. })
        )
    }

    /// Replacing or repeating an existing entry needs no capacity and always passes.
    pub(super) fn check_share(&self, admin: &CatalogAdmin) -> Result<(), AdminError> {
        let tenants = admin.tenants.borrow().clone();
        let access = admin.access.borrow().clone();
        let catalog = admin.current_catalog();
        let checked = match self {
            Self::AddApiToken(add) if !access.tokens.contains_key(&add.id) => {
                let now = admin.clock.now();
                let valid = access.tokens.values().filter(|token| token.expires > now);
                let owners = valid.filter_map(|token| token.tenant);
                let limit = (Resource::ApiTokens, TENANT_TOKENS_TOTAL_MAX, "the cluster's API tokens");
                let tenant = add.token.tenant;
                tenant.map_or(Ok(()), |tenant| check_one_more(&tenants, tenant, limit, owners))
            }
            Self::PutEnrollment(put) if !catalog.enrollments.contains_key(&(put.tenant, put.id.clone())) => {
                let owners = catalog.enrollments.keys().map(|(tenant, _)| *tenant);
                let limit = (
                    Resource::EnrollmentGroups,
                    GROUPS_TOTAL_MAX,
                    "the cluster's enrollment groups",
                );
                check_one_more(&tenants, put.tenant, limit, owners)
            }
            Self::ChangePolicy(PolicyChange::Create { tenant, name, .. }) if access.policy(*tenant, name).is_none() => {
                let owners = access.policies.keys().map(|(tenant, _)| *tenant);
                let limit = (
                    Resource::AccessPolicies,
                    POLICIES_TOTAL_MAX,
                    "the cluster's shared access policies",
                );
                check_one_more(&tenants, *tenant, limit, owners)
            }
            Self::ChangeImage(change) => {
                let images = admin.images.borrow().clone();
                // An invalid image is rejected for that reason instead.
                match images.validate(change) {
                    Ok(()) => check_image_share(&images, &tenants, change),
                    Err(_) => Ok(()),
                }
            }
            _ => Ok(()),
        };
        checked.map_err(|exceeded| rejected(AdminRejectionKind::Conflict, format!("{exceeded}; remove some")))
    }
}

/// Checks the tenant's share of the number of firmware images and of their bytes.
pub fn check_image_share(images: &ImageRegistry, tenants: &Tenants, change: &ImageChange) -> Result<(), ShareExceeded> {
    let ImageChange::Add {
        tenant,
        id,
        image,
        bytes_max,
    } = change
    else {
        return Ok(());
    };
    if images.get(*tenant, *id).is_some() {
        return Ok(());
    }
    let owners = images.by_id.keys().map(|(tenant, _)| *tenant);
    let limit = (Resource::Images, IMAGES_MAX, "the cluster's firmware images");
    check_one_more(tenants, *tenant, limit, owners)?;
    // A file shared by several tenants is stored once, and is charged to the tenant that added it first.
    let mut entries: Vec<_> = images.by_id.iter().collect();
    entries.sort_by_key(|((_, id), image)| (*id, image.added));
    entries.dedup_by_key(|((_, id), _)| *id);
    let usage = entries.iter().map(|((tenant, _), image)| (*tenant, image.size));
    let is_stored = images.owners(*id).next().is_some();
    let limit = SharedLimit::new(*bytes_max);
    if is_stored || limit.admit(Resource::ImageBytes, tenants, (*tenant, image.size), usage) {
        Ok(())
    } else {
        Err(ShareExceeded("the storage for firmware images (artifacts.bytes_max)"))
    }
}

/// Checks that the tenant may add one entry. `owners` yields the tenant of each existing entry.
fn check_one_more(
    tenants: &Tenants,
    tenant: TenantId,
    (resource, limit, description): (Resource, usize, &'static str),
    owners: impl Iterator<Item = TenantId>,
) -> Result<(), ShareExceeded> {
    let usage = owners.map(|owner| (owner, 1));
    if SharedLimit::new(limit as u64).admit(resource, tenants, (tenant, 1), usage) {
        Ok(())
    } else {
        Err(ShareExceeded(description))
    }
}
