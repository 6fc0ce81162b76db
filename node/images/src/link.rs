//! Signed URLs that let a device download an image without other credentials until they expire.
//!
//! Every node derives the signing key from the cluster secret, so any node can verify a link signed by another. The key
//! has no other use, and the secret cannot be recovered from it.

use actors::id::{ImageId, TenantId};
use actors::time::Timestamp;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use base64::Engine as _;
use cluster::config::ClusterSecret;
use node_auth::keys::derive_key;
use ring::hmac;

/// Path prefix of image downloads; the digits of the image ID follow.
pub const PATH: &str = "/artifacts/";
/// Context string of the key derivation.
const PURPOSE: &str = "holdfast: links to artifacts, version 1";

pub struct LinkKey(hmac::Key);

/// The parsed, unverified contents of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedImageLink {
    pub id: ImageId,
    /// Expiry time in seconds since the Unix epoch.
    pub until: u64,
    pub signature: String,
}

impl LinkKey {
    pub fn derived_from(secret: &ClusterSecret) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, derive_key(secret, PURPOSE).as_ref()))
    }

    /// Returns the path and query of a signed link to a tenant's image. `until` is rounded up to a whole second.
    pub fn link(&self, tenant: TenantId, id: ImageId, until: Timestamp) -> String {
        let until = until.0.div_ceil(1_000);
        let tag = hmac::sign(&self.0, &signed_payload(tenant, id, until));
        let signature = URL_SAFE_NO_PAD.encode(tag.as_ref());
        format!("{PATH}{}?until={until}&sig={signature}", id.digits())
    }

    /// Whether this cluster signed the link for an image of this tenant.
    pub fn verify(&self, link: &SignedImageLink, tenant: TenantId) -> bool {
        let tag = URL_SAFE_NO_PAD.decode(&link.signature).unwrap_or_default();
        hmac::verify(&self.0, &signed_payload(tenant, link.id, link.until), &tag).is_ok()
    }

    /// Whether a job's firmware order contains exactly this link. The signatures are compared in constant time.
    pub fn is_in_order(&self, link: &SignedImageLink, order_json: &str) -> bool {
        let prefix = format!("{PATH}{}?until={}&sig=", link.id.digits(), link.until);
        let signature = order_json
            .split_once(&prefix)
            .and_then(|(_, rest)| rest.split('"').next());
        signature.is_some_and(|signature| {
            let tag = hmac::sign(&self.0, signature.as_bytes());
            hmac::verify(&self.0, link.signature.as_bytes(), tag.as_ref()).is_ok()
        })
    }
}

fn signed_payload(tenant: TenantId, id: ImageId, until: u64) -> Vec<u8> {
    format!("{}\n{id}\n{until}", tenant.0).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> SignedImageLink {
        let (digits, query) = text.strip_prefix(PATH).unwrap().split_once('?').unwrap();
        let (until, signature) = query.split_once('&').unwrap();
        SignedImageLink {
            id: ImageId::parse(digits).unwrap(),
            until: until.strip_prefix("until=").unwrap().parse().unwrap(),
            signature: signature.strip_prefix("sig=").unwrap().to_owned(),
        }
    }

    #[test]
    fn link_is_valid_only_for_its_signed_fields() {
        let key = |secret: &[u8]| LinkKey::derived_from(&ClusterSecret(secret.to_vec()));
        let (tenant, id) = (TenantId(1), ImageId([7; 32]));
        let link = read(&key(b"secret").link(tenant, id, Timestamp(1_001)));
        assert_eq!((link.id, link.until), (id, 2));
        assert!(
            key(b"secret").verify(&link, tenant),
            "another node derives the same key"
        );
        assert!(!key(b"other").verify(&link, tenant));
        assert!(!key(b"secret").verify(&link, TenantId(2)));
        let changed: [fn(&mut SignedImageLink); 4] = [
            |link| link.until += 1,
            |link| link.id.0[31] ^= 1,
            |link| link.signature.clear(),
            |link| link.signature.insert(0, 'A'),
        ];
        for change in changed {
            let mut link = link.clone();
            change(&mut link);
            assert!(!key(b"secret").verify(&link, tenant), "{link:?}");
        }
    }
}
