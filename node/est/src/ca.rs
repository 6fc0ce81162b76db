//! A tenant's issuing CA. It is stored in the catalog as JSON, with its private key encrypted.

use actors::device::{DeviceCertificate, KeyOwner, KeyProtection, SecretKey};
use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::catalog::{
    DefinitionChange, DefinitionKind, DefinitionSource, DefinitionType, Definitions, InvalidDefinition,
    UnreadableDefinition,
};
use node_auth::tls::{self, CertificateInfo};
use node_base::random;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use ring::aead::{Aad, LessSafeKey, Nonce, UnboundKey, AES_256_GCM};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;

use crate::certificate::{self, CertificateSigner};
use crate::recovery::{IssueTime, RecoveryPeriod};

pub const DAY_SECS: u64 = 86_400;
const PERIOD_SECS_MAX: u64 = 3650 * DAY_SECS;
const CA_LIFETIME_SECS: u64 = 20 * 365 * DAY_SECS;
/// Allows for clocks that are behind.
const BACKDATED_SECS: u64 = 300;
/// Without a MAC, a serial number is 16 random bytes, encoded with a sign and without leading zeros.
const RANDOM_SERIAL_BYTES: std::ops::RangeInclusive<usize> = 13..=17;
const CHAIN_MAX: usize = 4;
const PREVIOUS_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum DeviceCaError {
    /// The caller's input is unusable.
    #[error("{0}")]
    Invalid(String),
    #[error("the device CA failed: {0}")]
    Failed(String),
}

pub(crate) fn failed(error: impl ToString) -> DeviceCaError {
    DeviceCaError::Failed(error.to_string())
}

/// The only part that the audit log shows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeviceCaSummary {
    pub subject: String,
    pub sha256: String,
    pub expires_at: Timestamp,
    /// The lifetime of issued certificates.
    pub lifetime_secs: u64,
    /// How long after its expiry a certificate can still be renewed.
    pub grace_secs: u64,
    /// The newest first, including those that have ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recovery: Vec<RecoveryPeriod>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct DeviceCa {
    pub summary: DeviceCaSummary,
    /// The issuing certificate, followed by its chain, in PEM.
    pub chain: Vec<String>,
    /// The certificates from before a rotation, the newest first.
    pub previous: Vec<String>,
    /// Wrapped by a root key. It encrypts only `private_key`, so the nonce is constant.
    data_key: SecretKey,
    private_key: String,
    /// Authenticates serial numbers: the `data_key` of the tenant's first CA. `None` until a rotation.
    serial_key: Option<SecretKey>,
    /// Certificates that were issued later have an authenticated serial number. `None` if that is not known.
    authenticated_since: Option<Timestamp>,
    /// When the tenant's first CA was created; 0 if unknown.
    #[serde(default)]
    pub(crate) created_at: Timestamp,
}

impl DefinitionType for DeviceCa {
    const KIND: DefinitionKind = DefinitionKind::DeviceCa;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json()
    }
}

impl DeviceCa {
    /// The name of a tenant's only definition of this kind.
    pub const NAME: &str = "ca";

    /// The CA and its revision.
    pub fn read(definitions: &Definitions, tenant: TenantId) -> Result<Option<(Self, u64)>, UnreadableDefinition> {
        let stored = definitions.find(tenant, Self::NAME);
        stored.map(|it| Ok((it.read()?, it.record.revision))).transpose()
    }

    /// `None` keeps a value.
    pub fn set_periods(&mut self, lifetime_secs: Option<u64>, grace_secs: Option<u64>) -> Result<(), DeviceCaError> {
        let settings = &mut self.summary;
        settings.lifetime_secs = lifetime_secs.unwrap_or(settings.lifetime_secs);
        settings.grace_secs = grace_secs.unwrap_or(settings.grace_secs);
        if !(10..=PERIOD_SECS_MAX).contains(&settings.lifetime_secs) || settings.grace_secs > PERIOD_SECS_MAX {
            let reason = "the lifetime must be 10 s to 3650 days, and the grace period at most 3650 days";
            return Err(DeviceCaError::Invalid(reason.to_owned()));
        }
        Ok(())
    }

    /// The change that stores this CA, provided that the stored one has `revision`.
    pub fn put_change(&self, tenant: TenantId, revision: u64) -> DefinitionChange {
        let text = serde_json::json!(self).to_string();
        DefinitionChange::put(Self::key(tenant, Self::NAME), text, Some(revision))
    }

    /// Creates a self-signed CA with an ECDSA P-256 key.
    pub fn generate(
        (tenant, name): (TenantId, &str),
        roots: KeyProtection,
        now: Timestamp,
    ) -> Result<Self, DeviceCaError> {
        let key = KeyPair::generate().map_err(failed)?;
        let common_name = format!("Holdfast device CA {}", random::hex(4).map_err(failed)?);
        let mut params = params((name, &common_name), now..now.plus_millis(CA_LIFETIME_SECS * 1000))?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Self::import(
            tenant,
            (&params.self_signed(&key).map_err(failed)?.pem(), &key.serialize_pem()),
            roots,
            now,
        )
    }

