//! Verifies client certificates against the trusted device CAs and extracts the device identity.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use actors::id::TenantId;
use actors::time::Timestamp;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::catalog::tenants;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::RootCertStore;

use super::{provider, CertificateInfo};

/// The trusted device CAs. They can be replaced at runtime.
#[derive(Clone, Default)]
pub struct DeviceTrustStore {
    own: Arc<RwLock<Option<Arc<dyn ClientCertVerifier>>>>,
    scoped: Arc<RwLock<Vec<ScopedRoot>>>,
    generation: Arc<AtomicU64>,
    time_floor_ms: Arc<AtomicU64>,
}

/// The tenants for which a CA of another stamp is trusted, each with whether it is that stamp's implicit tenant.
pub type RootTenants = BTreeMap<TenantId, bool>;

struct ScopedRoot {
    verifier: Arc<dyn ClientCertVerifier>,
    tenants: Arc<RootTenants>,
    is_foreign: bool,
}

/// The identity in a certificate whose CA is trusted only for some tenants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScopedIdentity {
    pub identity: CertificateIdentity,
    pub tenants: Arc<RootTenants>,
}

/// The form in which stamps exchange and store a CA certificate.
pub fn encode_root(der: &[u8]) -> String {
    STANDARD.encode(der)
}

pub fn decode_root(text: &str) -> Result<CertificateDer<'static>, String> {
    STANDARD.decode(text).map(Into::into).map_err(|it| it.to_string())
}

impl fmt::Debug for DeviceTrustStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let some = self.get().is_some();
        f.debug_tuple("Authority").field(&some).finish()
    }
}

