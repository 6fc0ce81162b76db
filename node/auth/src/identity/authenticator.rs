//! Performs the node-local part of authenticating a CONNECT. The device actor then verifies the credentials.

use std::ops::Range;

use actors::device::{AuthProof, SecretKey, KEY_BYTES_MAX};
use actors::id::{DeviceId, TenantId};
use actors::time::Timestamp;
use base64::Engine as _;
use cluster::catalog::Tenants;
use node_base::client_address::ClientAddress;
use rustls::pki_types::CertificateDer;
use sha1::Sha1;
use sha2::{Digest as _, Sha256};

use super::tenant::{self, ClaimedTenant, RequestedHosts};
use super::{azure, sas, AuthFailure, CertificateScope, Dialect, HubHosts};
use crate::login::{LoginGuard, LoginOrigin};
use crate::tls::{CertificateIdentity, CertificateInfo, DeviceTrustStore, ScopedIdentity};

/// The security mode, which determines whether devices must authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecurityMode {
    /// Loopback clients only. Devices without credentials connect unauthenticated.
    Development,
    /// Every device must authenticate.
    Production,
}

/// Resolves a CONNECT to a tenant, a device and its credentials.
#[derive(Clone, Debug)]
pub struct Authenticator {
    pub mode: SecurityMode,
    /// Host names accepted from Azure clients.
    pub hub: HubHosts,
    /// The CAs that issue device certificates.
    pub authority: DeviceTrustStore,
    pub logins: LoginGuard,
}

/// The client certificate of a TLS connection. The handshake has verified possession of its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub sha1: [u8; 20],
    pub sha256: [u8; 32],
    /// The device that the certificate identifies, if a trusted CA issued it and it is currently valid.
    pub issued_for: Option<CertificateIdentity>,
    /// The same for the CAs that are trusted only for some tenants.
    pub issued_in: Vec<ScopedIdentity>,
    /// The validity period. Empty if it cannot be read.
    pub validity: Range<Timestamp>,
}

impl Certificate {
    /// Parses the leaf certificate of a chain. `None` if the chain is empty.
    pub fn from_chain(chain: &[CertificateDer<'static>], authority: &DeviceTrustStore) -> Option<Self> {
        let der = chain.first()?;
        let at = |secs: i64| Timestamp(u64::try_from(secs).unwrap_or(0).saturating_mul(1000));
        // notAfter includes its last second (RFC 5280, 4.1.2.5).
        let validity =
            CertificateInfo::read(der).map(|facts| at(facts.not_before)..at(facts.not_after.saturating_add(1)));
        let mut validity = validity.unwrap_or_default();
        if validity.start <= authority.time_floor() {
            validity.start = Timestamp(0);
        }
        Some(Self {
            validity,
            sha1: Sha1::digest(der).into(),
            sha256: Sha256::digest(der).into(),
            issued_for: authority.issued_for(chain),
            issued_in: authority.issued_in(chain),
        })
    }

    /// The certificate as a proof for a device of the tenant.
    pub fn proof(&self, device: &DeviceId, scope: &CertificateScope) -> AuthProof {
        AuthProof::Certificate {
            sha1: self.sha1,
            sha256: self.sha256,
            authorised: scope.accepts(self, device.as_str()),
        }
    }

    /// Checks the validity period, which applies however the certificate is trusted: by an authority or by thumbprint.
    pub fn check_validity(&self, now: Timestamp) -> Result<(), AuthFailure> {
        if now >= self.validity.end {
            Err(AuthFailure::CertificateExpired)
        } else if now < self.validity.start {
            Err(AuthFailure::CertificateNotYetValid)
        } else {
            Ok(())
        }
    }
}

/// The client information in a CONNECT and its connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectClaim<'a> {
    pub peer: ClientAddress,
    pub client_id: &'a str,
    pub username: Option<&'a str>,
    pub password: Option<&'a [u8]>,
    pub certificate: Option<&'a Certificate>,
    pub dialled: RequestedHosts<'a>,
    /// Whether the connection is encrypted.
    pub is_encrypted: bool,
}

