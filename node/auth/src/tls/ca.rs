//! A small certificate authority: one root that signs node and device certificates directly.
//!
//! All keys are ECDSA P-256, which every SDK supports and which signs in tens of microseconds. This module performs no
//! file I/O.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType, SerialNumber, PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use time::OffsetDateTime;

use cluster::transport::tls::node_uri;

use super::CertificateInfo;

/// Certificates are backdated to tolerate clock skew.
const BACKDATED: Duration = Duration::from_secs(3600);

/// A root certificate and its private key.
pub struct RootCa {
    certificate: CertificateDer<'static>,
    certificate_pem: String,
    key: KeyPair,
    facts: CertificateInfo,
}

/// The subject of a certificate to issue.
#[derive(Clone, Copy, Debug)]
pub enum CertificateSubject<'a> {
    /// A node ID, and the host names and addresses that clients connect to.
    Node {
        id: u64,
        names: &'a [String],
        addresses: &'a [IpAddr],
    },
    /// A device ID, used as the common name.
    Device(&'a str),
    /// A device of a tenant other than the default.
    TenantDevice { tenant: &'a str, device: &'a str },
}

/// A newly issued certificate and its key, both in PEM.
pub struct IssuedCertificate {
    pub certificate_pem: String,
    pub key_pem: String,
    pub facts: CertificateInfo,
}

/// A validity period.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    pub start: SystemTime,
    pub lifetime: Duration,
}

#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error("{0:?} is not a valid name for a certificate")]
    BadName(String),
    #[error("the new certificate would outlive the root, which is valid until {until}")]
    OutlivesRoot { until: String },
    #[error("not a valid CA certificate and key: {0}")]
    InvalidRoot(String),
    #[error("cryptographic operation failed: {0}")]
    Crypto(#[from] rcgen::Error),
}

impl RootCa {
    /// Creates a root for the named cluster.
    pub fn new(cluster: &str, validity: Validity) -> Result<Self, CaError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let serial = serial();
        let mut params = params(validity, &serial);
        // Root names must be unique within a cluster, or verifiers confuse them.
        let name = format!("Holdfast root {}", short(&serial));
        params.distinguished_name = distinguished(cluster, &name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key)?;
        Self::from_parts(certificate.der().clone(), certificate.pem(), key)
    }

    /// Parses the output of [`Self::pem`].
    pub fn parse(pem: &str) -> Result<Self, CaError> {
        let invalid = |reason: &str| CaError::InvalidRoot(reason.to_owned());
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes())
            .map_err(|_| invalid("it contains no certificate in PEM form"))?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| invalid("it contains no private key"))?;
        let key = KeyPair::from_der_and_sign_algo(&key, &PKCS_ECDSA_P256_SHA256)
            .map_err(|_| invalid("its key is not an ECDSA key on P-256"))?;
        let pem = &pem[pem.find("-----BEGIN CERTIFICATE-----").unwrap_or_default()..];
        let end = pem
            .find(CERTIFICATE_END)
            .map_or(pem.len(), |at| at + CERTIFICATE_END.len());
        Self::from_parts(certificate, format!("{}\n", &pem[..end]), key)
    }

    fn from_parts(
        certificate: CertificateDer<'static>,
        certificate_pem: String,
        key: KeyPair,
    ) -> Result<Self, CaError> {
        let facts = CertificateInfo::read(&certificate).map_err(CaError::InvalidRoot)?;
        if !facts.is_ca {
            return Err(CaError::InvalidRoot(
                "its certificate is not a CA certificate".to_owned(),
            ));
        }
        Ok(Self {
            certificate,
            certificate_pem,
            key,
            facts,
        })
    }

    /// The certificate and private key. Store them securely.
    pub fn pem(&self) -> String {
        format!("{}{}", self.certificate_pem, self.key.serialize_pem())
    }

    /// The public certificate.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    pub fn facts(&self) -> &CertificateInfo {
        &self.facts
    }

    /// The cluster that this root was created for.
    pub fn cluster(&self) -> &str {
        &self.facts.organisation
    }

    pub fn issue(&self, subject: CertificateSubject<'_>, validity: Validity) -> Result<IssuedCertificate, CaError> {
        let until = OffsetDateTime::from(validity.start + validity.lifetime).unix_timestamp();
        if until > self.facts.not_after {
            return Err(CaError::OutlivesRoot {
                until: self.facts.not_after_text(),
            });
        }
        let mut params = params(validity, &serial());
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        match subject {
            CertificateSubject::Node { id, names, addresses } => {
                params.distinguished_name = distinguished(self.cluster(), &format!("node {id}"));
                params.subject_alt_names = node_names(self.cluster(), id, names, addresses)?;
                params.extended_key_usages =
                    vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            }
            CertificateSubject::Device(id) => {
                params.distinguished_name = distinguished(self.cluster(), id);
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            }
            CertificateSubject::TenantDevice { tenant, device } => {
                params.distinguished_name = distinguished(self.cluster(), device);
                params.subject_alt_names = vec![SanType::URI(ia5(&format!("holdfast://tenant/{tenant}"))?)];
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            }
        }
        let issuer = Issuer::from_ca_cert_der(&self.certificate, &self.key)?;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &issuer)?;
        Ok(IssuedCertificate {
            facts: CertificateInfo::read(certificate.der()).map_err(CaError::InvalidRoot)?,
            certificate_pem: certificate.pem(),
            key_pem: key.serialize_pem(),
        })
    }
}

