//! The stored form of a device's password: a salted hash with its cost (`docs/internals/adr/0157`).
//!
//! Salt, cost and hash form one [`SecretKey`], so they are wrapped together, and the digest in the header of a wrapped
//! key does not help to guess the password. Hashes are computed by `node_auth`, never on a shard's thread.

use std::ops::RangeInclusive;

use base64::engine::general_purpose::STANDARD_NO_PAD;
use base64::Engine as _;

use super::{Refusal, SecretKey};

pub const PASSWORD_SALT_BYTES: usize = 16;
/// The upper bound limits the time for which one login occupies a thread.
const ITERATIONS: RangeInclusive<u32> = 1_000..=100_000;
/// The first byte of the stored form: `algorithm 1 | iterations 4 | salt 16 | hash 32`.
const PBKDF2_SHA256: u8 = 1;
const TEXT_PREFIX: &str = "$pbkdf2-sha256$i=";

/// A PBKDF2-HMAC-SHA256 hash. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, Copy)]
pub struct PasswordHash {
    pub iterations: u32,
    pub salt: [u8; PASSWORD_SALT_BYTES],
    pub hash: [u8; 32],
}

impl PasswordHash {
    /// Reads the stored form, which must be unwrapped.
    pub fn from_secret(secret: &SecretKey) -> Result<Self, Refusal> {
        let read = || {
            let (iterations, rest) = secret.0.strip_prefix(&[PBKDF2_SHA256])?.split_first_chunk::<4>()?;
            let (salt, hash) = rest.split_first_chunk::<PASSWORD_SALT_BYTES>()?;
            Self::new(u32::from_be_bytes(*iterations), salt, hash)
        };
        read().ok_or_else(invalid)
    }

    pub fn to_secret(self) -> SecretKey {
        let parts: [&[u8]; 4] = [&[PBKDF2_SHA256], &self.iterations.to_be_bytes(), &self.salt, &self.hash];
        SecretKey(parts.concat())
    }

    /// Parses the PHC string format, in which exports carry a hash to another cluster.
    pub fn from_text(text: &str) -> Result<Self, Refusal> {
        let read = || {
            let (iterations, rest) = text.strip_prefix(TEXT_PREFIX)?.split_once('$')?;
            let (salt, hash) = rest.split_once('$')?;
            let (salt, hash) = (STANDARD_NO_PAD.decode(salt).ok()?, STANDARD_NO_PAD.decode(hash).ok()?);
            Self::new(iterations.parse().ok()?, &salt, &hash)
        };
        read().ok_or_else(invalid)
    }

    pub fn to_text(self) -> String {
        let (salt, hash) = (STANDARD_NO_PAD.encode(self.salt), STANDARD_NO_PAD.encode(self.hash));
        format!("{TEXT_PREFIX}{}${salt}${hash}", self.iterations)
    }

    fn new(iterations: u32, salt: &[u8], hash: &[u8]) -> Option<Self> {
        Some(Self {
            iterations: Some(iterations).filter(|count| ITERATIONS.contains(count))?,
            salt: salt.try_into().ok()?,
            hash: hash.try_into().ok()?,
        })
    }
}

fn invalid() -> Refusal {
    let reason = format!(
        "a password hash must have the form {TEXT_PREFIX}N$SALT$HASH, with {} to {} iterations, as an export writes it",
        ITERATIONS.start(),
        ITERATIONS.end()
    );
    Refusal::CredentialsInvalid { reason }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::{AuthProof, DeviceCredentials};
    use super::*;
    use crate::time::Timestamp;

    fn hash(byte: u8) -> PasswordHash {
        PasswordHash {
            iterations: 10_000,
            salt: [byte; PASSWORD_SALT_BYTES],
            hash: [2; 32],
        }
    }

    #[test]
    fn stored_form_is_stable_and_survives_the_text_form() {
        let secret = hash(1).to_secret();
        assert_eq!(secret.0, [vec![1, 0, 0, 0x27, 0x10], vec![1; 16], vec![2; 32]].concat());
        let text = PasswordHash::from_secret(&secret).unwrap().to_text();
        assert_eq!(PasswordHash::from_text(&text).unwrap().to_secret(), secret);
        for broken in [
            text.replace("10000", "100001"),
            text.replace("10000", "0"),
            format!("{text}A"),
        ] {
            assert!(PasswordHash::from_text(&broken).is_err(), "{broken}");
        }
        assert!(DeviceCredentials::Password(SecretKey(vec![1; 32])).check().is_err());
    }

    #[test]
    fn only_the_verified_current_password_opens_and_keeps_a_session() {
        let (secret, other) = (hash(1).to_secret(), hash(3).to_secret());
        let credentials = DeviceCredentials::Password(secret.clone());
        let verify = |proof| credentials.verify(&proof, Timestamp(0), 0);
        let proven = verify(AuthProof::VerifiedPassword(secret.digest())).unwrap();
        assert!(credentials.covers(&proven) && !DeviceCredentials::Password(other.clone()).covers(&proven));
        for proof in [
            AuthProof::VerifiedPassword(other.digest()),
            AuthProof::Password(secret.clone()),
            AuthProof::Policy(secret.digest()),
            AuthProof::Nothing,
        ] {
            assert_eq!(verify(proof), Err(Refusal::NotProven));
        }
    }
}
