//! Interprets a user name as the login of a device (`docs/internals/adr/0156`).
//!
//! A login is looked up in exactly one tenant, which the client selects as it does for a client id. No tenant can
//! therefore claim a name that the clients of another one use.

use actors::device::{LoginDigest, LOGIN_BYTES_MAX};
use cluster::catalog::{tenants, Tenants};

use super::tenant::{self, ClaimedTenant};
use super::{azure, Authenticator, ConnectClaim, SecurityMode};
use crate::login::ClaimedLogin;

impl Authenticator {
    /// `None` if the user name cannot be a login, or its tenant accepts no client.
    pub fn claimed_login(&self, claim: &ConnectClaim<'_>, tenants: &Tenants) -> Option<ClaimedLogin> {
        let user_name = claim.username?;
        let is_remote = self.mode == SecurityMode::Development && !claim.peer.is_local();
        if is_remote || azure::parse(user_name, claim.client_id).is_some() {
            return None;
        }
        let suffix = user_name.rsplit_once('@').and_then(|(login, name)| {
            let claimed = match &self.hub.edge_tenant {
                None => ClaimedTenant::Tenant(tenants.by_name(name)?.id),
                Some(edge) if edge.name == name || (edge.is_renamed && name == tenants::DEFAULT) => {
                    ClaimedTenant::Unspecified
                }
                Some(_) => return None,
            };
            Some((login, claimed, Some(name.to_owned())))
        });
        let (login, claimed, tenant_name) = suffix.unwrap_or((user_name, ClaimedTenant::Unspecified, None));
        if login.is_empty() || login.len() > LOGIN_BYTES_MAX {
            return None;
        }
        Some(ClaimedLogin {
            tenant: tenant::resolve(claimed, claim.dialled, tenants).ok()?,
            digest: LoginDigest::of(login),
            tenant_name,
            is_client_id: login == claim.client_id,
        })
    }
}

#[cfg(test)]
mod tests {
    use actors::time::Timestamp;
    use cluster::catalog::{TenantChange, TenantSettings};
    use node_base::client_address::ClientAddress;

    use super::*;
    use crate::identity::{EdgeTenant, HubHosts, RequestedHosts};

    /// `acme` has the host acme.test; `off` is disabled.
    fn tenants() -> Tenants {
        ["acme", "off"].into_iter().fold(Tenants::default(), |tenants, name| {
            let settings = TenantSettings {
                hosts: Some(vec![format!("{name}.test")]),
                enabled: Some(name != "off"),
                ..TenantSettings::default()
            };
            let (name, at) = (name.to_owned(), Timestamp(1));
            let create = TenantChange::Create { name, settings, at };
            tenants.with_change(&create).unwrap()
        })
    }

    #[test]
    fn a_login_belongs_to_the_one_tenant_that_the_client_selects() {
        let tenants = tenants();
        for (edge, user_name, server_name, expected) in [
            (None, "plug", None, Some(("default", "plug"))),
            (None, "plug@acme", None, Some(("acme", "plug"))),
            (None, "plug", Some("acme.test"), Some(("acme", "plug"))),
            (None, "a@acme.test", None, Some(("default", "a@acme.test"))),
            (None, "a@acme@default", None, Some(("default", "a@acme"))),
            (None, "plug@default", Some("acme.test"), None),
            (None, "plug@off", None, None),
            (None, "@acme", None, None),
            (None, "hub.test/plug/?api-version=1", None, None),
            (Some("zeta"), "plug@zeta", None, Some(("default", "plug"))),
            (Some("zeta"), "plug@acme", None, Some(("default", "plug@acme"))),
        ] {
            let edge_tenant = edge.map(|name: &str| EdgeTenant {
                name: name.to_owned(),
                is_renamed: false,
            });
            let authenticator = Authenticator {
                mode: SecurityMode::Production,
                hub: HubHosts {
                    edge_tenant,
                    ..HubHosts::default()
                },
                authority: Default::default(),
                logins: Default::default(),
            };
            let claim = ConnectClaim {
                peer: ClientAddress::direct(([127, 0, 0, 1], 1)),
                client_id: "",
                username: Some(user_name),
                password: None,
                certificate: None,
                dialled: RequestedHosts {
                    server_name,
                    web_host: None,
                },
                is_encrypted: true,
            };
            let found = authenticator.claimed_login(&claim, &tenants);
            let expected = expected.map(|(name, login)| (tenants.by_name(name).unwrap().id, LoginDigest::of(login)));
            assert_eq!(found.map(|it| (it.tenant, it.digest)), expected, "{user_name}");
        }
    }
}
