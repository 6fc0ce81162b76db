//! The CA of one edge, which signs the certificate that the edge presents to its devices (`docs/internals/adr/0144`).
//!
//! Upstream derives it from a seed whenever it is needed, and stores nothing. Devices trust the root for the lifetime
//! of a site, so neither the derivation nor the root's fields may ever change.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;

use actors::time::Timestamp;
use rcgen::{
    date_time_ymd, BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SignatureAlgorithm, SigningKey, SubjectPublicKeyInfo,
    PKCS_ECDSA_P256_SHA256,
};
use ring::signature::{EcdsaKeyPair, KeyPair as _, ECDSA_P256_SHA256_ASN1_SIGNING};
use rustls::pki_types::DnsName;
use rustls::sign::CertifiedKey;
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;

use super::ca::CaError;
use super::{certificates, CertificateInfo, TlsIdentity};

/// From its issue. An edge must reach upstream once in this time.
pub const LIFETIME_DAYS: u64 = 730;
/// The renewed certificate in the data directory, because the node may not write to its configuration.
pub const RENEWAL_FILE: &str = ".edge-certificate.pem";
/// The common name of a root, without its id.
const ROOT_NAME: &str = "Holdfast edge CA";
const HOSTS_MAX: usize = 16;
/// Of all hosts, so that they fit into the edge's definition.
const HOSTS_BYTES_MAX: usize = 600;

pub struct EdgeCa {
    params: CertificateParams,
    key: DerivedKey,
}

impl EdgeCa {
    pub fn derive(edge: &str, seed: &[u8; 32]) -> Result<Self, CaError> {
        let key = DerivedKey::new(seed).ok_or(rcgen::Error::RingUnspecified)?;
        let digest = Sha256::digest(key.der_bytes());
        let id: String = digest[..8].iter().map(|byte| format!("{byte:02x}")).collect();
        let mut params = with_subject(CertificateParams::default(), (edge, &format!("{ROOT_NAME} {id}")));
        params.not_after = date_time_ymd(2120, 1, 1);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Self { params, key })
    }

    /// In DER; the same bytes for the same seed.
    pub fn root(&self) -> Result<Vec<u8>, CaError> {
        Ok(self.params.self_signed(&self.key)?.der().to_vec())
    }

    /// A server certificate in DER, for loopback and `hosts`. `public_key` is a `SubjectPublicKeyInfo` in DER.
    pub fn issue(
        &self,
        (edge, hosts): (&str, &[String]),
        public_key: &[u8],
        now: Timestamp,
    ) -> Result<Vec<u8>, CaError> {
        let mut params = with_subject(CertificateParams::new(with_loopback(hosts))?, (edge, "Holdfast edge"));
        let end_secs = now.0 / 1000 + LIFETIME_DAYS * 86_400;
        params.not_after = OffsetDateTime::from_unix_timestamp(end_secs.cast_signed()).unwrap_or(self.params.not_after);
        params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let issuer = Issuer::from_params(&self.params, &self.key);
        let signed = params.signed_by(&SubjectPublicKeyInfo::from_der(public_key)?, &issuer)?;
        Ok(signed.der().to_vec())
    }
}

/// Whether this is the root of an edge's CA, or a certificate that it has signed.
pub fn is_from_edge_ca(der: &[u8]) -> bool {
    CertificateInfo::read(der).is_ok_and(|facts| facts.issuer.contains(ROOT_NAME))
}

/// A new private key in PEM, and its `SubjectPublicKeyInfo` in DER.
pub fn generate_key() -> Result<(String, Vec<u8>), CaError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    Ok((key.serialize_pem(), key.subject_public_key_info()))
}

/// Validates host names and IP addresses, and returns them in canonical form without duplicates.
pub fn canonical_hosts(hosts: &[String]) -> Result<Vec<String>, String> {
    if hosts.len() > HOSTS_MAX || hosts.iter().map(String::len).sum::<usize>() > HOSTS_BYTES_MAX {
        return Err(format!(
            "an edge has at most {HOSTS_MAX} hosts, of {HOSTS_BYTES_MAX} characters in total"
        ));
    }
    let mut all = Vec::new();
    for host in hosts {
        let canonical = match host.parse::<IpAddr>() {
            Ok(address) if !address.is_unspecified() => address.to_canonical().to_string(),
            Err(_) if DnsName::try_from(host.as_str()).is_ok() => host.trim_end_matches('.').to_ascii_lowercase(),
            _ => return Err(format!("{host:?} is not a host name or an IP address")),
        };
        if !all.contains(&canonical) {
            all.push(canonical);
        }
    }
    Ok(all)
}

/// The names in the certificate of an edge with these hosts.
pub fn with_loopback(hosts: &[String]) -> Vec<String> {
    let loopback = [
        "localhost".to_owned(),
        Ipv4Addr::LOCALHOST.to_string(),
        Ipv6Addr::LOCALHOST.to_string(),
    ];
    let missing = loopback.into_iter().filter(|name| !hosts.contains(name));
    hosts.iter().cloned().chain(missing).collect()
}

