//! Derives keys from the cluster secret, identically on every node.

use cluster::config::ClusterSecret;
use ring::hmac;

/// Derives a 32-byte key for `purpose`. The secret cannot be recovered from it.
pub fn derive_key(secret: &ClusterSecret, purpose: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret.0), purpose.as_bytes())
}
