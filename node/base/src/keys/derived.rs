//! Keys that every node derives from the cluster's secret.

use cluster::config::ClusterSecret;
use ring::hmac;

/// 32 bytes that are good for this purpose only; the secret cannot be found from them.
pub fn derive_key(secret: &ClusterSecret, purpose: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret.0), purpose.as_bytes())
}
