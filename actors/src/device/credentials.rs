//! Device credentials, and verification of the proof that a device presents.
//!
//! The functions are pure (the current time is a parameter), and key comparisons run in constant time.

use std::fmt;

use hmac::{Hmac, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

use super::{IssuedCredentials, PasswordHash, Refusal, VALID_CERTIFICATES_MAX};
use crate::audit::short_hex;
use crate::time::Timestamp;

/// Minimum key length, in bytes.
pub const KEY_BYTES_MIN: usize = 16;
/// Maximum key length, in bytes.
pub const KEY_BYTES_MAX: usize = 64;
/// Maximum length of the text that a token signs, in bytes.
pub const SIGNED_BYTES_MAX: usize = 1024;

/// A shared secret, in plaintext or wrapped (see `wrapped`). Its `Debug` output is redacted.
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

/// The credentials that a device authenticates with. Keys and thumbprints come in pairs, so that one can be rotated
/// while the other is in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceCredentials {
    /// Either of two shared secrets.
    Keys { primary: SecretKey, secondary: SecretKey },
    /// Either of two certificates, identified by thumbprint regardless of issuer.
    Thumbprints {
        primary: Option<Thumbprint>,
        secondary: Option<Thumbprint>,
    },
    /// A certificate for the device's ID, issued by a CA that the cluster trusts.
    Authority,
    /// Certificates from the tenant's CA. Requires [`crate::level::Level::SECURITY`].
    Issued(Box<IssuedCredentials>),
    /// A [`PasswordHash`] in its stored form. Requires [`crate::level::Level::PROFILES`].
    Password(SecretKey),
}

/// The proof of identity that a device presents with its CONNECT.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthProof {
    #[default]
    Nothing,
    /// A text and its HMAC-SHA256 under one of the keys. The caller has already checked that the text refers to this
    /// device.
    Signature {
        signed: String,
        #[serde(with = "serde_bytes")]
        signature: Vec<u8>,
        expires_at: Timestamp,
    },
    /// One of the keys, sent as the password.
    Password(SecretKey),
    /// A client certificate whose private key was verified in the TLS handshake.
    Certificate {
        sha1: [u8; 20],
        sha256: [u8; 32],
        /// The certificate is valid, names this device's ID, and was issued by a CA that the cluster trusts.
        authorised: bool,
    },
    /// The SHA-256 of a shared access policy key. The caller has already verified the token signed with it.
    Policy([u8; 32]),
    /// The client came through the alias of a login. Requires [`crate::level::Level::PROFILES`].
    Login(Box<super::LoginProof>),
    /// The digest of the stored hash against which the caller has verified the password.
    VerifiedPassword([u8; 32]),
}

/// The credential that a session was opened with. The session ends when that credential is revoked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum VerifiedCredential {
    /// No authentication was required.
    #[default]
    Nothing,
    /// SHA-256 of the key, or of the stored [`PasswordHash`].
    Key([u8; 32]),
    Thumbprint(Thumbprint),
    Authority,
    /// The session was opened by its gateway device.
    Gateway,
    /// SHA-256 of the shared access policy key. The node that holds the connection closes it when the key is revoked.
    Policy([u8; 32]),
    /// The device's [`super::Login::Token`]. Requires [`crate::level::Level::PROFILES`].
    LoginToken,
}

/// The kind of a device's credentials, without the secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CredentialsKind {
    None,
    Keys,
    Thumbprints,
    Authority,
    /// With the expiry of the newest certificate; `None` after a revocation.
    Issued(Option<Timestamp>),
    Password,
}

impl CredentialsKind {
    pub fn of(credentials: Option<&DeviceCredentials>) -> Self {
        match credentials {
            None => Self::None,
            Some(DeviceCredentials::Keys { .. }) => Self::Keys,
            Some(DeviceCredentials::Thumbprints { .. }) => Self::Thumbprints,
            Some(DeviceCredentials::Authority) => Self::Authority,
            Some(DeviceCredentials::Password(_)) => Self::Password,
            Some(DeviceCredentials::Issued(issued)) => Self::Issued(issued.certificates.last().map(|it| it.expires_at)),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Keys => "keys",
            Self::Thumbprints => "thumbprints",
            Self::Authority => "authority",
            Self::Issued(Some(_)) => "issued",
            Self::Issued(None) => "revoked",
            Self::Password => "password",
        }
    }
}

impl DeviceCredentials {
    pub fn check(&self) -> Result<(), Refusal> {
        let bad = |reason: String| Err(Refusal::CredentialsInvalid { reason });
        match self {
            DeviceCredentials::Keys { primary, secondary } => {
                primary.check()?;
                secondary.check()
            }
            DeviceCredentials::Thumbprints { primary, secondary } => {
                if primary.is_none() && secondary.is_none() {
                    return bad("at least one thumbprint is required".to_owned());
                }
                let mut given = [primary, secondary].into_iter().flatten();
                match given.find(|thumbprint| !matches!(thumbprint.0.len(), 20 | 32)) {
                    Some(invalid) => bad(format!(
                        "a thumbprint has {} bytes; it must be SHA-1 (20) or SHA-256 (32)",
                        invalid.0.len()
                    )),
                    None => Ok(()),
                }
            }
            DeviceCredentials::Issued(issued) if issued.certificates.len() > VALID_CERTIFICATES_MAX => {
                bad(format!("a device has at most {VALID_CERTIFICATES_MAX} certificates"))
            }
            DeviceCredentials::Password(hash) if hash.wrapped().is_none() => PasswordHash::from_secret(hash).map(drop),
            DeviceCredentials::Authority | DeviceCredentials::Issued(_) | DeviceCredentials::Password(_) => Ok(()),
        }
    }

