//! The text forms of an edge's enrollment token and of its key file.

use actors::id::DeviceKey;
use actors::wire::codec;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use base64::Engine as _;

use crate::tls::LinkKey;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretKind {
    /// Valid once, to enroll a key.
    Token,
    /// The seed of the edge's private key.
    Key,
}

impl SecretKind {
    fn prefix(self) -> &'static str {
        match self {
            Self::Token => "hfe1-",
            Self::Key => "hfk1-",
        }
    }
}

/// What an edge needs to authenticate upstream and itself.
#[derive(Clone, PartialEq, Eq)]
pub struct EdgeAccess {
    pub edge: DeviceKey,
    pub upstream_key: Vec<u8>,
    pub secret: [u8; 32],
}

impl EdgeAccess {
    pub fn new(edge: DeviceKey, upstream_seed: &[u8; 32], secret: [u8; 32]) -> Self {
        Self {
            edge,
            upstream_key: LinkKey::from_seed(upstream_seed).public_key(),
            secret,
        }
    }

    pub fn to_text(&self, kind: SecretKind) -> String {
        format!(
            "{}{}",
            kind.prefix(),
            URL_SAFE_NO_PAD.encode(codec::seal(&(&self.edge, &self.upstream_key, self.secret)))
        )
    }

    /// Accepts the text in quotation marks, inside JSON, wrapped over several lines, and followed by other text.
    ///
    /// # Errors
    /// Returns the reason, which never quotes the text.
    pub fn parse(text: &str, kind: SecretKind) -> Result<Self, String> {
        let (_, rest) = text
            .split_once(kind.prefix())
            .ok_or_else(|| format!("it contains nothing that starts with {}", kind.prefix()))?;
        let mut encoded = String::new();
        for part in rest
            .split(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '`' | '“' | '”' | '’'))
            .filter(|part| !part.is_empty())
            .take(64)
        {
            encoded.push_str(part);
            if let Some((edge, upstream_key, secret)) = URL_SAFE_NO_PAD
                .decode(&encoded)
                .ok()
                .and_then(|bytes| codec::open(&bytes).ok())
            {
                return Ok(Self {
                    edge,
                    upstream_key,
                    secret,
                });
            }
        }
        Err("it is incomplete or damaged".to_owned())
    }
}

/// The form in which an edge tells which public key it expects from upstream.
pub(super) fn key_hint(public_key: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(public_key)
}

#[cfg(test)]
mod tests {
    use actors::id::{DeviceId, TenantId};

    use super::*;

    #[test]
    fn a_token_survives_copying_and_any_damage_is_detected() {
        let access = EdgeAccess::new(
            DeviceKey::new(TenantId(3), DeviceId::parse("plant-7").unwrap()),
            &[1; 32],
            [2; 32],
        );
        let (text, parse) = (access.to_text(SecretKind::Token), |text: &str| {
            EdgeAccess::parse(text, SecretKind::Token).ok()
        });
        for copy in [
            format!("{{\"token\": \"{text}\"}}"),
            format!("{}\r\n  {}\r\nnote: valid once", &text[..60], &text[60..]),
        ] {
            assert!(parse(&copy) == Some(access.clone()), "{copy}");
        }
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            assert!(parse(&text[..at]).is_none() && parse(&[&text[..at], other, &text[at + 1..]].concat()).is_none());
        }
        assert!(parse(&access.to_text(SecretKind::Key)).is_none());
    }
}
