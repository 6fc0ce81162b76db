//! Keys that every node derives from the cluster's secret.

use cluster::config::Secret;
use ring::hmac;

/// 32 bytes that are good for this purpose only; the secret cannot be found from them.
pub fn derived(secret: &Secret, purpose: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret.0), purpose.as_bytes())
}
