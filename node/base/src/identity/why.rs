//! Reasons why a client is refused, for logs and audit. The client itself gets the same answer for all of them.

use std::fmt;

use actors::device::Proof;
use actors::time::Timestamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// In development, only clients of this very machine are let in.
    Elsewhere,
    /// The user name names a host that is no hub here.
    Host,
    /// The names that were dialled mean no tenant, a disabled one, or two.
    Tenant,
    /// It begins as a token and is none.
    NoToken,
    /// A good token for another device or host.
    OtherToken,
    /// A key that others could have read on its way.
    OpenWire,
    /// The token has ended, by this node's clock; whether its key is right does not matter any more.
    Ended,
    /// The client certificate's validity period is over.
    CertificateExpired,
    /// The client certificate's validity period has not begun.
    CertificateNotYetValid,
    /// Nothing that is presented proves who it is, or there is nobody of that name, or it is disabled.
    NotProven,
}

impl Why {
    /// Of a proof that was refused at `now`, with what clocks may differ.
    pub fn refused(proof: &Proof, now: Timestamp, tolerance_secs: u32) -> Self {
        match proof {
            Proof::Signature { expires_at, .. } if has_ended(*expires_at, now, tolerance_secs) => Self::Ended,
            _ => Self::NotProven,
        }
    }

    /// For programs that read the audit log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Elsewhere => "not-from-this-machine",
            Self::Host => "unknown-host",
            Self::Tenant => "unknown-tenant",
            Self::NoToken => "malformed-token",
            Self::OtherToken => "token-of-another",
            Self::OpenWire => "key-in-the-clear",
            Self::Ended => "token-ended",
            Self::CertificateExpired => "certificate-expired",
            Self::CertificateNotYetValid => "certificate-not-yet-valid",
            Self::NotProven => "not-proven",
        }
    }
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Elsewhere => "in development only clients of this machine are let in",
            Self::Host => "the host in its user name is no hub here (azure.hub_hosts, or a tenant's hosts)",
            Self::Tenant => "the names that it used mean no tenant that is enabled, or two",
            Self::NoToken => "its token is malformed",
            Self::OtherToken => "its token is for another device or host",
            Self::OpenWire => "it sent its key as it is, and not over TLS",
            Self::Ended => "its token has ended: is the device's clock right?",
            Self::CertificateExpired => "its certificate has expired",
            Self::CertificateNotYetValid => "its certificate is not valid yet: is the issuer's clock right?",
            Self::NotProven => "no such device, or it is disabled, or its key or certificate is not the right one",
        })
    }
}

/// As [`actors::device::Credentials::prove`] sees it.
pub fn has_ended(expires_at: Timestamp, now: Timestamp, tolerance_secs: u32) -> bool {
    expires_at.plus_millis(u64::from(tolerance_secs) * 1000) <= now
}

#[cfg(test)]
mod tests {
    use actors::device::Key;

    use super::*;

    #[test]
    fn an_ended_token_is_told_from_a_wrong_key() {
        let token = |end| Proof::Signature {
            signed: String::new(),
            signature: Vec::new(),
            expires_at: Timestamp(end),
        };
        let now = Timestamp(1_000_000);
        for (proof, why) in [
            (token(0), Why::Ended),
            (token(700_000), Why::Ended),
            (token(700_001), Why::NotProven),
            (token(2_000_000), Why::NotProven),
            (Proof::Password(Key(vec![1; 16])), Why::NotProven),
            (Proof::Nothing, Why::NotProven),
        ] {
            assert_eq!(Why::refused(&proof, now, 300), why, "{proof:?}");
        }
    }
}
