//! Reasons why a client is refused, for logs and audit. The client itself gets the same answer for all of them.

use std::fmt;

use actors::device::AuthProof;
use actors::time::Timestamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthFailure {
    /// In development, only clients of this very machine are let in.
    RemoteClient,
    /// The user name names a host that is no hub here.
    UnknownHost,
    /// The names that were dialled mean no tenant, a disabled one, or two.
    UnknownTenant,
    /// It begins as a token and is none.
    MalformedToken,
    /// A good token for another device or host.
    WrongTokenScope,
    /// A key that others could have read on its way.
    PlaintextKey,
    /// The token has ended, by this node's clock; whether its key is right does not matter any more.
    TokenExpired,
    /// The client certificate's validity period is over.
    CertificateExpired,
    /// The client certificate's validity period has not begun.
    CertificateNotYetValid,
    /// Nothing that is presented proves who it is, or there is nobody of that name, or it is disabled.
    InvalidCredentials,
}

impl AuthFailure {
    /// Of a proof that was refused at `now`, with what clocks may differ.
    pub fn classify(proof: &AuthProof, now: Timestamp, tolerance_secs: u32) -> Self {
        match proof {
            AuthProof::Signature { expires_at, .. } if has_expired(*expires_at, now, tolerance_secs) => {
                Self::TokenExpired
            }
            _ => Self::InvalidCredentials,
        }
    }

    /// For programs that read the audit log.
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
        }
    }
}

impl fmt::Display for AuthFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RemoteClient => "in development only clients of this machine are let in",
            Self::UnknownHost => "the host in its user name is no hub here (azure.hub_hosts, or a tenant's hosts)",
            Self::UnknownTenant => "the names that it used mean no tenant that is enabled, or two",
            Self::MalformedToken => "its token is malformed",
            Self::WrongTokenScope => "its token is for another device or host",
            Self::PlaintextKey => "it sent its key as it is, and not over TLS",
            Self::TokenExpired => "its token has ended: is the device's clock right?",
            Self::CertificateExpired => "its certificate has expired",
            Self::CertificateNotYetValid => "its certificate is not valid yet: is the issuer's clock right?",
            Self::InvalidCredentials => {
                "no such device, or it is disabled, or its key or certificate is not the right one"
            }
        })
    }
}

/// As [`actors::device::Credentials::prove`] sees it.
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