    /// Verifies `proof` at time `now`. A token may have expired up to `tolerance_secs` ago. The keys must be unwrapped.
    ///
    /// # Errors
    /// Fails if the proof is of the wrong kind, uses the wrong key or has expired. All cases return the same error, so
    /// that it reveals nothing to an attacker.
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
            (DeviceCredentials::Issued(issued), _) => match issued.find(proof) {
                Some(certificate) => Ok(certificate),
                None => issued
                    .bootstrap()
                    .ok_or(Refusal::NotProven)?
                    .verify(proof, now, tolerance_secs),
            },
            (DeviceCredentials::Password(hash), AuthProof::VerifiedPassword(digest)) if hash.digest() == *digest => {
                Ok(VerifiedCredential::Key(*digest))
            }
            // A policy key can substitute for device keys only, not for certificates.
            (DeviceCredentials::Keys { .. }, AuthProof::Policy(key)) => Ok(VerifiedCredential::Policy(*key)),
            _ => Err(Refusal::NotProven),
        }
    }

    /// The secrets that are valid, including the keys of a device that has not used its certificate yet. The hash of a
    /// password counts as both.
    pub fn keys(&self) -> Option<[&SecretKey; 2]> {
        match self {
            Self::Keys { primary, secondary } => Some([primary, secondary]),
            Self::Password(hash) => Some([hash, hash]),
            Self::Issued(issued) => match &issued.bootstrap {
                Some(super::issued::BootstrapCredentials::Keys(primary, secondary)) => Some([primary, secondary]),
                _ => None,
            },
            _ => None,
        }
    }

    pub fn issued_certificates(&self) -> &[super::issued::DeviceCertificate] {
        match self {
            Self::Issued(issued) => &issued.certificates,
            _ => &[],
        }
    }

    pub fn is_revoked(&self) -> bool {
        matches!(self, Self::Issued(issued) if issued.certificates.is_empty() && issued.bootstrap.is_none())
    }

    /// Whether both have keys, and differ at most in how those are wrapped.
    pub fn are_same_keys(old: Option<&Self>, new: Option<&Self>) -> bool {
        let digests = |it: &Self| Some(it.keys()?.map(SecretKey::digest));
        old.zip(new).is_some_and(|(old, new)| {
            digests(old).is_some()
                && digests(old) == digests(new)
                && old.issued_certificates() == new.issued_certificates()
        })
    }

    /// Whether the credential that a session was opened with is still valid.
    pub fn covers(&self, proven: &VerifiedCredential) -> bool {
        match (self, proven) {
            (_, VerifiedCredential::Gateway) => true,
            (_, VerifiedCredential::LoginToken) => !self.is_revoked(),
            (DeviceCredentials::Issued(issued), _) => {
                issued.position(proven).is_some() || issued.bootstrap().is_some_and(|it| it.covers(proven))
            }
            (DeviceCredentials::Keys { primary, secondary }, VerifiedCredential::Key(digest)) => {
                [primary, secondary].iter().any(|key| key.digest() == *digest)
            }
            (DeviceCredentials::Password(hash), VerifiedCredential::Key(digest)) => hash.digest() == *digest,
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
    pub fn check(&self) -> Result<(), Refusal> {
        let bytes = self.0.len();
        if (KEY_BYTES_MIN..=KEY_BYTES_MAX).contains(&bytes) || self.wrapped().is_some() {
            return Ok(());
        }
        let reason = format!("a key has {bytes} bytes; it must have {KEY_BYTES_MIN} to {KEY_BYTES_MAX}");
        Err(Refusal::CredentialsInvalid { reason })
    }

    /// SHA-256 of the plaintext key, even if the key is wrapped.
    pub fn digest(&self) -> [u8; 32] {
        self.wrapped()
            .map_or_else(|| self.raw_digest(), |wrapped| wrapped.digest)
    }

    /// A hexadecimal fingerprint that identifies the key without revealing it. The same for wrapped and plaintext keys.
    pub fn fingerprint(&self) -> String {
        short_hex(&self.digest())
    }

    /// SHA-256 of the raw bytes, without checking whether they are a wrapped key.
    fn raw_digest(&self) -> [u8; 32] {
        Sha256::digest(&self.0).into()
    }

    /// HMAC-SHA256 of `text`. Used to sign tokens and to derive device keys from a group key.
    pub fn sign(&self, text: &[u8]) -> [u8; 32] {
        self.mac(text).finalize().into_bytes().into()
    }

    fn mac(&self, text: &[u8]) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC accepts keys of any length");
        mac.update(text);
        mac
    }
}

fn signature_matches(key: &SecretKey, signed: &[u8], signature: &[u8]) -> Choice {
    let expected = key.mac(signed).finalize().into_bytes();
    expected.as_slice().ct_eq(signature)
}

/// Compares digests, because keys differ in length. `given` is never treated as a wrapped key, so that a digest read
/// from disk cannot be used in place of the key.
fn key_matches(key: &SecretKey, given: &SecretKey) -> Choice {
    key.digest().ct_eq(&given.raw_digest())
}

/// Always checks both keys, so that timing does not reveal which one matched.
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

    /// Tokens that real clients generated with this key, in each of their URL encodings.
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

    /// Rotating the unused key keeps the session; rotating the key it used ends it.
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
            unreachable!("keys() returns key credentials");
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
