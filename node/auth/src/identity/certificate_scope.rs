//! Decides whether a CA-issued certificate identifies a device of a tenant.
//!
//! A certificate that names no tenant, or `default`, belongs to the implicit tenant of the stamp that configured
//! its CA. Two fleets that both began as `default` therefore do not accept each other's certificates.

use actors::id::TenantId;
use cluster::catalog::{tenants, Tenants};

use super::{Certificate, EdgeTenant};
use crate::tls::CertificateIdentity;

/// The tenant in which a certificate is presented.
#[derive(Clone, Debug)]
pub struct CertificateScope {
    tenant: TenantId,
    name: String,
    is_implicit: bool,
}

impl CertificateScope {
    /// An edge has only the CAs that upstream has selected for its tenant.
    pub fn of(tenant: TenantId, tenants: &Tenants, edge: Option<&EdgeTenant>) -> Self {
        let name = edge.map(|it| &it.name).or(tenants.get(tenant).map(|it| &it.name));
        Self {
            tenant,
            name: name.cloned().unwrap_or_default(),
            is_implicit: edge.map_or(tenant == tenants.implicit(), |it| {
                it.is_renamed || it.name == tenants::DEFAULT
            }),
        }
    }

    pub fn accepts(&self, certificate: &Certificate, device: &str) -> bool {
        let own = certificate.issued_for.iter().map(|it| (it, self.is_implicit));
        let scoped = certificate.issued_in.iter();
        let scoped = scoped.filter_map(|it| Some((&it.identity, *it.tenants.get(&self.tenant)?)));
        let matches = |(identity, is_implicit): (&CertificateIdentity, bool)| {
            identity.device == device
                && match identity.tenant.as_deref() {
                    None | Some(tenants::DEFAULT) => is_implicit,
                    Some(name) => name == self.name,
                }
        };
        own.chain(scoped).any(matches)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use actors::time::Timestamp;

    use super::*;
    use crate::tls::ScopedIdentity;

    #[test]
    fn a_root_of_another_stamp_counts_only_for_its_tenant() {
        // The tenant in the certificate; for which tenant its CA has moved here, and whether that was implicit there
        // (`None`: the CA is this stamp's); whether the tenant `us` (7) is implicit here; the result in `us`.
        for (named, moved, is_implicit, expected) in [
            (Some("us"), None, false, true),
            (None, None, false, false),
            (None, None, true, true),
            (Some("default"), None, true, true),
            (Some("us"), Some((7, false)), false, true),
            (Some("us"), Some((8, true)), true, false),
            (Some("eu"), Some((7, true)), true, false),
            (None, Some((7, true)), false, true),
            (None, Some((7, false)), true, false),
            (None, Some((1, true)), true, false),
        ] {
            let identity = CertificateIdentity {
                tenant: named.map(str::to_owned),
                device: "lamp".to_owned(),
            };
            let scoped = moved.map(|(tenant, is_implicit)| ScopedIdentity {
                identity: identity.clone(),
                tenants: Arc::new([(TenantId(tenant), is_implicit)].into()),
            });
            let certificate = Certificate {
                sha1: [1; 20],
                sha256: [2; 32],
                issued_for: moved.is_none().then_some(identity),
                issued_in: Vec::from_iter(scoped),
                validity: Timestamp(0)..Timestamp(1),
            };
            let scope = CertificateScope {
                tenant: TenantId(7),
                name: "us".to_owned(),
                is_implicit,
            };
            let case = format!("{named:?}, {moved:?}, {is_implicit}");
            assert_eq!(scope.accepts(&certificate, "lamp"), expected, "{case}");
            assert!(!scope.accepts(&certificate, "desk"), "{case}");
        }
    }
}
