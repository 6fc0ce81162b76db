//! Resolves a client's tenant from its user name and host names, before authentication.
//!
//! Credentials are verified against a device of that tenant, so claiming another tenant grants no access. Conflicting
//! names are rejected.

use actors::id::TenantId;
use cluster::catalog::Tenants;

use super::auth_failure::AuthFailure;
use super::authenticator::IdentityRejection;

/// The host names that a client connected to.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestedHosts<'a> {
    /// The TLS server name (SNI).
    pub server_name: Option<&'a str>,
    /// The `UnknownHost` header of a WebSocket request, without the port.
    pub web_host: Option<&'a str>,
}

/// The tenant that a user name claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimedTenant {
    /// The user name does not name a tenant.
    Unspecified,
    Tenant(TenantId),
}

/// Parses `{device}@{tenant}`, where the tenant is given by name or host name, and [`after_other_name`]. Other
/// user names claim no tenant.
pub fn claimed(username: Option<&str>, client_id: &str, tenants: &Tenants) -> Result<ClaimedTenant, IdentityRejection> {
    let named = username.and_then(|name| name.strip_prefix(client_id)?.strip_prefix('@'));
    let Some(named) = named else {
        let tenant = after_other_name(username, client_id, tenants);
        return Ok(tenant.map_or(ClaimedTenant::Unspecified, ClaimedTenant::Tenant));
    };
    let tenant = tenants.by_name(named).or_else(|| tenants.by_host(named));
    let tenant = tenant.ok_or(IdentityRejection::NotAuthorised(AuthFailure::UnknownTenant))?;
    Ok(ClaimedTenant::Tenant(tenant.id))
}

/// The tenant in `{name}@{tenant}`, where the name is not the client id. A host name does not count, because the user
/// name may be an email address. Nor does a user name that only repeats the client id.
pub fn after_other_name(username: Option<&str>, client_id: &str, tenants: &Tenants) -> Option<TenantId> {
    let (name, tenant) = username.filter(|it| *it != client_id)?.rsplit_once('@')?;
    tenants.by_name(tenant).filter(|_| name != client_id).map(|it| it.id)
}

/// Returns the tenant identified by the user name and host names, or the implicit tenant if they identify none.
pub fn resolve(
    claim: ClaimedTenant,
    requested: RequestedHosts<'_>,
    tenants: &Tenants,
) -> Result<TenantId, IdentityRejection> {
    named(claim, requested, tenants)
        .filter(|tenant| tenants.is_enabled(*tenant))
        .ok_or(IdentityRejection::NotAuthorised(AuthFailure::UnknownTenant))
}

/// Whether the stamp with which the tenant is replicated has another fleet that began as `default`. A client that does
/// not name the tenant may reach that fleet there, so it must not be redirected.
pub fn has_other_fleet_on_peer(tenant: TenantId, tenants: &Tenants) -> bool {
    let stamps = tenants.stamps();
    let record = stamps
        .tenants
        .get(&tenant)
        .filter(|_| tenant.original() == TenantId::DEFAULT);
    record.is_some_and(|it| stamps.shared_with(&it.peer).any(|(id, _)| id.is_renamed()))
}

/// Like [`resolve`], but the tenant may be disabled.
pub(super) fn named(claim: ClaimedTenant, requested: RequestedHosts<'_>, tenants: &Tenants) -> Option<TenantId> {
    let hosts = [requested.server_name, requested.web_host].into_iter().flatten();
    let by_host = hosts.filter_map(|host| tenants.by_host(host)).map(|tenant| tenant.id);
    let claim = match claim {
        // The devices of a renamed tenant may still use its old name.
        ClaimedTenant::Tenant(TenantId::DEFAULT) if by_host.clone().any(TenantId::is_renamed) => None,
        ClaimedTenant::Tenant(id) => Some(id),
        ClaimedTenant::Unspecified => None,
    };
    let mut named = claim.into_iter().chain(by_host);
    let tenant = named.next().unwrap_or_else(|| tenants.implicit());
    named.all(|other| other == tenant).then_some(tenant)
}