/// The host names and IP addresses in a certificate.
pub fn hosts_of(certificate: &CertificateInfo) -> Vec<String> {
    let names = certificate.names.iter();
    let hosts = names.filter_map(|name| name.strip_prefix("DNS:").or(name.strip_prefix("IP:")));
    hosts.map(str::to_ascii_lowercase).collect()
}

/// Replaces the certificate by its renewal in `data_dir`, if there is one for the same key from the same issuer.
pub fn with_renewal(identity: TlsIdentity, data_dir: &Path) -> TlsIdentity {
    let renewed = certificates(&data_dir.join(RENEWAL_FILE)).ok().and_then(|chain| {
        let facts = CertificateInfo::read(chain.first()?).ok()?;
        let key = CertifiedKey::new(chain, identity.key.key.clone());
        (facts.issuer == identity.facts.issuer && key.keys_match().is_ok()).then_some((key, facts))
    });
    match renewed {
        Some((key, facts)) => TlsIdentity {
            key: Arc::new(key),
            facts,
            ..identity
        },
        None => identity,
    }
}

/// The validity always starts on the same day, so that a device whose clock is behind accepts a renewal.
fn with_subject(mut params: CertificateParams, (organization, name): (&str, &str)) -> CertificateParams {
    params.not_before = date_time_ymd(2000, 1, 1);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, organization);
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// A P-256 key whose scalar is the seed. ring takes a scalar only from its random source. It derives each nonce from
/// the key and the message, so signatures without further randomness are safe, and reproducible.
struct DerivedKey(EcdsaKeyPair);

#[allow(deprecated)] // ring has no other fixed random source
impl DerivedKey {
    fn new(seed: &[u8; 32]) -> Option<Self> {
        let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
        let scalar = ring::test::rand::FixedSliceRandom { bytes: seed };
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &scalar).ok()?;
        let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &Self::no_randomness());
        key.ok().map(Self)
    }

    fn no_randomness() -> impl ring::rand::SecureRandom {
        ring::test::rand::FixedByteRandom { byte: 0 }
    }
}

impl PublicKeyData for DerivedKey {
    fn der_bytes(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for DerivedKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature = self.0.sign(&Self::no_randomness(), message);
        Ok(signature.map_err(|_| rcgen::Error::RingUnspecified)?.as_ref().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::super::{load, pem};
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    #[test]
    fn the_root_of_a_seed_never_changes() {
        let root = |seed| EdgeCa::derive("plant-7", &[seed; 32]).unwrap().root().unwrap();
        assert_eq!(root(1), root(1));
        assert_ne!(root(1), root(2));
        let subject = CertificateInfo::read(&root(1)).unwrap().subject;
        assert_eq!(subject, "O=plant-7, CN=Holdfast edge CA 256b1be32745d1d1");
    }

    #[test]
    fn a_renewal_counts_only_for_the_same_key_and_issuer() {
        let dir = tempfile::tempdir().unwrap();
        let ((key, public_key), (_, other_key)) = (generate_key().unwrap(), generate_key().unwrap());
        let write = |file: &str, seed: u8, host: &str, public_key: &[u8]| {
            let ca = EdgeCa::derive("plant-7", &[seed; 32]).unwrap();
            let der = ca.issue(("plant-7", &[host.to_owned()]), public_key, NOW).unwrap();
            std::fs::write(dir.path().join(file), pem(&der)).unwrap();
        };
        let key_file = dir.path().join("node.key");
        std::fs::write(&key_file, key).unwrap();
        std::fs::set_permissions(&key_file, std::fs::Permissions::from_mode(0o600)).unwrap();
        write("node.pem", 1, "old.test", &public_key);
        for (seed, renewed_key, expected) in [
            (1, &public_key, "new.test"),
            (2, &public_key, "old.test"),
            (1, &other_key, "old.test"),
        ] {
            write(RENEWAL_FILE, seed, "new.test", renewed_key);
            let identity = with_renewal(load(&dir.path().join("node.pem"), &key_file).unwrap(), dir.path());
            assert_eq!(hosts_of(&identity.facts), [expected, "localhost", "127.0.0.1", "::1"]);
        }
    }

    #[test]
    fn hosts_have_one_spelling() {
        let canonical = |hosts: &str| canonical_hosts(&Vec::from_iter(hosts.split(',').map(str::to_owned)));
        assert_eq!(
            canonical("Edge.Test.,edge.test,::ffff:10.0.0.1").unwrap(),
            ["edge.test", "10.0.0.1"]
        );
        for invalid in ["", "*.test", "a b", "a.test:8883", "0.0.0.0", &["a"; 17].join(",")] {
            assert!(canonical(invalid).is_err(), "{invalid}");
        }
    }
}
