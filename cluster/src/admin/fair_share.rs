//! Per-tenant shares of the catalog's cluster-wide limits.
//!
//! The catalog's leader checks them before it proposes a change. The state machine does not, so that replicas of every
//! version apply the log identically.

use actors::id::TenantId;
use actors::time::Timestamp;

use super::{rejected, AdminError, AdminRejectionKind, AnyAdminRequest, CatalogAdmin};
use crate::catalog::images::IMAGES_MAX;
use crate::catalog::policy::POLICIES_TOTAL_MAX;
use crate::catalog::{ApiToken, ApiTokenTable, CatalogLimits, ImageChange, ImageRegistry, PolicyChange, Tenants};
use crate::quota::{Resource, ShareExceeded, SharedLimit};

impl AnyAdminRequest {
    /// Whether the request may add to a limit that all tenants share. The deletion of an image takes the same lock,
    /// because a concurrent upload can take the image from its test run.
    pub(super) fn uses_shared_limit(&self) -> bool {
        matches!(
            self,
            Self::AddApiToken(_)
                | Self::PutEnrollment(_)
                | Self::ChangePolicy(PolicyChange::Create { .. })
                | Self::ChangeImage(_)
        )
    }

    /// Replacing or repeating an existing entry needs no capacity and always passes.
    pub(super) fn check_share(&self, admin: &CatalogAdmin) -> Result<(), AdminError> {
        let tenants = admin.tenants.borrow().clone();
        let access = admin.access.borrow().clone();
        let catalog = admin.current_catalog();
        let checked = match self {
            Self::AddApiToken(add) if !access.tokens.contains_key(&add.id) => {
                check_token_share(&access.tokens, &tenants, &add.token, admin.limits(), admin.clock.now())
            }
            Self::PutEnrollment(put) if !catalog.enrollments.contains_key(&(put.tenant, put.id.clone())) => {
                let owners = catalog.enrollments.keys().map(|(tenant, _)| *tenant);
                let limit = (
                    Resource::EnrollmentGroups,
                    admin.limits().enrollment_groups_max,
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

/// Sign-ins and other tokens are counted separately, each against its own limit.
fn check_token_share(
    tokens: &ApiTokenTable,
    tenants: &Tenants,
    new: &ApiToken,
    limits: CatalogLimits,
    now: Timestamp,
) -> Result<(), ShareExceeded> {
    let Some(tenant) = new.tenant else { return Ok(()) };
    let is_sign_in = new.subject().is_some();
    let (limit, description) = if is_sign_in {
        (limits.sign_ins_max, "the cluster's sign-ins")
    } else {
        (limits.tenant_tokens_max, "the cluster's API tokens")
    };
    if SharedLimit::new(limit as u64).is_uncontended(tokens.len() as u64 + 1) {
        return Ok(());
    }
    let valid = tokens
        .values()
        .filter(|token| token.expires > now && token.subject().is_some() == is_sign_in);
    let owners = valid.filter_map(|token| token.tenant);
    check_one_more(tenants, tenant, (Resource::ApiTokens, limit, description), owners)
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

#[cfg(test)]
mod tests {
    use actors::level::Level;

    use super::*;
    use crate::catalog::{sign_ins, TenantChange, TenantSettings};

    #[test]
    fn a_tenant_leaves_tokens_and_sign_ins_for_another() {
        let create = TenantChange::Create {
            name: "busy".into(),
            settings: TenantSettings::default(),
            at: Timestamp(0),
        };
        let tenants = Tenants::default().with_change(&create).unwrap();
        let busy = tenants.by_name("busy").unwrap().id;
        let limits = CatalogLimits {
            tenant_tokens_max: 40,
            sign_ins_max: 8,
            ..CatalogLimits::at(Level::MAX_SUPPORTED)
        };
        let person = sign_ins::creator("issuer", "ada");
        let mut tokens = ApiTokenTable::default();
        for (creator, share) in [("config", 30), (person.as_str(), 6)] {
            let mut token = ApiToken {
                hash: [0; 32],
                name: "ci".into(),
                tenant: Some(busy),
                role: "developer".into(),
                scopes: Vec::new(),
                created: Timestamp(0),
                created_by: creator.into(),
                expires: Timestamp(10),
            };
            let fits = |tokens: &ApiTokenTable, token: &ApiToken| {
                check_token_share(tokens, &tenants, token, limits, Timestamp(0)).is_ok()
            };
            for number in 0..share {
                assert!(fits(&tokens, &token));
                tokens.insert(format!("{creator}{number}"), token.clone());
            }
            assert!(!fits(&tokens, &token));
            token.tenant = Some(TenantId::DEFAULT);
            assert!(fits(&tokens, &token));
        }
    }
}