impl ConnectClaim<'_> {
    pub fn origin(&self) -> LoginOrigin {
        LoginOrigin {
            peer: self.peer,
            is_encrypted: self.is_encrypted,
        }
    }
}

/// A claimed identity and its unverified credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimedIdentity {
    pub tenant: TenantId,
    pub device: DeviceId,
    pub dialect: Dialect,
    pub proof: AuthProof,
    /// Expiry of the credentials, if any. The connection is closed at that time.
    pub expires_at: Option<Timestamp>,
    /// The shared access policy whose key signed the token; `None` for the device's own key.
    pub policy: Option<String>,
    /// The model ID announced by the device.
    pub model: Option<String>,
}

/// The reason for rejecting a CONNECT before the device actor is contacted. All rejections are definitive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityRejection {
    /// The client ID is not a valid device ID, or conflicts with the user name.
    ClientId,
    /// The reason is shown only to operators.
    NotAuthorised(AuthFailure),
}

impl Authenticator {
    /// The tenant that a CONNECT names, whether or not [`Self::identify`] accepts it.
    pub fn named_tenant(
        &self,
        username: Option<&str>,
        client_id: &str,
        dialled: RequestedHosts<'_>,
        tenants: &Tenants,
    ) -> Option<TenantId> {
        let claimed = match username.and_then(|name| azure::parse(name, client_id)) {
            Some(name) => ClaimedTenant::Tenant(self.hub.tenant_for_host(&name.host, tenants)?),
            None if self.hub.edge_tenant.is_some() => ClaimedTenant::Unspecified,
            None => {
                let name = username.map(|name| azure::split_model_suffix(name, client_id).0);
                tenant::claimed(name, client_id, tenants).ok()?
            }
        };
        tenant::named(claimed, dialled, tenants)
    }

    pub fn identify(&self, claim: &ConnectClaim<'_>, tenants: &Tenants) -> Result<ClaimedIdentity, IdentityRejection> {
        if self.mode == SecurityMode::Development && !claim.peer.is_local() {
            return Err(IdentityRejection::NotAuthorised(AuthFailure::RemoteClient));
        }
        let name = claim.username.and_then(|name| azure::parse(name, claim.client_id));
        let (native_name, native_model) = claim
            .username
            .map(|name| azure::split_model_suffix(name, claim.client_id))
            .unzip();
        let edge_tenant = self.hub.edge_tenant.as_ref();
        let (dialect, host, claimed_tenant) = match &name {
            Some(name) => {
                if !claim
                    .client_id
                    .split('/')
                    .eq(std::iter::once(&name.device).chain(&name.module))
                {
                    return Err(IdentityRejection::ClientId);
                }
                let tenant = self.hub.tenant_for_host(&name.host, tenants);
                let tenant = tenant.ok_or(IdentityRejection::NotAuthorised(AuthFailure::UnknownHost))?;
                (
                    Dialect::Azure,
                    edge_tenant.is_none().then_some(name.host.as_str()),
                    ClaimedTenant::Tenant(tenant),
                )
            }
            None if edge_tenant.is_some() => (Dialect::Native, None, ClaimedTenant::Unspecified),
            None => {
                let claimed_tenant = tenant::claimed(native_name, claim.client_id, tenants)?;
                (Dialect::Native, None, claimed_tenant)
            }
        };
        let device = match &name {
            Some(azure::UserName {
                device,
                module: Some(module),
                ..
            }) => DeviceId::parse(device).and_then(|device| device.with_module(module)),
            _ => DeviceId::parse(claim.client_id),
        };
        let device = device.map_err(|_| IdentityRejection::ClientId)?;
        let tenant = tenant::resolve(claimed_tenant, claim.dialled, tenants)?;
        let issued = |certificate: &Certificate| {
            CertificateScope::of(tenant, tenants, edge_tenant).accepts(certificate, claim.client_id)
        };
        let may_send_key = self.logins.plaintext().allows_secrets(claim.origin());
        let PresentedCredentials {
            proof,
            expires_at,
            policy,
        } = presented_credentials(claim, &device, host, may_send_key, &issued)?;
        Ok(ClaimedIdentity {
            tenant,
            device,
            dialect,
            proof,
            expires_at,
            policy,
            model: name.map_or(native_model.flatten(), |name| name.model),
        })
    }
}

