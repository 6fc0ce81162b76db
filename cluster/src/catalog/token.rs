//! Short-lived tokens that authorize new nodes to join the cluster. Only their hashes are stored.

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Maximum number of valid join tokens.
pub const TOKENS_MAX: usize = 64;
/// Token prefix, which makes tokens recognisable in logs and pasted text.
pub const PREFIX: &str = "hfj";
/// Number of random bytes in a token.
pub const SECRET_BYTES: usize = 24;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// SHA-256 of the secret. The secret has 192 bits of entropy, so no slow hash is needed.
    pub hash: [u8; 32],
    pub created: Timestamp,
    pub expires: Timestamp,
}

/// Formats a token as `hfj-ID-SECRET`, with id and secret in hexadecimal.
pub fn compose(id: &str, secret: &str) -> String {
    format!("{PREFIX}-{id}-{secret}")
}

pub fn hash(secret: &str) -> [u8; 32] {
    Sha256::digest(secret.as_bytes()).into()
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Splits a token into id and secret. Returns `None` if it is malformed.
pub fn parse(text: &str) -> Option<(&str, &str)> {
    let (prefix, rest) = text.split_once('-')?;
    let (id, secret) = rest.split_once('-')?;
    let is_valid = prefix == PREFIX && !id.is_empty() && id.len() <= 32 && secret.len() == 2 * SECRET_BYTES;
    is_valid.then_some((id, secret))
}

impl JoinToken {
    pub fn accepts(&self, secret: &str, now: Timestamp) -> bool {
        // Both sides are hashes, so the comparison need not be constant-time.
        self.hash == hash(secret) && now < self.expires
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_accepts_only_its_secret_until_expiry() {
        let text = compose("a1", &hex(&[7; SECRET_BYTES]));
        let (id, secret) = parse(&text).unwrap();
        assert_eq!(id, "a1");
        let token = JoinToken {
            hash: hash(secret),
            created: Timestamp(0),
            expires: Timestamp(10),
        };
        assert!(token.accepts(secret, Timestamp(9)));
        assert!(!token.accepts(secret, Timestamp(10)), "expired");
        assert!(!token.accepts(&secret.replace('0', "1"), Timestamp(9)));
        for bad in ["", "hfj", "hfj-a1", "hfj-a1-short", "xxx-a1-0707", &text[1..]] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
