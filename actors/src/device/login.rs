//! The user name by which a device is found if its client id does not name it (`docs/internals/adr/0156`).

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::AuthProof;
use crate::audit::unnested_proof;
use crate::id::DeviceId;

/// Maximum length of a login name or token, in bytes.
pub const LOGIN_BYTES_MAX: usize = 128;
/// Minimum length of a login token, in bytes.
pub const LOGIN_TOKEN_BYTES_MIN: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Login {
    /// The device also presents its credentials.
    Name(Box<str>),
    /// The user name is the secret, and authenticates the device alone.
    Token(LoginDigest),
}

/// The hash of a user name. Its `Debug` output is redacted.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginDigest(pub [u8; 32]);

/// What a client presents to the device that an alias points to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginProof {
    pub digest: LoginDigest,
    /// Whether the connection may carry a secret.
    pub is_protected: bool,
    #[serde(deserialize_with = "unnested_proof")]
    pub proof: AuthProof,
}

/// The messages never repeat the text, which may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLogin {
    #[error("a login must have 1 to {LOGIN_BYTES_MAX} bytes")]
    Length,
    #[error("a login token must have at least {LOGIN_TOKEN_BYTES_MIN} bytes")]
    ShortToken,
    #[error("a login cannot contain control characters, or start or end with a space")]
    Whitespace,
    #[error("a login token cannot contain @, which separates it from the tenant")]
    TenantSeparator,
}

impl Login {
    pub fn name(name: &str) -> Result<Self, InvalidLogin> {
        check(name).map(|()| Self::Name(name.into()))
    }

    pub fn token(token: &str) -> Result<Self, InvalidLogin> {
        check(token)?;
        if token.len() < LOGIN_TOKEN_BYTES_MIN {
            return Err(InvalidLogin::ShortToken);
        }
        // It would also accept the clients of a deleted tenant, whatever their password.
        if token.contains('@') {
            return Err(InvalidLogin::TenantSeparator);
        }
        Ok(Self::Token(LoginDigest::of(token)))
    }

    /// `None` for a token.
    pub fn as_name(&self) -> Option<&str> {
        match self {
            Self::Name(name) => Some(name),
            Self::Token(_) => None,
        }
    }

    pub fn is_token(&self) -> bool {
        matches!(self, Self::Token(_))
    }

    pub fn digest(&self) -> LoginDigest {
        match self {
            Self::Name(name) => LoginDigest::of(name),
            Self::Token(digest) => *digest,
        }
    }
}

fn check(text: &str) -> Result<(), InvalidLogin> {
    if text.is_empty() || text.len() > LOGIN_BYTES_MAX {
        Err(InvalidLogin::Length)
    } else if text.trim() != text || text.contains(char::is_control) {
        Err(InvalidLogin::Whitespace)
    } else {
        Ok(())
    }
}

impl LoginDigest {
    /// Depends on no key and no tenant, so it is the same after a key rotation, on another stamp and on an edge.
    pub fn of(user_name: &str) -> Self {
        let hash = Sha256::new().chain_update("holdfast login\0").chain_update(user_name);
        Self(hash.finalize().into())
    }

    /// The id of the identity that points to the device.
    pub fn alias(&self) -> DeviceId {
        DeviceId::of_login(&self.0)
    }
}

impl fmt::Debug for LoginDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LoginDigest(***)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::codec;

    #[test]
    fn logins_are_validated() {
        let long = "x".repeat(LOGIN_BYTES_MAX + 1);
        for (text, as_name, as_token) in [
            ("kitchen plug", None, None),
            (&long[1..], None, None),
            ("plug", None, Some(InvalidLogin::ShortToken)),
            ("plug@example.org", None, Some(InvalidLogin::TenantSeparator)),
            ("", Some(InvalidLogin::Length), Some(InvalidLogin::Length)),
            (&long[..], Some(InvalidLogin::Length), Some(InvalidLogin::Length)),
            (
                "12345678 ",
                Some(InvalidLogin::Whitespace),
                Some(InvalidLogin::Whitespace),
            ),
            (
                "1234\n5678",
                Some(InvalidLogin::Whitespace),
                Some(InvalidLogin::Whitespace),
            ),
        ] {
            assert_eq!((Login::name(text).err(), Login::token(text).err()), (as_name, as_token));
        }
    }

    #[test]
    fn an_alias_is_a_stored_id_that_no_client_can_name() {
        let alias = LoginDigest::of("plug").alias();
        assert_eq!(codec::decode(&codec::encode(&alias)), Ok(alias.clone()));
        assert!(alias.is_login() && !alias.is_device() && !alias.is_enrollment());
        assert!(DeviceId::parse_with_module(alias.as_str()).is_err());
    }

    #[test]
    fn nested_proofs_are_not_decoded() {
        let wrap = |proof| {
            AuthProof::Login(Box::new(LoginProof {
                digest: LoginDigest::of("plug"),
                is_protected: true,
                proof,
            }))
        };
        let decodes = |proof: AuthProof| codec::decode::<AuthProof>(&codec::encode(&proof)).is_ok();
        assert!(decodes(wrap(AuthProof::Nothing)) && !decodes(wrap(wrap(AuthProof::Nothing))));
    }
}
