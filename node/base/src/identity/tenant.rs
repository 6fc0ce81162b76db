//! Which tenant a client means, by the names that it used; known before anything is proven.
//!
//! What is proven is proven to a device of that tenant, so that naming another tenant gains nobody
//! anything. Names that contradict each other mean nobody.

use actors::id::TenantId;
use cluster::catalog::Tenants;

use super::auth_failure::AuthFailure;
use super::authenticator::IdentityRejection;

/// The host names that a client used on its way here.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestedHosts<'a> {
    /// Asked for in the TLS handshake (SNI).
    pub server_name: Option<&'a str>,
    /// In the `UnknownHost` header of a WebSocket's request, without port.
    pub web_host: Option<&'a str>,
}

/// The tenant that a user name claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimedTenant {
    /// Nothing.
    Unspecified,
    /// It names this one.
    Tenant(TenantId),
}

/// `{device}@{tenant}`, the tenant by its name or one of its host names; anything else says nothing.
///
/// # Errors
/// There is no such tenant.
pub fn claimed(username: Option<&str>, client_id: &str, tenants: &Tenants) -> Result<ClaimedTenant, IdentityRejection> {
    let named = username.and_then(|name| name.strip_prefix(client_id)?.strip_prefix('@'));
    let Some(named) = named else {
        return Ok(ClaimedTenant::Unspecified);
    };
    let tenant = tenants.by_name(named).or_else(|| tenants.by_host(named));
    let tenant = tenant.ok_or(IdentityRejection::NotAuthorised(AuthFailure::UnknownTenant))?;
    Ok(ClaimedTenant::Tenant(tenant.id))
}

/// The one tenant that all names which say something agree on; the default if none does.
///
/// # Errors
/// They contradict each other, or the tenant is disabled.
pub fn resolve(
    claim: ClaimedTenant,
    requested: RequestedHosts<'_>,
    tenants: &Tenants,
) -> Result<TenantId, IdentityRejection> {
    let claim = match claim {
        ClaimedTenant::Tenant(id) => Some(id),
        ClaimedTenant::Unspecified => None,
    };
    let hosts = [requested.server_name, requested.web_host].into_iter().flatten();
    let by_host = hosts.filter_map(|host| tenants.by_host(host)).map(|tenant| tenant.id);
    let mut named = claim.into_iter().chain(by_host);
    let tenant = named.next().unwrap_or(TenantId::DEFAULT);
    let agreed = named.all(|other| other == tenant);
    (agreed && tenants.is_enabled(tenant))
        .then_some(tenant)
        .ok_or(IdentityRejection::NotAuthorised(AuthFailure::UnknownTenant))
}
