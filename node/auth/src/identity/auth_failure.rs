//! Authentication failure reasons for logs and the audit log. The client receives the same response for all of them.

use std::fmt;

use actors::device::AuthProof;
use actors::time::Timestamp;
use serde_json::{json, Value};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthFailure {
    /// The client is remote, and development mode only accepts local clients.
    RemoteClient,
    /// The host in the user name is not a configured hub host.
    UnknownHost,
    /// The names identify an unknown or disabled tenant, or several tenants.
    UnknownTenant,
    /// The password has the token prefix but is malformed.
    MalformedToken,
    /// The token is for another device or host.
    WrongTokenScope,
    /// The client has no TLS, and `listen.plaintext_networks` does not admit it.
    PlaintextKey,
    /// The token has expired according to this node's clock, regardless of its signature.
    TokenExpired,
    /// The client certificate has expired.
    CertificateExpired,
    /// The client certificate is not yet valid.
    CertificateNotYetValid,
    /// The credentials are wrong, or the device is unknown or disabled.
    InvalidCredentials,
    /// Too many logins of the device have failed from this address.
    TooManyFailures,
}

impl AuthFailure {
    /// Classifies credentials that were rejected at `now`, allowing for clock skew.
    pub fn classify(proof: &AuthProof, now: Timestamp, tolerance_secs: u32) -> Self {
        match proof {
            AuthProof::Signature { expires_at, .. } if has_expired(*expires_at, now, tolerance_secs) => {
                Self::TokenExpired
            }
            _ => Self::InvalidCredentials,
        }
    }

    /// The `after` of the audit record.
    pub fn audit_json(self) -> Value {
        let mut record = json!({ "refused": "not-authorised", "why": self.name() });
        if self == Self::PlaintextKey {
            record["setting"] = "listen.plaintext_networks".into();
        }
        record
    }

    /// Stable code used in the audit log.
    pub fn name(self) -> &'static str {
        match self {
            Self::RemoteClient => "not-from-this-machine",
            Self::UnknownHost => "unknown-host",
            Self::UnknownTenant => "unknown-tenant",
            Self::MalformedToken => "malformed-token",
            Self::WrongTokenScope => "token-of-another",
            Self::PlaintextKey => "key-in-the-clear",
            Self::TokenExpired => "token-ended",
            Self::CertificateExpired => "certificate-expired",
            Self::CertificateNotYetValid => "certificate-not-yet-valid",
            Self::InvalidCredentials => "not-proven",
            Self::TooManyFailures => "too-many-failures",
        }
    }
}

impl fmt::Display for AuthFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RemoteClient => "development mode only accepts local clients",
            Self::UnknownHost => "the host in its user name is unknown (see azure.hub_hosts and the tenants' hosts)",
            Self::UnknownTenant => "its user name and host names do not identify exactly one enabled tenant",
            Self::MalformedToken => "its token is malformed",
            Self::WrongTokenScope => "its token is for another device or host",
            Self::PlaintextKey => "it logged in without TLS, and listen.plaintext_networks does not list its address",
            Self::TokenExpired => "its token has expired; check the device's clock",
            Self::CertificateExpired => "its certificate has expired",
            Self::CertificateNotYetValid => "its certificate is not valid yet; check the issuer's clock",
            Self::TooManyFailures => "too many of its logins have failed from this address; check its password",
            Self::InvalidCredentials => {
                "the device is unknown or disabled, or its credentials are wrong, or it must use its edge"
            }
        })
    }
}

/// Uses the same expiry check as [`actors::device::Credentials::prove`].
pub fn has_expired(expires_at: Timestamp, now: Timestamp, tolerance_secs: u32) -> bool {
    expires_at.plus_millis(u64::from(tolerance_secs) * 1000) <= now
}

#[cfg(test)]
mod tests {
    use actors::device::SecretKey;

    use super::*;

    #[test]
    fn distinguishes_expired_token_from_wrong_key() {
        let token = |end| AuthProof::Signature {
            signed: String::new(),
            signature: Vec::new(),
            expires_at: Timestamp(end),
        };
        let now = Timestamp(1_000_000);
        for (proof, expected) in [
            (token(0), AuthFailure::TokenExpired),
            (token(700_000), AuthFailure::TokenExpired),
            (token(700_001), AuthFailure::InvalidCredentials),
            (token(2_000_000), AuthFailure::InvalidCredentials),
            (
                AuthProof::Password(SecretKey(vec![1; 16])),
                AuthFailure::InvalidCredentials,
            ),
            (AuthProof::Nothing, AuthFailure::InvalidCredentials),
        ] {
            assert_eq!(AuthFailure::classify(&proof, now, 300), expected, "{proof:?}");
        }
    }
}