/// The credentials presented by a client.
struct PresentedCredentials {
    proof: AuthProof,
    expires_at: Option<Timestamp>,
    policy: Option<String>,
}

impl From<AuthProof> for PresentedCredentials {
    fn from(proof: AuthProof) -> Self {
        Self {
            proof,
            expires_at: None,
            policy: None,
        }
    }
}

/// Extracts the credentials. A password takes precedence over a certificate.
fn presented_credentials(
    claim: &ConnectClaim<'_>,
    device: &DeviceId,
    host: Option<&str>,
    may_send_key: bool,
    issued: &dyn Fn(&Certificate) -> bool,
) -> Result<PresentedCredentials, IdentityRejection> {
    let Some(password) = claim.password.filter(|password| !password.is_empty()) else {
        let proof = claim
            .certificate
            .map_or(AuthProof::Nothing, |certificate| AuthProof::Certificate {
                sha1: certificate.sha1,
                sha256: certificate.sha256,
                authorised: issued(certificate),
            });
        return Ok(proof.into());
    };
    let text =
        std::str::from_utf8(password).map_err(|_| IdentityRejection::NotAuthorised(AuthFailure::InvalidCredentials))?;
    if sas::is_token(text) {
        let token = sas::parse(text).ok_or(IdentityRejection::NotAuthorised(AuthFailure::MalformedToken))?;
        if !token_covers_device(&token, device, host) {
            return Err(IdentityRejection::NotAuthorised(AuthFailure::WrongTokenScope));
        }
        let expires_at = token.expires_at;
        let proof = AuthProof::Signature {
            signed: token.signed,
            signature: token.signature,
            expires_at,
        };
        return Ok(PresentedCredentials {
            proof,
            expires_at: Some(expires_at),
            policy: token.policy,
        });
    }
    if !may_send_key {
        return Err(IdentityRejection::NotAuthorised(AuthFailure::PlaintextKey));
    }
    let key = base64::engine::general_purpose::STANDARD.decode(text);
    let key = key.ok().filter(|key| key.len() <= KEY_BYTES_MAX);
    // An invalid key counts as no credentials; the device actor decides whether to accept that.
    Ok(key
        .map_or(AuthProof::Nothing, |key| AuthProof::Password(SecretKey(key)))
        .into())
}

