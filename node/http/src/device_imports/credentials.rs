//! Decides the credentials of an imported device from its record and those that it already has.

use actors::device::{DeviceCertificate, DeviceCredentials, IssuedCredentials, SecretKey};
use node_api::device_imports::DeviceRecord;

use super::invalid;
use crate::context::HttpRequestContext;
use crate::credentials::{issued, key, thumbprint};
use crate::passwords;
use crate::problem::HttpProblem;

const ONE_KIND: &str = "a device has one kind of credentials: keys, a password, thumbprints or authority";

/// What an update does with the certificates of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateUpdate {
    Replace,
    Unchanged,
    /// With a warning.
    Keep(&'static str),
}

/// An older file must neither lock out a device that has renewed its certificate, nor readmit a revoked one.
pub fn certificate_update(current: Option<&DeviceCredentials>, imported: &[DeviceCertificate]) -> CertificateUpdate {
    let Some(DeviceCredentials::Issued(current)) = current else {
        return CertificateUpdate::Replace;
    };
    match (current.certificates.last(), imported.last()) {
        (own, other) if own == other => CertificateUpdate::Unchanged,
        (None, _) => CertificateUpdate::Keep("the device stays revoked; to readmit it, give it new credentials"),
        (Some(own), Some(other)) if own.expires_at >= other.expires_at && !imported.contains(own) => {
            CertificateUpdate::Keep("the device keeps its certificates, which are newer than the imported ones")
        }
        _ => CertificateUpdate::Replace,
    }
}

/// The credentials that the record asks for. `None` leaves them unchanged.
pub async fn of_record(
    context: &HttpRequestContext,
    record: &DeviceRecord,
    current: Option<&DeviceCredentials>,
    generate_keys: bool,
) -> Result<Option<Box<DeviceCredentials>>, HttpProblem> {
    let given = (record.password.as_ref(), record.password_hash.as_deref());
    if given != (None, None) || record.credentials.as_deref() == Some("password") {
        let others = DeviceRecord {
            credentials: record.credentials.clone().filter(|kind| kind != "password"),
            password: None,
            password_hash: None,
            ..record.clone()
        };
        if others.has_credentials() {
            return Err(invalid(ONE_KIND));
        }
        return Ok(Some(Box::new(passwords::credentials(context, given, current).await?)));
    }
    let Some(certificates) = &record.certificates else {
        return without_certificates(record, current, generate_keys);
    };
    let bootstrap = without_certificates(record, None, false)?;
    if certificates.is_empty() && bootstrap.is_some() {
        return Err(invalid(
            "an empty list of certificates revokes the device, so it can have no other credentials",
        ));
    }
    let credentials = IssuedCredentials {
        bootstrap: bootstrap.and_then(|it| IssuedCredentials::from(*it).bootstrap),
        ..issued(certificates.clone())?
    };
    Ok(Some(Box::new(credentials.into())))
}

/// An omitted key or thumbprint is taken from `current`.
fn without_certificates(
    record: &DeviceRecord,
    current: Option<&DeviceCredentials>,
    generate_keys: bool,
) -> Result<Option<Box<DeviceCredentials>>, HttpProblem> {
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let keys = (given(&record.primary_key), given(&record.secondary_key));
    let thumbprints = (given(&record.primary_thumbprint), given(&record.secondary_thumbprint));
    let (has_keys, has_thumbprints) = (keys != (None, None), thumbprints != (None, None));
    let credentials = match (given(&record.credentials).as_deref(), has_keys, has_thumbprints) {
        (None, false, false) if !generate_keys || current.is_some() => return Ok(None),
        (Some("authority"), false, false) => DeviceCredentials::Authority,
        (None | Some("keys"), _, false) => {
            let (primary, secondary) = match current {
                Some(DeviceCredentials::Keys { primary, secondary }) => (Some(primary), Some(secondary)),
                _ => (None, None),
            };
            let choose = |text: Option<String>, kept: Option<&SecretKey>, field| match kept.filter(|_| text.is_none()) {
                Some(kept) => Ok(kept.clone()),
                None => key(text, field),
            };
            DeviceCredentials::Keys {
                primary: choose(keys.0, primary, "primary_key")?,
                secondary: choose(keys.1, secondary, "secondary_key")?,
            }
        }
        (None | Some("thumbprints"), false, _) => {
            let (primary, secondary) = match current {
                Some(DeviceCredentials::Thumbprints { primary, secondary }) => (primary.clone(), secondary.clone()),
                _ => (None, None),
            };
            DeviceCredentials::Thumbprints {
                primary: thumbprint(thumbprints.0, "primary_thumbprint")?.or(primary),
                secondary: thumbprint(thumbprints.1, "secondary_thumbprint")?.or(secondary),
            }
        }
        (None | Some("keys" | "thumbprints" | "authority"), ..) => return Err(invalid(ONE_KIND)),
        (Some(_), ..) => {
            return Err(invalid(
                "credentials must be keys, password, thumbprints, authority or empty",
            ))
        }
    };
    Ok(Some(Box::new(credentials)))
}

#[cfg(test)]
mod tests {
    use actors::time::Timestamp;

    use super::*;

    #[test]
    fn an_older_file_neither_locks_out_nor_readmits() {
        let list = |numbers: &[u8]| -> Vec<_> {
            let certificate = |number: &u8| DeviceCertificate {
                sha256: [*number; 32],
                expires_at: Timestamp(u64::from(*number)),
            };
            numbers.iter().map(certificate).collect()
        };
        let cases: [(&[u8], &[u8], &str); 8] = [
            (&[1], &[1], "Unchanged"),
            (&[2], &[1, 2], "Unchanged"),
            (&[], &[], "Unchanged"),
            (&[1], &[2], "Replace"),
            (&[2], &[2, 1], "Replace"),
            (&[1], &[], "Replace"),
            (&[1, 2], &[1], "newer"),
            (&[], &[1], "revoked"),
        ];
        for (current, imported, expected) in cases {
            let current = IssuedCredentials {
                certificates: list(current),
                ..IssuedCredentials::default()
            };
            let update = certificate_update(Some(&current.into()), &list(imported));
            assert!(format!("{update:?}").contains(expected), "{imported:?}: {update:?}");
        }
    }
}
