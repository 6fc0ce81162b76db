//! How a device proves who it is, and whether what it presents does.
//!
//! Pure: the time is handed in, and a comparison takes as long for a wrong key as for a right one.

use std::fmt;

use hmac::{Hmac, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

use super::Refusal;
use crate::audit::short_hex;
use crate::time::Timestamp;

/// Shortest key, in bytes.
pub const KEY_BYTES_MIN: usize = 16;
/// Longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 64;
/// Longest text a token signs, in bytes.
pub const SIGNED_BYTES_MAX: usize = 1024;

/// A shared secret, as it is or wrapped (see `wrapped`). Never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretKey(#[serde(with = "serde_bytes")] pub Vec<u8>);

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(***)")
    }
}

/// SHA-1 (20 bytes) or SHA-256 (32 bytes) of a certificate's DER.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Thumbprint(#[serde(with = "serde_bytes")] pub Vec<u8>);

/// What a device must prove. Two of each, so that one can be replaced while the other is in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceCredentials {
    /// Knowledge of one of two shared secrets.
    Keys { primary: SecretKey, secondary: SecretKey },
    /// Possession of the key of one of two certificates, whoever issued them.
    Thumbprints {
        primary: Option<Thumbprint>,
        secondary: Option<Thumbprint>,
    },
    /// Possession of the key of a certificate for its id, issued by an authority of the cluster.
    Authority,
}

/// What a device presents with its CONNECT.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthProof {
    #[default]
    Nothing,
    /// A text and its HMAC-SHA256 by one of the keys. Whether the text speaks of this device was
    /// checked before.
    Signature {
        signed: String,
        #[serde(with = "serde_bytes")]
        signature: Vec<u8>,
        expires_at: Timestamp,
    },
    /// One of the keys itself.
    Password(SecretKey),
    /// The TLS handshake proved that the client has the key of this certificate.
    Certificate {
        sha1: [u8; 20],
        sha256: [u8; 32],
        /// It is valid, for this device's id, and issued by an authority of the cluster.
        authorised: bool,
    },
    /// Whoever has this key (SHA-256) of a shared access policy vouches for it; judged before.
    Policy([u8; 32]),
}

/// By what a session was opened: once that is no credential of the device any more, it ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum VerifiedCredential {
    /// Nothing was asked of it.
    #[default]
    Nothing,
    /// SHA-256 of the key.
    Key([u8; 32]),
    Thumbprint(Thumbprint),
    Authority,
    /// Its gateway device opened it.
    Gateway,
    /// SHA-256 of the key of a policy that vouched for it. Whoever holds the connection ends it with
    /// that key.
    Policy([u8; 32]),
}

/// Told of a device without its secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CredentialsKind {
    None,
    Keys,
    Thumbprints,
    Authority,
}

impl CredentialsKind {
    pub fn of(credentials: Option<&DeviceCredentials>) -> Self {
        match credentials {
            None => Self::None,
            Some(DeviceCredentials::Keys { .. }) => Self::Keys,
            Some(DeviceCredentials::Thumbprints { .. }) => Self::Thumbprints,
            Some(DeviceCredentials::Authority) => Self::Authority,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Keys => "keys",
            Self::Thumbprints => "thumbprints",
            Self::Authority => "authority",
        }
    }
}

impl DeviceCredentials {
    /// # Errors
    /// A key or thumbprint of a length that is none, or no thumbprint at all.
    pub fn check(&self) -> Result<(), Refusal> {
        let bad = |reason: String| Err(Refusal::CredentialsInvalid { reason });
        match self {
            DeviceCredentials::Keys { primary, secondary } => {
                primary.check()?;
                secondary.check()
            }
            DeviceCredentials::Thumbprints { primary, secondary } => {
                if primary.is_none() && secondary.is_none() {
                    return bad("at least one thumbprint is needed".to_owned());
                }
                let mut given = [primary, secondary].into_iter().flatten();
                match given.find(|thumbprint| !matches!(thumbprint.0.len(), 20 | 32)) {
                    Some(invalid) => bad(format!(
                        "a thumbprint has {} bytes; it is SHA-1 (20) or SHA-256 (32)",
                        invalid.0.len()
                    )),
                    None => Ok(()),
                }
            }
            DeviceCredentials::Authority => Ok(()),
        }
    }