/// Whether the token covers the device. Native clients may omit the host.
fn token_covers_device(token: &sas::SasToken, device: &DeviceId, host: Option<&str>) -> bool {
    match host {
        Some(host) => token.covers(&format!("{host}/devices/{device}")),
        None => token.device().is_some_and(|(host, _)| {
            let host = host.map_or_else(String::new, |host| format!("{host}/"));
            token.covers(&format!("{host}devices/{device}"))
        }),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cluster::catalog::{TenantChange, TenantSettings};

    use super::*;

    const SIGNED: &str = "SharedAccessSignature sr=hub.test%2Fdevices%2Flamp&sig=aGk%3D&se=4102444800";

    fn authenticator(mode: SecurityMode, hosts: &[&str]) -> Authenticator {
        Authenticator {
            mode,
            hub: HubHosts {
                edge_tenant: None,
                hosts: hosts.iter().map(ToString::to_string).collect(),
                is_open: mode == SecurityMode::Development,
            },
            authority: DeviceTrustStore::default(),
            logins: LoginGuard::default(),
        }
    }

    fn claim<'a>(username: Option<&'a str>, password: Option<&'a str>) -> ConnectClaim<'a> {
        ConnectClaim {
            peer: ClientAddress::direct(([127, 0, 0, 1], 1)),
            client_id: "lamp",
            username,
            password: password.map(str::as_bytes),
            certificate: None,
            dialled: RequestedHosts::default(),
            is_encrypted: false,
        }
    }

    fn resolve(
        authenticator: &Authenticator,
        claim: &ConnectClaim<'_>,
    ) -> Result<(Dialect, &'static str), IdentityRejection> {
        authenticator.identify(claim, &Tenants::default()).map(|identity| {
            let proof = match identity.proof {
                AuthProof::Nothing => "nothing",
                AuthProof::Signature { .. } if identity.policy.is_some() => "signature of a policy",
                AuthProof::Signature { .. } => "signature",
                AuthProof::Policy(_) | AuthProof::Login(_) | AuthProof::VerifiedPassword(_) => "unexpected proof",
                AuthProof::Password(_) => "password",
                AuthProof::Certificate { authorised: true, .. } => "authority",
                AuthProof::Certificate { .. } => "certificate",
            };
            assert_eq!(identity.expires_at.is_some(), proof.starts_with("signature"));
            (identity.dialect, proof)
        })
    }

    #[test]
    fn native_user_name_announces_a_model() {
        let open = authenticator(SecurityMode::Development, &[]);
        for (name, model) in [
            ("lamp?model-id=dtmi:a:B;1", Some("dtmi:a:B;1")),
            ("?model-id=dtmi%3Aa%3AB%3B1", Some("dtmi:a:B;1")),
            ("lamp?model-id=", None),
            ("lamp", None),
        ] {
            let identity = open.identify(&claim(Some(name), None), &Tenants::default()).unwrap();
            assert_eq!((identity.dialect, identity.model.as_deref()), (Dialect::Native, model));
        }
        for name in ["lamp@default", "lamp@unknown"] {
            let with_model = format!("{name}?model-id=dtmi:a:B;1");
            assert_eq!(
                resolve(&open, &claim(Some(&with_model), None)),
                resolve(&open, &claim(Some(name), None))
            );
        }
    }

    #[test]
    fn user_name_selects_dialect() {
        let open = authenticator(SecurityMode::Development, &[]);
        let azure = Some("any.host/lamp/?api-version=2021-04-12");
        assert_eq!(resolve(&open, &claim(None, None)), Ok((Dialect::Native, "nothing")));
        assert_eq!(
            resolve(&open, &claim(Some("bob"), Some("secret"))),
            Ok((Dialect::Native, "nothing"))
        );
        assert_eq!(resolve(&open, &claim(azure, None)), Ok((Dialect::Azure, "nothing")));
        assert_eq!(
            resolve(&open, &claim(Some("h/desk/?api-version=1"), None)),
            Err(IdentityRejection::ClientId)
        );
        assert_eq!(
            resolve(&open, &claim(Some("h/lamp/part/?api-version=1"), None)),
            Err(IdentityRejection::ClientId)
        );
    }

    #[test]
    fn only_configured_hub_hosts_are_accepted() {
        let named = authenticator(SecurityMode::Production, &["hub.test"]);
        let nameless = authenticator(SecurityMode::Production, &[]);
        let azure = |host: &str| format!("{host}/lamp/?api-version=1");
        let (own, other) = (azure("Hub.Test"), azure("other.test"));
        assert_eq!(
            resolve(&named, &claim(Some(&own), Some(SIGNED))),
            Ok((Dialect::Azure, "signature"))
        );
        for authenticator in [&named, &nameless] {
            assert_eq!(
                resolve(authenticator, &claim(Some(&other), Some(SIGNED))),
                Err(IdentityRejection::NotAuthorised(AuthFailure::UnknownHost))
            );
        }
        let by_policy = format!("{SIGNED}&skn=device");
        assert_eq!(
            resolve(&named, &claim(Some(&own), Some(&by_policy))),
            Ok((Dialect::Azure, "signature of a policy"))
        );
        // Tokens for another hub or device are rejected, even if a policy signed them.
        for (token, reason) in [
            (
                "sr=other.test%2Fdevices%2Flamp&sig=aGk%3D&se=4102444800",
                AuthFailure::WrongTokenScope,
            ),
            (
                "sr=hub.test%2Fdevices%2Fdesk&sig=aGk%3D&se=4102444800",
                AuthFailure::WrongTokenScope,
            ),
            (
                "sr=hub.test%2Fdevices%2Fdesk&sig=aGk%3D&se=4102444800&skn=device",
                AuthFailure::WrongTokenScope,
            ),
            ("sr=hub.test", AuthFailure::MalformedToken),
        ] {
            let token = format!("SharedAccessSignature {token}");
            assert_eq!(
                resolve(&named, &claim(Some(&own), Some(&token))),
                Err(IdentityRejection::NotAuthorised(reason)),
                "{token}"
            );
        }
    }

    #[test]
    fn a_native_token_may_leave_the_host_out() {
        let production = authenticator(SecurityMode::Production, &[]);
        let bare = "SharedAccessSignature sr=devices%2Flamp&sig=aGk%3D&se=4102444800";
        for token in [bare, SIGNED] {
            assert_eq!(
                resolve(&production, &claim(None, Some(token))),
                Ok((Dialect::Native, "signature"))
            );
        }
        let wide = "SharedAccessSignature sr=devices&sig=aGk%3D&se=4102444800";
        assert_eq!(
            resolve(&production, &claim(None, Some(wide))),
            Err(IdentityRejection::NotAuthorised(AuthFailure::WrongTokenScope))
        );
    }

    #[test]
    fn raw_key_requires_tls_or_loopback() {
        let production = authenticator(SecurityMode::Production, &[]);
        let key = base64::engine::general_purpose::STANDARD.encode([7; 32]);
        let mut claim = claim(None, Some(&key));
        assert_eq!(resolve(&production, &claim), Ok((Dialect::Native, "password")));
        claim.peer = ClientAddress::direct(([192, 0, 2, 1], 1));
        assert_eq!(
            resolve(&production, &claim),
            Err(IdentityRejection::NotAuthorised(AuthFailure::PlaintextKey))
        );
        claim.is_encrypted = true;
        assert_eq!(resolve(&production, &claim), Ok((Dialect::Native, "password")));
        assert_eq!(
            resolve(&authenticator(SecurityMode::Development, &[]), &claim),
            Err(IdentityRejection::NotAuthorised(AuthFailure::RemoteClient))
        );
    }

    #[test]
    fn certificate_is_valid_only_for_its_device() {
        let production = authenticator(SecurityMode::Production, &[]);
        let certificate = |issued_for: Option<&str>| Certificate {
            sha1: [1; 20],
            sha256: [2; 32],
            validity: Timestamp(0)..Timestamp(1),
            issued_in: Vec::new(),
            issued_for: issued_for.map(|device| CertificateIdentity {
                tenant: None,
                device: device.to_owned(),
            }),
        };
        for (issued_for, proof) in [
            (Some("lamp"), "authority"),
            (Some("desk"), "certificate"),
            (None, "certificate"),
        ] {
            let certificate = certificate(issued_for);
            let mut claim = claim(None, None);
            claim.certificate = Some(&certificate);
            assert_eq!(
                resolve(&production, &claim),
                Ok((Dialect::Native, proof)),
                "{issued_for:?}"
            );
        }
    }

    /// `acme` has the host acme.test and `zeta` has zeta.test; `off` is disabled.
    fn tenants() -> Tenants {
        let mut tenants = Tenants::default();
        for name in ["acme", "zeta", "off"] {
            let settings = TenantSettings {
                hosts: Some(vec![format!("{name}.test")]),
                enabled: Some(name != "off"),
                ..TenantSettings::default()
            };
            let create = TenantChange::Create {
                name: name.to_owned(),
                settings,
                at: Timestamp(1),
            };
            tenants = tenants.with_change(&create).unwrap();
        }
        tenants
    }

    /// Checks the tenant that `[user name, SNI, Host]` resolves to for the client `lamp`. `no` means rejected.
    fn check_tenant(row: [&str; 3], expected: &str) {
        let (named, tenants) = (authenticator(SecurityMode::Production, &["hub.test"]), tenants());
        let [user, server_name, web_host] = row.map(|text| Some(text).filter(|text| !text.is_empty()));
        let mut claim = claim(user, None);
        claim.dialled = RequestedHosts { server_name, web_host };
        let got = named.identify(&claim, &tenants).map(|identity| identity.tenant);
        let got = got.map(|tenant| tenants.get(tenant).unwrap().name.clone());
        assert_eq!(got.as_deref().unwrap_or("no"), expected, "{row:?}");
    }

    #[test]
    fn tenant_is_resolved_from_host_or_user_name() {
        check_tenant(["", "", ""], "default");
        check_tenant(["bob", "node1.test", "10.0.0.7"], "default");
        check_tenant(["", "acme.test", ""], "acme");
        check_tenant(["", "ACME.test", ""], "acme");
        check_tenant(["", "", "zeta.test"], "zeta");
        check_tenant(["lamp@acme", "", ""], "acme");
        check_tenant(["lamp@acme.test", "", ""], "acme");
        check_tenant(["lamp@default", "", ""], "default");
        check_tenant(["acme.test/lamp/?api-version=1", "", ""], "acme");
        check_tenant(["hub.test/lamp/?api-version=1", "", ""], "default");
        // A shared host name does not select a tenant.
        check_tenant(["lamp@acme", "hub.test", "hub.test"], "acme");
        // After a prefix other than the client ID, only the name of an existing tenant counts.
        check_tenant(["desk@acme", "", ""], "acme");
        check_tenant(["lampx@acme", "", ""], "acme");
        check_tenant(["desk@acme.test", "", ""], "default");
        check_tenant(["desk@nobody", "", ""], "default");
    }

    #[test]
    fn conflicting_tenant_names_are_rejected() {
        check_tenant(["lamp@zeta", "acme.test", ""], "no");
        check_tenant(["lamp@default", "acme.test", ""], "no");
        check_tenant(["zeta.test/lamp/?api-version=1", "acme.test", ""], "no");
        check_tenant(["hub.test/lamp/?api-version=1", "acme.test", ""], "no");
        check_tenant(["", "acme.test", "zeta.test"], "no");
        check_tenant(["lamp@nobody", "", ""], "no");
        check_tenant(["lamp@", "", ""], "no");
        check_tenant(["lamp@acme ", "", ""], "no");
        check_tenant(["lamp@2", "", ""], "no");
        for disabled in [
            ["lamp@off", "", ""],
            ["", "off.test", ""],
            ["off.test/lamp/?api-version=1", "", ""],
        ] {
            check_tenant(disabled, "no");
        }
    }

    /// Devices with the same ID in different tenants are distinct.
    #[test]
    fn certificate_is_valid_only_in_its_tenant() {
        let (production, tenants) = (authenticator(SecurityMode::Production, &[]), tenants());
        for (issued, named, authorised) in [
            (None, "lamp@default", true),
            (None, "lamp@acme", false),
            (Some("acme"), "lamp@acme", true),
            (Some("acme"), "lamp@zeta", false),
            (Some("acme"), "lamp@default", false),
            (Some("nobody"), "lamp@default", false),
        ] {
            let certificate = Certificate {
                sha1: [1; 20],
                sha256: [2; 32],
                validity: Timestamp(0)..Timestamp(1),
                issued_in: Vec::new(),
                issued_for: Some(CertificateIdentity {
                    tenant: issued.map(str::to_owned),
                    device: "lamp".into(),
                }),
            };
            let mut claim = claim(Some(named), None);
            claim.certificate = Some(&certificate);
            let proof = production.identify(&claim, &tenants).unwrap().proof;
            let counts = matches!(proof, AuthProof::Certificate { authorised: true, .. });
            assert_eq!(counts, authorised, "{issued:?} {named}");
        }
    }
}
