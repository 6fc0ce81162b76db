//! Certificates that a tenant's CA has issued to a device (`docs/internals/adr/0101`). A credential stays valid until
//! the device uses a later one, so neither a lost response nor a delayed request locks the device out.

use serde::{Deserialize, Serialize};

use super::{AuthProof, DeviceCredentials, SecretKey, Thumbprint, VerifiedCredential};
use crate::time::Timestamp;

/// Certificates that a device may request per period.
pub const ISSUED_PER_PERIOD_MAX: u8 = 10;
/// The one in use, and those of one period.
pub const VALID_CERTIFICATES_MAX: usize = 1 + ISSUED_PER_PERIOD_MAX as usize;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCredentials {
    /// The oldest first. Empty after a revocation.
    pub certificates: Vec<DeviceCertificate>,
    /// What the device authenticated with before, until it uses a certificate.
    pub bootstrap: Option<BootstrapCredentials>,
    /// When the last certificate was issued or an operator replaced the list, and the number of certificates issued in
    /// the period that contains that time.
    pub period: (Timestamp, u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceCertificate {
    pub sha256: [u8; 32],
    pub expires_at: Timestamp,
}

/// The other kinds of [`DeviceCredentials`]. A separate type, so that decoding does not recurse.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapCredentials {
    Keys(SecretKey, SecretKey),
    Thumbprints(Option<Thumbprint>, Option<Thumbprint>),
    Authority,
}

impl From<DeviceCredentials> for IssuedCredentials {
    fn from(credentials: DeviceCredentials) -> Self {
        let bootstrap = match credentials {
            DeviceCredentials::Keys { primary, secondary } => BootstrapCredentials::Keys(primary, secondary),
            DeviceCredentials::Thumbprints { primary, secondary } => {
                BootstrapCredentials::Thumbprints(primary, secondary)
            }
            DeviceCredentials::Authority => BootstrapCredentials::Authority,
            DeviceCredentials::Issued(issued) => return *issued,
            // A password cannot be exchanged for a certificate.
            DeviceCredentials::Password(_) => return Self::default(),
        };
        Self {
            bootstrap: Some(bootstrap),
            ..Self::default()
        }
    }
}

impl From<IssuedCredentials> for DeviceCredentials {
    fn from(issued: IssuedCredentials) -> Self {
        Self::Issued(Box::new(issued))
    }
}

impl IssuedCredentials {
    pub fn bootstrap(&self) -> Option<DeviceCredentials> {
        Some(match self.bootstrap.clone()? {
            BootstrapCredentials::Keys(primary, secondary) => DeviceCredentials::Keys { primary, secondary },
            BootstrapCredentials::Thumbprints(primary, secondary) => {
                DeviceCredentials::Thumbprints { primary, secondary }
            }
            BootstrapCredentials::Authority => DeviceCredentials::Authority,
        })
    }

    /// The credential, if `proof` is one of the certificates. The caller checks its validity period.
    pub fn find(&self, proof: &AuthProof) -> Option<VerifiedCredential> {
        let AuthProof::Certificate { sha256, .. } = proof else {
            return None;
        };
        Some(VerifiedCredential::Thumbprint(Thumbprint(sha256.to_vec()))).filter(|it| self.position(it).is_some())
    }

    pub(super) fn position(&self, credential: &VerifiedCredential) -> Option<usize> {
        let VerifiedCredential::Thumbprint(Thumbprint(used)) = credential else {
            return None;
        };
        self.certificates.iter().position(|it| it.sha256 == used[..])
    }

    /// Without the credentials that are older than the used one. `None` if there are none.
    pub fn after_use_of(&self, credential: &VerifiedCredential) -> Option<Self> {
        let used = self
            .position(credential)
            .filter(|used| *used > 0 || self.bootstrap.is_some())?;
        Some(Self {
            certificates: self.certificates[used..].to_vec(),
            bootstrap: None,
            period: self.period,
        })
    }

    /// The time up to which unlisted certificates are superseded or revoked. `None` if only the time of the
    /// registration's last change is known.
    pub fn superseded_until(&self) -> Option<Timestamp> {
        Some(self.period.0).filter(|last| last.0 > 0 && !self.certificates.is_empty())
    }

    /// Periods start at multiples of `period_ms`.
    ///
    /// # Errors
    /// The device has reached its limit. Returns the end of the period.
    pub fn add(&mut self, certificate: DeviceCertificate, now: Timestamp, period_ms: u64) -> Result<(), Timestamp> {
        let (last, count) = self.period;
        // A node whose clock is behind must neither reset the count nor lower `superseded_until`.
        let now = if last < now.plus_millis(period_ms) {
            now.max(last)
        } else {
            now
        };
        let number = now.0 / period_ms;
        let count = if last.0 / period_ms == number { count } else { 0 };
        if count >= ISSUED_PER_PERIOD_MAX {
            return Err(Timestamp((number + 1) * period_ms));
        }
        self.period = (now, count + 1);
        if self.certificates.len() >= VALID_CERTIFICATES_MAX {
            // The oldest one that the device has never used.
            self.certificates.remove(1);
        }
        self.certificates.push(certificate);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(number: u8) -> DeviceCertificate {
        DeviceCertificate {
            sha256: [number; 32],
            expires_at: Timestamp(0),
        }
    }

    fn used(number: u8) -> VerifiedCredential {
        VerifiedCredential::Thumbprint(Thumbprint(vec![number; 32]))
    }

    #[test]
    fn the_certificate_in_use_survives_any_number_of_lost_responses() {
        let mut issued = IssuedCredentials::default();
        for number in 0..50 {
            issued
                .add(certificate(number), Timestamp(u64::from(number) * 100), 100)
                .unwrap();
        }
        assert_eq!(
            (issued.position(&used(0)), issued.certificates.len()),
            (Some(0), VALID_CERTIFICATES_MAX)
        );
        // The device received 48; the request for 49 was an earlier, delayed one.
        assert_eq!(
            issued.after_use_of(&used(48)).unwrap().certificates,
            [certificate(48), certificate(49)]
        );
    }

    #[test]
    fn the_limit_applies_per_period() {
        let mut issued = IssuedCredentials::default();
        (0..10).for_each(|number| issued.add(certificate(number), Timestamp(500), 100).unwrap());
        assert_eq!(issued.add(certificate(10), Timestamp(599), 100), Err(Timestamp(600)));
        // A clock that is still in the previous period.
        assert_eq!(issued.add(certificate(10), Timestamp(499), 100), Err(Timestamp(600)));
        assert_eq!(issued.add(certificate(10), Timestamp(600), 100), Ok(()));
    }
}