    /// What `proof` proves at `now`; a token may be `tolerance_secs` past its end. Keys are plain here.
    ///
    /// # Errors
    /// It proves nothing: of another kind, of another key, or too late. One refusal for all, so
    /// that nobody learns how close a guess was.
    pub fn verify(
        &self,
        proof: &AuthProof,
        now: Timestamp,
        tolerance_secs: u32,
    ) -> Result<VerifiedCredential, Refusal> {
        match (self, proof) {
            (
                DeviceCredentials::Keys { primary, secondary },
                AuthProof::Signature {
                    signed,
                    signature,
                    expires_at,
                },
            ) => {
                let end = expires_at.plus_millis(u64::from(tolerance_secs) * 1000);
                if signed.len() > SIGNED_BYTES_MAX || end <= now {
                    return Err(Refusal::NotProven);
                }
                let is_signed_by = |key: &SecretKey| signature_matches(key, signed.as_bytes(), signature);
                match_either_key(primary, secondary, is_signed_by)
            }
            (DeviceCredentials::Keys { primary, secondary }, AuthProof::Password(given)) => {
                match_either_key(primary, secondary, |key| key_matches(key, given))
            }
            (DeviceCredentials::Thumbprints { primary, secondary }, AuthProof::Certificate { sha1, sha256, .. }) => {
                let matches = |stored: &&Thumbprint| stored.0 == sha1 || stored.0 == sha256;
                let mut stored = [primary, secondary].into_iter().flatten();
                let found = stored.find(matches).ok_or(Refusal::NotProven)?;
                Ok(VerifiedCredential::Thumbprint(found.clone()))
            }
            (DeviceCredentials::Authority, AuthProof::Certificate { authorised: true, .. }) => {
                Ok(VerifiedCredential::Authority)
            }
            // In the place of the device's own key, and of nothing else.
            (DeviceCredentials::Keys { .. }, AuthProof::Policy(key)) => Ok(VerifiedCredential::Policy(*key)),
            _ => Err(Refusal::NotProven),
        }
    }

    /// Whether what opened a session is still a credential.
    pub fn covers(&self, proven: &VerifiedCredential) -> bool {
        match (self, proven) {
            (_, VerifiedCredential::Gateway) => true,
            (DeviceCredentials::Keys { primary, secondary }, VerifiedCredential::Key(digest)) => {
                [primary, secondary].iter().any(|key| key.digest() == *digest)
            }
            (DeviceCredentials::Thumbprints { primary, secondary }, VerifiedCredential::Thumbprint(known)) => {
                [primary, secondary].into_iter().flatten().any(|stored| stored == known)
            }
            (DeviceCredentials::Authority, VerifiedCredential::Authority)
            | (DeviceCredentials::Keys { .. }, VerifiedCredential::Policy(_)) => true,
            _ => false,
        }
    }
}

impl SecretKey {
    /// # Errors
    /// It has a length that no key has.
    pub fn check(&self) -> Result<(), Refusal> {
        let bytes = self.0.len();
        if (KEY_BYTES_MIN..=KEY_BYTES_MAX).contains(&bytes) || self.wrapped().is_some() {
            return Ok(());
        }
        let reason = format!("a key has {bytes} bytes, {KEY_BYTES_MIN} to {KEY_BYTES_MAX} are allowed");
        Err(Refusal::CredentialsInvalid { reason })
    }

    /// SHA-256 of the key itself, also of a wrapped one.
    pub fn digest(&self) -> [u8; 32] {
        self.wrapped()
            .map_or_else(|| self.raw_digest(), |wrapped| wrapped.digest)
    }

    /// What tells it apart from others and gives nothing away, in hexadecimal digits; the same wrapped
    /// and plain.
    pub fn fingerprint(&self) -> String {
        short_hex(&self.digest())
    }

    /// Of what stands here, whatever it looks like.
    fn raw_digest(&self) -> [u8; 32] {
        Sha256::digest(&self.0).into()
    }

    /// HMAC-SHA256 of `text`: how tokens are signed and keys of a group's devices are derived.
    pub fn sign(&self, text: &[u8]) -> [u8; 32] {
        self.mac(text).finalize().into_bytes().into()
    }

    fn mac(&self, text: &[u8]) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC takes keys of any length");
        mac.update(text);
        mac
    }
}

fn signature_matches(key: &SecretKey, signed: &[u8], signature: &[u8]) -> Choice {
    let expected = key.mac(signed).finalize().into_bytes();
    expected.as_slice().ct_eq(signature)
}

/// Over digests, because keys differ in length. What is given is never a wrapped key: a digest that
/// somebody read on a disk must not stand in for the key.
fn key_matches(key: &SecretKey, given: &SecretKey) -> Choice {
    key.digest().ct_eq(&given.raw_digest())
}

