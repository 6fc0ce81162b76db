//! Encrypts tokens for session cookies. A sealed token expires and can be read only by the nodes of this cluster.
//!
//! The key is derived from the cluster secret, so a session is valid on every node. The key is used for nothing else
//! and does not reveal the secret.

use std::fmt;
use std::time::Duration;

use actors::device::RandomUnavailableError;
use actors::time::Timestamp;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use base64::Engine as _;
use cluster::catalog::token::hex;
use cluster::config::ClusterSecret;
use node_auth::keys::derive_key;
use node_base::random;
use ring::aead::{Aad, LessSafeKey, Nonce, UnboundKey, CHACHA20_POLY1305, NONCE_LEN};

/// Lifetime of a console session.
pub const SESSION: Duration = Duration::from_secs(12 * 3_600);
const EXPIRY_BYTES: usize = 8;

pub struct SessionCookieCipher {
    key: LessSafeKey,
    cookie: String,
}

impl fmt::Debug for SessionCookieCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seal(…)")
    }
}

impl SessionCookieCipher {
    pub fn derived_from(secret: &ClusterSecret) -> Self {
        let key = derive_key(secret, "holdfast: sessions of people, version 1");
        // Browsers share cookies across all ports of a host, where several clusters may run.
        let name = derive_key(secret, "holdfast: names of cookies, version 1");
        let key = UnboundKey::new(&CHACHA20_POLY1305, key.as_ref()).expect("both have 32 bytes");
        Self {
            key: LessSafeKey::new(key),
            cookie: format!("holdfast-{}", hex(&name.as_ref()[..4])),
        }
    }

    /// For state that other clusters with this key can open. It has no cookie.
    pub fn with_key(key: LessSafeKey) -> Self {
        let cookie = String::new();
        Self { key, cookie }
    }

    /// Returns the cookie's name.
    pub fn cookie(&self) -> &str {
        &self.cookie
    }

    pub fn seal(&self, token: &str, until: Timestamp) -> Result<String, RandomUnavailableError> {
        let mut nonce = [0; NONCE_LEN];
        random::fill(&mut nonce)?;
        let mut sealed = until.0.to_be_bytes().to_vec();
        sealed.extend(token.as_bytes());
        let key = &self.key;
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
            .expect("a token is shorter than the cipher allows");
        Ok(URL_SAFE_NO_PAD.encode([&nonce[..], &sealed].concat()))
    }

    /// Seals state that a client returns later. It is not valid for another purpose, or as a session.
    pub fn seal_for(
        &self,
        purpose: &str,
        value: &impl serde::Serialize,
        ttl: Duration,
    ) -> Result<String, RandomUnavailableError> {
        self.seal(
            &format!("{purpose}\n{}", serde_json::json!(value)),
            node_base::clock::now().plus_millis(ttl.as_secs() * 1000),
        )
    }

    pub fn open_for<T: serde::de::DeserializeOwned>(&self, purpose: &str, text: &str) -> Option<T> {
        serde_json::from_str(
            self.open(text, node_base::clock::now())?
                .0
                .strip_prefix(purpose)?
                .strip_prefix('\n')?,
        )
        .ok()
    }

    /// Returns the token and its expiry if this cluster sealed it and it has not expired.
    pub fn open(&self, text: &str, now: Timestamp) -> Option<(String, Timestamp)> {
        let mut bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (nonce, sealed) = bytes.split_at_mut_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let plain = self.key.open_in_place(nonce, Aad::empty(), sealed).ok()?;
        let (until, token) = plain.split_at_checked(EXPIRY_BYTES)?;
        let until = Timestamp(u64::from_be_bytes(until.try_into().ok()?));
        let token = String::from_utf8(token.to_vec()).ok()?;
        (now < until).then_some((token, until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seal(secret: &str) -> SessionCookieCipher {
        SessionCookieCipher::derived_from(&ClusterSecret(secret.as_bytes().to_vec()))
    }

    #[test]
    fn sealed_token_opens_only_in_its_cluster_until_expiry() {
        let until = Timestamp(1_000);
        let text = seal("one").seal("hft-a-token", until).unwrap();
        assert!(!text.contains("hft") && text != seal("one").seal("hft-a-token", until).unwrap());
        assert_eq!(
            seal("one").open(&text, Timestamp(999)),
            Some(("hft-a-token".to_owned(), until))
        );
        assert_eq!(seal("one").open(&text, until), None, "the session has expired");
        assert_eq!(seal("two").open(&text, Timestamp(0)), None);
        assert_ne!(seal("one").cookie(), seal("two").cookie());
        for at in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            assert_eq!(
                seal("one").open(std::str::from_utf8(&changed).unwrap(), Timestamp(0)),
                None
            );
        }
        for short in ["", "A", "AAAA"] {
            assert_eq!(seal("one").open(short, Timestamp(0)), None);
        }
    }
}