const CERTIFICATE_END: &str = "-----END CERTIFICATE-----";

fn ia5(text: &str) -> Result<Ia5String, CaError> {
    Ia5String::try_from(text.to_owned()).map_err(|_| CaError::BadName(text.to_owned()))
}

fn node_names(cluster: &str, id: u64, names: &[String], addresses: &[IpAddr]) -> Result<Vec<SanType>, CaError> {
    let mut all = vec![SanType::URI(ia5(&node_uri(cluster, id))?)];
    for name in names {
        let bare = name.strip_prefix("*.").unwrap_or(name);
        if rustls::pki_types::DnsName::try_from(bare).is_err() {
            return Err(CaError::BadName(name.clone()));
        }
        all.push(SanType::DnsName(ia5(name)?));
    }
    all.extend(addresses.iter().map(|address| SanType::IpAddress(*address)));
    Ok(all)
}

fn params(validity: Validity, serial: &[u8]) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = OffsetDateTime::from(validity.start - BACKDATED);
    params.not_after = OffsetDateTime::from(validity.start + validity.lifetime);
    params.serial_number = Some(SerialNumber::from_slice(serial));
    params
}

fn distinguished(cluster: &str, name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::OrganizationName, cluster);
    distinguished.push(DnType::CommonName, name);
    distinguished
}

/// 16 random bytes that form a positive integer.
fn serial() -> [u8; 16] {
    let mut bytes: [u8; 16] = rand::random();
    bytes[0] = bytes[0] & 0x7f | 0x40;
    bytes
}

fn short(serial: &[u8]) -> String {
    serial[..4].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(count: u64) -> Validity {
        Validity {
            start: SystemTime::now(),
            lifetime: Duration::from_secs(count * 86_400),
        }
    }

    #[test]
    fn root_round_trips_through_pem() {
        let root = RootCa::new("plant-7", day(10)).expect("made");
        let read = RootCa::parse(&root.pem()).expect("read");
        assert_eq!((read.cluster(), read.facts()), ("plant-7", root.facts()));
        assert_eq!(read.certificate_pem().trim(), root.certificate_pem().trim());
        assert!(!root.certificate_pem().contains("PRIVATE"));
        for text in ["", "x", root.certificate_pem()] {
            assert!(matches!(RootCa::parse(text), Err(CaError::InvalidRoot(_))), "{text}");
        }
    }

    #[test]
    fn only_node_certificates_have_host_names() {
        let root = RootCa::new("plant-7", day(10)).expect("made");
        let node = CertificateSubject::Node {
            id: 3,
            names: &["a.example".to_owned(), "*.b.example".to_owned()],
            addresses: &["127.0.0.1".parse().expect("an address")],
        };
        let issued = root.issue(node, day(5)).expect("issued");
        assert_eq!(
            issued.facts.names,
            [
                "URI:holdfast://cluster/plant-7/node/3",
                "DNS:a.example",
                "DNS:*.b.example",
                "IP:127.0.0.1"
            ]
        );
        let device = root
            .issue(CertificateSubject::Device("lamp-1"), day(5))
            .expect("issued");
        assert_eq!(
            (device.facts.common_name.as_str(), device.facts.is_ca),
            ("lamp-1", false)
        );
        assert!(device.facts.names.is_empty());
    }

    #[test]
    fn invalid_requests_are_rejected() {
        let root = RootCa::new("c", day(10)).expect("made");
        let named = |name: &str| {
            let names = [name.to_owned()];
            let subject = CertificateSubject::Node {
                id: 1,
                names: &names,
                addresses: &[],
            };
            root.issue(subject, day(1)).map(|_| ())
        };
        for name in ["", "a b", "ä.example", "a..b", "*", "*.*.example"] {
            assert!(matches!(named(name), Err(CaError::BadName(_))), "{name}");
        }
        let outliving = root.issue(CertificateSubject::Device("d"), day(11)).map(|_| ());
        assert!(matches!(outliving, Err(CaError::OutlivesRoot { .. })));
    }
}