/// Both are always tried.
fn match_either_key(
    primary: &SecretKey,
    secondary: &SecretKey,
    is_match: impl Fn(&SecretKey) -> Choice,
) -> Result<VerifiedCredential, Refusal> {
    let (first, second) = (is_match(primary), is_match(secondary));
    match (bool::from(first), bool::from(second)) {
        (true, _) => Ok(VerifiedCredential::Key(primary.digest())),
        (false, true) => Ok(VerifiedCredential::Key(secondary.digest())),
        (false, false) => Err(Refusal::NotProven),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use base64::Engine as _;

    use super::*;

    fn decoded(text: &str) -> Vec<u8> {
        base64::engine::general_purpose::STANDARD.decode(text).unwrap()
    }

    fn keys() -> DeviceCredentials {
        DeviceCredentials::Keys {
            primary: SecretKey(decoded("ZGV2aWNlLWtleS1vbmUtMDEyMzQ1Njc4OWFiY2RlZiE=")),
            secondary: SecretKey(b"another key of 16+".to_vec()),
        }
    }

    fn token(resource: &str, signature: &str) -> AuthProof {
        AuthProof::Signature {
            signed: format!("{resource}\n4102444800"),
            signature: decoded(signature),
            expires_at: Timestamp(4_102_444_800_000),
        }
    }

    /// Tokens that real clients made with this key, in each of their spellings.
    #[test]
    fn tokens_from_real_clients_are_accepted() {
        for (resource, signature) in [
            (
                "hub.test%2Fdevices%2Fdev1",
                "mtPz/BNDae23CWTNJHtMN+gf3MBYTlZbcXOMu7EsVNY=",
            ),
            (
                "hub.test%2fdevices%2fdev1",
                "u6jHuAKOdrAhJW3pTqolt5Pgs8sVgrezntYJayEIgnk=",
            ),
            (
                "0ne00TEST01/registrations/reg1",
                "7xCtggxuPzAROU3BU8BqUguRW4PpV7nux0naex00wfg=",
            ),
        ] {
            let proof = token(resource, signature);
            assert!(keys().verify(&proof, Timestamp(0), 0).is_ok(), "{resource}");
            let other = token("hub.test%2Fdevices%2Fdev2", signature);
            assert_eq!(keys().verify(&other, Timestamp(0), 0), Err(Refusal::NotProven));
        }
    }

    #[test]
    fn token_expires_after_tolerance() {
        let proof = token(
            "hub.test%2Fdevices%2Fdev1",
            "mtPz/BNDae23CWTNJHtMN+gf3MBYTlZbcXOMu7EsVNY=",
        );
        let end = 4_102_444_800_000;
        for (now, tolerance, is_valid) in [
            (end - 1, 0, true),
            (end, 0, false),
            (end + 59_999, 60, true),
            (end + 60_000, 60, false),
        ] {
            let proven = keys().verify(&proof, Timestamp(now), tolerance);
            assert_eq!(proven.is_ok(), is_valid, "{now} {tolerance}");
        }
    }

    #[test]
    fn credentials_accept_only_matching_proof_kind() {
        let certificate = |authorised| AuthProof::Certificate {
            sha1: [1; 20],
            sha256: [2; 32],
            authorised,
        };
        let thumbprints = |bytes: &[u8]| DeviceCredentials::Thumbprints {
            primary: None,
            secondary: Some(Thumbprint(bytes.to_vec())),
        };
        let password = |text: &[u8]| AuthProof::Password(SecretKey(text.to_vec()));
        let now = Timestamp(0);
        let accepts = |credentials: &DeviceCredentials, proof: &AuthProof| credentials.verify(proof, now, 0).is_ok();
        assert!(accepts(&keys(), &password(b"another key of 16+")));
        assert!(!accepts(&keys(), &password(b"another key of 16")));
        assert!(!accepts(&keys(), &AuthProof::Nothing));
        assert!(!accepts(&keys(), &certificate(true)));
        assert!(accepts(&thumbprints(&[1; 20]), &certificate(false)));
        assert!(accepts(&thumbprints(&[2; 32]), &certificate(false)));
        assert!(!accepts(&thumbprints(&[2; 20]), &certificate(true)));
        assert!(accepts(&keys(), &AuthProof::Policy([1; 32])));
        assert!(!accepts(&thumbprints(&[1; 20]), &AuthProof::Policy([1; 32])));
        assert!(!accepts(&DeviceCredentials::Authority, &AuthProof::Policy([1; 32])));
        assert!(accepts(&DeviceCredentials::Authority, &certificate(true)));
        assert!(!accepts(&DeviceCredentials::Authority, &certificate(false)));
    }

    /// One key can be replaced while the other is in use; the session that used the old one ends.
    #[test]
    fn session_is_valid_while_its_credential_is() {
        let proven = keys()
            .verify(
                &AuthProof::Password(SecretKey(b"another key of 16+".to_vec())),
                Timestamp(0),
                0,
            )
            .unwrap();
        assert!(keys().covers(&proven));
        let DeviceCredentials::Keys { primary, secondary } = keys() else {
            unreachable!("they are keys");
        };
        let new = SecretKey(vec![7; 32]);
        let other_rotated = DeviceCredentials::Keys {
            primary: new.clone(),
            secondary,
        };
        assert!(other_rotated.covers(&proven));
        let own_rotated = DeviceCredentials::Keys {
            primary,
            secondary: new,
        };
        assert!(!own_rotated.covers(&proven));
        assert!(!DeviceCredentials::Authority.covers(&proven));
        assert!(DeviceCredentials::Authority.covers(&VerifiedCredential::Gateway));
        assert!(!keys().covers(&VerifiedCredential::Nothing));
    }

    #[test]
    fn secrets_are_not_printed() {
        let text = format!(
            "{:?} {:?}",
            keys(),
            AuthProof::Password(SecretKey(b"another key of 16+".to_vec()))
        );
        assert!(!text.contains("another") && !text.contains("97"), "{text}");
    }
}