pub fn check_roots(roots: &[CertificateDer<'static>]) -> Result<(), String> {
    verifier(roots).map(drop)
}

fn verifier(roots: &[CertificateDer<'static>]) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let mut store = RootCertStore::empty();
    for root in roots {
        if !CertificateInfo::read(root)?.is_ca {
            return Err("contains a certificate that is not a CA certificate".to_owned());
        }
        store
            .add(root.clone())
            .map_err(|error| format!("contains an unusable CA certificate: {error}"))?;
    }
    let built = WebPkiClientVerifier::builder_with_provider(Arc::new(store), provider()).build();
    built.map_err(|error| error.to_string())
}

impl DeviceTrustStore {
    /// Replaces the trusted CAs. An empty list trusts none.
    pub fn replace(&self, roots: &[CertificateDer<'static>]) {
        let verifier = (!roots.is_empty()).then(|| verifier(roots)).transpose();
        match verifier {
            Ok(verifier) => *self.own.write().unwrap_or_else(PoisonError::into_inner) = verifier,
            Err(error) => {
                tracing::warn!(%error, "failed to replace the device CA certificates; keeping the previous ones")
            }
        }
        self.generation.fetch_add(1, Relaxed);
    }

    /// Changes whenever the CAs may have changed.
    pub fn generation(&self) -> u64 {
        self.generation.load(Relaxed)
    }

    /// Sets a time that is known to have passed, so that an edge whose clock is behind accepts new certificates.
    pub fn set_time_floor(&self, floor: Timestamp) {
        self.time_floor_ms.store(floor.0, Relaxed);
    }

    pub fn time_floor(&self) -> Timestamp {
        Timestamp(self.time_floor_ms.load(Relaxed))
    }

    /// Replaces the CAs of other stamps, which are given in the form of [`encode_root`]. The `foreign` CAs issue
    /// no certificate for this stamp's implicit tenant, even if they are also configured here.
    pub fn replace_scoped(&self, roots: &BTreeMap<String, RootTenants>, foreign: &BTreeSet<String>) {
        let mut usable = Vec::new();
        for root in BTreeSet::from_iter(roots.keys().chain(foreign)) {
            match decode_root(root).and_then(|der| verifier(&[der])) {
                Ok(verifier) => usable.push(ScopedRoot {
                    verifier,
                    tenants: Arc::new(roots.get(root).cloned().unwrap_or_default()),
                    is_foreign: foreign.contains(root),
                }),
                Err(error) => tracing::warn!(%error, "failed to load a device CA of another stamp"),
            }
        }
        *self.scoped.write().unwrap_or_else(PoisonError::into_inner) = usable;
        self.generation.fetch_add(1, Relaxed);
    }

    /// Like [`Self::issued_for`], for each CA of another stamp.
    pub fn issued_in(&self, chain: &[CertificateDer<'static>]) -> Vec<ScopedIdentity> {
        let identify = |root: &ScopedRoot| {
            Some(ScopedIdentity {
                identity: issued(root.verifier.as_ref(), chain)?,
                tenants: root.tenants.clone(),
            })
        };
        let roots = self.scoped.read().unwrap_or_else(PoisonError::into_inner);
        roots.iter().filter_map(identify).collect()
    }

    fn get(&self) -> Option<Arc<dyn ClientCertVerifier>> {
        self.own.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The identity in a certificate, if it is currently valid for client authentication and chains to a trusted CA.
    pub fn issued_for(&self, chain: &[CertificateDer<'static>]) -> Option<CertificateIdentity> {
        let floor = UnixTime::since_unix_epoch(Duration::from_millis(self.time_floor().0));
        let identity = issued_at(self.get()?.as_ref(), chain, UnixTime::now().max(floor))?;
        if identity.tenant.as_deref().is_some_and(|name| name != tenants::DEFAULT) {
            return Some(identity);
        }
        let roots = self.scoped.read().unwrap_or_else(PoisonError::into_inner);
        let is_foreign = roots
            .iter()
            .any(|it| it.is_foreign && issued(it.verifier.as_ref(), chain).is_some());
        (!is_foreign).then_some(identity)
    }
}

fn issued(verifier: &dyn ClientCertVerifier, chain: &[CertificateDer<'static>]) -> Option<CertificateIdentity> {
    issued_at(verifier, chain, UnixTime::now())
}

fn issued_at(
    verifier: &dyn ClientCertVerifier,
    chain: &[CertificateDer<'static>],
    now: UnixTime,
) -> Option<CertificateIdentity> {
    let (leaf, intermediates) = chain.split_first()?;
    verifier.verify_client_cert(leaf, intermediates, now).ok()?;
    let facts = CertificateInfo::read(leaf).ok()?;
    let mut tenants = facts.names.iter().filter_map(|name| name.strip_prefix(TENANT_URI));
    let tenant = tenants.next().map(str::to_owned);
    // A certificate that names two tenants is rejected.
    let is_valid = !facts.common_name.is_empty() && tenants.next().is_none();
    is_valid.then_some(CertificateIdentity {
        tenant,
        device: facts.common_name,
    })
}

/// The identity in a certificate, if it is currently valid for client authentication and chains to `authority`. The
/// caller must check which tenant the CA belongs to.
pub fn verify_with_ca(
    authority: &CertificateDer<'static>,
    chain: &[CertificateDer<'static>],
) -> Option<CertificateIdentity> {
    // Most CAs are unrelated, so compare names before verifying signatures.
    let subject = CertificateInfo::read(authority).ok()?.subject;
    let has_issuer =
        |one: &CertificateDer<'static>| CertificateInfo::read(one).is_ok_and(|facts| facts.issuer == subject);
    if !chain.iter().any(has_issuer) {
        return None;
    }
    let verifier = verifier(std::slice::from_ref(authority)).ok()?;
    issued(verifier.as_ref(), chain)
}

/// Prefix of the subject alternative name that carries a device's tenant.
const TENANT_URI: &str = "URI:holdfast://tenant/";

/// The device identity in a CA-issued certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateIdentity {
    /// The tenant name from the URI `holdfast://tenant/{name}`, if present.
    pub tenant: Option<String>,
    /// The certificate's common name.
    pub device: String,
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use rustls::pki_types::pem::PemObject as _;

    use super::super::ca::{CertificateSubject, RootCa, Validity};
    use super::*;

    fn days(from: i64, to: i64) -> Validity {
        let day = Duration::from_secs(86_400);
        let start = match u32::try_from(from) {
            Ok(later) => SystemTime::now() + day * later,
            Err(_) => SystemTime::now() - day * u32::try_from(-from).expect("small"),
        };
        Validity {
            start,
            lifetime: day * u32::try_from(to - from).expect("later"),
        }
    }

    fn der(pem: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate")
    }

    #[test]
    fn only_certificates_from_trusted_cas_are_accepted() {
        let (ours, theirs) = (
            RootCa::new("a", days(-1, 9)).expect("made"),
            RootCa::new("b", days(-1, 9)).expect("made"),
        );
        let issued = |root: &RootCa, subject, validity| {
            vec![der(&root.issue(subject, validity).expect("issued").certificate_pem)]
        };
        let lamp = issued(&ours, CertificateSubject::Device("lamp"), days(-1, 5));
        let authority = DeviceTrustStore::default();
        assert_eq!(authority.issued_for(&lamp), None, "no CA is trusted");
        authority.replace(&[der(ours.certificate_pem())]);
        let lamps = CertificateIdentity {
            tenant: None,
            device: "lamp".into(),
        };
        assert_eq!(authority.issued_for(&lamp), Some(lamps.clone()));
        assert_eq!(authority.issued_for(&[]), None);
        let of_acme = CertificateSubject::TenantDevice {
            tenant: "acme",
            device: "lamp",
        };
        let of_acme = authority.issued_for(&issued(&ours, of_acme, days(-1, 5)));
        assert_eq!(of_acme.and_then(|issued| issued.tenant).as_deref(), Some("acme"));
        // Certificates from another CA, expired, not yet valid, or issued for a node.
        let node = CertificateSubject::Node {
            id: 3,
            names: &["lamp".to_owned()],
            addresses: &[],
        };
        for other in [
            issued(&theirs, CertificateSubject::Device("lamp"), days(-1, 5)),
            issued(&ours, CertificateSubject::Device("lamp"), days(-5, -2)),
            issued(&ours, CertificateSubject::Device("lamp"), days(2, 5)),
        ] {
            assert_eq!(authority.issued_for(&other), None);
        }
        let node = authority.issued_for(&issued(&ours, node, days(-1, 5)));
        assert!(node.is_none_or(|issued| issued.device != "lamp"));
        // On an edge whose clock is three days behind.
        let future = issued(&ours, CertificateSubject::Device("lamp"), days(2, 5));
        authority.set_time_floor(node_base::clock::now().plus_millis(3 * 86_400_000));
        assert_eq!(authority.issued_for(&future), Some(lamps.clone()));
        let certificate = crate::identity::Certificate::from_chain(&future, &authority).unwrap();
        assert_eq!(certificate.check_validity(node_base::clock::now()), Ok(()));
        // During CA rotation both are trusted; afterwards only the new one is.
        authority.replace(&[der(ours.certificate_pem()), der(theirs.certificate_pem())]);
        assert_eq!(authority.issued_for(&lamp), Some(lamps));
        authority.replace(&[der(theirs.certificate_pem())]);
        assert_eq!(authority.issued_for(&lamp), None);
        assert!(
            check_roots(&lamp).is_err(),
            "a device certificate is not a CA certificate"
        );
    }
}