    /// `certificates` contains the issuing certificate and optionally its chain, in any order.
    pub fn import(
        tenant: TenantId,
        (certificates, key): (&str, &str),
        roots: KeyProtection,
        now: Timestamp,
    ) -> Result<Self, DeviceCaError> {
        let invalid = |reason: &str| DeviceCaError::Invalid(reason.to_owned());
        roots
            .root()
            .ok_or_else(|| invalid("a device CA requires a root key; set security.root_key_file"))?;
        let mut chain =
            tls::certificates_in(certificates).map_err(|reason| invalid(&format!("the certificate {reason}")))?;
        if chain.len() > CHAIN_MAX {
            return Err(invalid(&format!("the chain has more than {CHAIN_MAX} certificates")));
        }
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).ok().and_then(|der| KeyPair::try_from(&der).ok()).ok_or_else(|| {
            invalid("the key is not an unencrypted PKCS#8 key for ECDSA P-256 or P-384, Ed25519 or RSA; convert it with `openssl pkey -in FILE`")
        })?;
        let parsed = chain
            .iter()
            .enumerate()
            .filter_map(|(at, der)| Some((at, x509_parser::parse_x509_certificate(der).ok()?.1)));
        let own = { parsed }.find(|(_, it)| *it.public_key().subject_public_key.data == *key.der_bytes());
        let (at, own) = own.ok_or_else(|| invalid("the key does not belong to the certificate"))?;
        if !own.is_ca()
            || own
                .key_usage()
                .ok()
                .flatten()
                .is_some_and(|usage| !usage.value.key_cert_sign())
        {
            return Err(invalid(
                "the certificate is not a CA certificate: it needs CA:TRUE and keyCertSign",
            ));
        }
        if own
            .extended_key_usage()
            .ok()
            .flatten()
            .is_some_and(|usage| !usage.value.client_auth && !usage.value.any)
        {
            return Err(invalid("the certificate's extended key usage lacks clientAuth"));
        }
        if own.validity().not_before.timestamp() > (now.0 / 1000 + BACKDATED_SECS).cast_signed() {
            return Err(invalid("the certificate is not valid yet"));
        }
        let subject = certificate::display_name(own.subject());
        chain.swap(0, at);
        let info = CertificateInfo::read(&chain[0]).map_err(DeviceCaError::Invalid)?;
        let expires_at = Timestamp(u64::try_from(info.not_after).unwrap_or(0).saturating_mul(1000));
        if expires_at <= now {
            return Err(invalid(&format!(
                "the certificate expired at {}",
                info.not_after_text()
            )));
        }
        let (data_key, mut private_key) = (SecretKey(random::bytes(32).map_err(failed)?), key.serialize_der());
        cipher(&data_key)?
            .seal_in_place_append_tag(nonce(), Aad::empty(), &mut private_key)
            .map_err(failed)?;
        Ok(Self {
            summary: DeviceCaSummary {
                subject,
                sha256: info.sha256,
                expires_at,
                lifetime_secs: 90 * DAY_SECS,
                grace_secs: 30 * DAY_SECS,
                recovery: Vec::new(),
            },
            chain: chain.iter().map(|der| tls::pem(der)).collect(),
            previous: Vec::new(),
            data_key: roots
                .for_storage(&data_key, &KeyOwner::DeviceCa(tenant))
                .map_err(failed)?,
            private_key: STANDARD.encode(private_key),
            serial_key: None,
            authenticated_since: None,
            created_at: now,
        })
    }

    /// Records that every node issues authenticated serial numbers from now on.
    pub fn require_authenticated_serials(&mut self, now: Timestamp) {
        self.authenticated_since.get_or_insert(now);
    }

    /// Takes over the settings of the CA that this one replaces, and keeps publishing and recognizing its certificates.
    pub fn succeed(&mut self, old: Self, tenant: TenantId, roots: KeyProtection) {
        // A rotation must also work if the root key of the old CA is lost.
        let serial_key = old.plaintext_serial_key(tenant, roots).ok();
        self.serial_key = serial_key.and_then(|key| roots.for_storage(&key, &KeyOwner::DeviceCa(tenant)).ok());
        self.authenticated_since = old.authenticated_since.or(self.authenticated_since);
        (self.created_at, self.summary.recovery) = (old.created_at, old.summary.recovery);
        (self.summary.lifetime_secs, self.summary.grace_secs) = (old.summary.lifetime_secs, old.summary.grace_secs);
        let previous = old
            .chain
            .into_iter()
            .chain(old.previous)
            .filter(|pem| !self.chain.contains(pem));
        self.previous = previous.take(PREVIOUS_MAX).collect();
    }

    /// Wraps the keys with the current root key. Returns whether that changed them.
    pub fn rewrap(&mut self, tenant: TenantId, roots: KeyProtection) -> Result<bool, DeviceCaError> {
        let mut is_changed = false;
        for key in self.serial_key.iter_mut().chain([&mut self.data_key]) {
            let wrapped = roots.for_storage(key, &KeyOwner::DeviceCa(tenant)).map_err(failed)?;
            is_changed |= std::mem::replace(key, wrapped) != *key;
        }
        Ok(is_changed)
    }

    /// The current chain, followed by the previous certificates.
    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.chain
            .iter()
            .chain(&self.previous)
            .filter_map(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok())
            .collect()
    }

    /// Issues a client certificate, which does not outlive the CA.
    pub fn issue(
        &self,
        (device, tenant): (&DeviceKey, &str),
        public_key: &SubjectPublicKeyInfo,
        roots: KeyProtection,
        now: Timestamp,
    ) -> Result<(Vec<u8>, DeviceCertificate), DeviceCaError> {
        let expires_at = Timestamp((now.0 / 1000 + self.summary.lifetime_secs) * 1000).min(self.summary.expires_at);
        if expires_at <= now {
            return Err(failed("it has expired; run `holdfast ca rotate`"));
        }
        let data_key = roots
            .to_plaintext(&self.data_key, &KeyOwner::DeviceCa(device.tenant))
            .map_err(failed)?;
        let mut key = STANDARD.decode(&self.private_key).map_err(failed)?;
        let key = cipher(&data_key)?
            .open_in_place(nonce(), Aad::empty(), &mut key)
            .map_err(failed)?;
        let signer = CertificateSigner {
            certificate: &CertificateDer::from_pem_slice(self.chain[0].as_bytes()).map_err(failed)?,
            key: KeyPair::try_from(&*key).map_err(failed)?,
            serial_key: self.plaintext_serial_key(device.tenant, roots)?,
        };
        let mut params = params((tenant, device.device.as_str()), now..expires_at)?;
        params.subject_alt_names = vec![SanType::URI(
            format!("holdfast://tenant/{tenant}").try_into().map_err(failed)?,
        )];
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let der = signer.sign(&params, public_key, now)?;
        let sha256 = Sha256::digest(&der).into();
        Ok((der, DeviceCertificate { sha256, expires_at }))
    }

    /// When [`Self::issue`] issued the certificate to this device; `None` if it did not.
    pub(crate) fn issue_time(
        &self,
        (device, tenant): (&DeviceKey, &cluster::catalog::TenantRecord),
        der: &[u8],
        roots: KeyProtection,
    ) -> Option<IssueTime> {
        let info = CertificateInfo::read(der).ok()?;
        if info.common_name != device.device.as_str()
            || !tenant.accepts_name(&info.organisation)
            || info.names != [format!("URI:holdfast://tenant/{}", info.organisation)]
        {
            return None;
        }
        if let Some(at) = certificate::authenticated_time(der, &self.plaintext_serial_key(device.tenant, roots).ok()?) {
            return Some(IssueTime::Authenticated(at));
        }
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let at = Timestamp((u64::try_from(info.not_before).ok()? + BACKDATED_SECS) * 1000);
        let is_own = self
            .authenticated_since
            .is_none_or(|since| (self.created_at..since).contains(&at))
            && !info.is_ca
            && RANDOM_SERIAL_BYTES.contains(&parsed.raw_serial().len())
            && self
                .issuing_certificates()
                .iter()
                .any(|ca| certificate::is_signed_by(&parsed, ca));
        is_own.then_some(IssueTime::Signed(at))
    }

    /// The current and previous issuing certificates, without the CAs above them.
    fn issuing_certificates(&self) -> Vec<CertificateDer<'static>> {
        let all = self.certificates();
        let is_parent = |ca: &CertificateDer<'_>| {
            let mut others = all
                .iter()
                .filter(|it| *it != ca)
                .flat_map(|it| x509_parser::parse_x509_certificate(it));
            others.any(|(_, it)| certificate::is_signed_by(&it, ca))
        };
        all.iter()
            .filter(|ca| **ca == all[0] || !is_parent(ca))
            .cloned()
            .collect()
    }

    fn plaintext_serial_key(&self, tenant: TenantId, roots: KeyProtection) -> Result<SecretKey, DeviceCaError> {
        let key = self.serial_key.as_ref().unwrap_or(&self.data_key);
        roots.to_plaintext(key, &KeyOwner::DeviceCa(tenant)).map_err(failed)
    }
}

fn params(
    (organization, name): (&str, &str),
    validity: std::ops::Range<Timestamp>,
) -> Result<CertificateParams, DeviceCaError> {
    let date = |secs: u64| OffsetDateTime::from_unix_timestamp(secs.cast_signed()).map_err(failed);
    let mut params = CertificateParams::default();
    params.not_before = date((validity.start.0 / 1000).saturating_sub(BACKDATED_SECS))?;
    params.not_after = date(validity.end.0 / 1000)?;
    params.serial_number = Some(random::bytes(16).map_err(failed)?.into());
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, organization);
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

fn cipher(key: &SecretKey) -> Result<LessSafeKey, DeviceCaError> {
    UnboundKey::new(&AES_256_GCM, &key.0)
        .map(LessSafeKey::new)
        .map_err(failed)
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key(Default::default())
}
