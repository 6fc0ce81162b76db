//! Extracts certificate fields for display, metrics and comparison.

use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{json, Value};
use sha1::Digest as _;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

const DAY_SECS: f64 = 86_400.0;

/// Fields parsed from a certificate, without verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    pub subject: String,
    /// The subject's common name; empty without one.
    pub common_name: String,
    /// The subject's organization, or empty. The built-in CA puts the cluster ID here.
    pub organisation: String,
    pub issuer: String,
    /// Subject alternative names: `DNS:…`, `IP:…`, `URI:…`.
    pub names: Vec<String>,
    pub is_ca: bool,
    /// Hexadecimal.
    pub serial: String,
    /// Unix seconds.
    pub not_before: i64,
    pub not_after: i64,
    /// Thumbprints in uppercase hexadecimal, as in Azure.
    pub sha1: String,
    pub sha256: String,
}

impl CertificateInfo {
    pub fn read(der: &[u8]) -> Result<Self, String> {
        let (rest, certificate) =
            X509Certificate::from_der(der).map_err(|_| "is not an X.509 certificate".to_owned())?;
        if !rest.is_empty() {
            return Err("has trailing bytes after the certificate".to_owned());
        }
        let subject = certificate.subject();
        let first = |mut found: Box<dyn Iterator<Item = &x509_parser::x509::AttributeTypeAndValue<'_>> + '_>| {
            let text = found.next().and_then(|one| one.as_str().ok());
            text.unwrap_or_default().to_owned()
        };
        let names = certificate.subject_alternative_name().ok().flatten();
        let names = names.map(|names| names.value.general_names.iter().filter_map(name).collect());
        Ok(Self {
            subject: subject.to_string(),
            common_name: first(Box::new(subject.iter_common_name())),
            organisation: first(Box::new(subject.iter_organization())),
            issuer: certificate.issuer().to_string(),
            names: names.unwrap_or_default(),
            is_ca: certificate.is_ca(),
            serial: hex(certificate.raw_serial()),
            not_before: certificate.validity().not_before.timestamp(),
            not_after: certificate.validity().not_after.timestamp(),
            sha1: hex(&sha1::Sha1::digest(der)),
            sha256: hex(&sha2::Sha256::digest(der)),
        })
    }

    /// Negative once it has expired.
    pub fn days_left(&self, now: SystemTime) -> f64 {
        (self.not_after as f64 - secs(now)) / DAY_SECS
    }

    pub fn is_expired(&self, now: SystemTime) -> bool {
        self.days_left(now) <= 0.0
    }

    pub fn json(&self, now: SystemTime) -> Value {
        json!({
            "subject": self.subject, "issuer": self.issuer, "names": self.names, "is_ca": self.is_ca,
            "serial": self.serial, "not_before": format_time(self.not_before), "not_after": format_time(self.not_after),
            "days_left": self.days_left(now).floor(), "sha1": self.sha1, "sha256": self.sha256,
        })
    }

    pub fn not_after_text(&self) -> String {
        format_time(self.not_after)
    }
}

fn name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some(format!("DNS:{name}")),
        GeneralName::URI(uri) => Some(format!("URI:{uri}")),
        GeneralName::IPAddress(bytes) => {
            let address = match bytes.len() {
                4 => <[u8; 4]>::try_from(*bytes).ok().map(IpAddr::from),
                16 => <[u8; 16]>::try_from(*bytes).ok().map(IpAddr::from),
                _ => None,
            };
            address.map(|address| format!("IP:{address}"))
        }
        _ => None,
    }
}

fn secs(at: SystemTime) -> f64 {
    at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

fn format_time(secs: i64) -> String {
    let at = OffsetDateTime::from_unix_timestamp(secs).ok();
    at.and_then(|at| at.format(&Rfc3339).ok())
        .unwrap_or_else(|| "out of range".to_owned())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}
