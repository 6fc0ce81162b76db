//! Validation of API bearer tokens.

use actors::time::Timestamp;
use cluster::catalog::access::{AccessControl, ApiToken};
use node_base::rfc3339;

/// The reason why a token is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidApiToken {
    #[error("the token is not valid for this cluster (it may have been replaced or revoked)")]
    Unknown,
    /// Reported only to a caller that presented the correct secret.
    #[error("the token {id} expired at {}", rfc3339::text(*.at))]
    Expired { id: String, at: Timestamp },
}

/// Returns the valid token with this ID and secret.
pub fn verify_token<'a>(
    access: &'a AccessControl,
    id: &str,
    secret: &str,
    now: Timestamp,
) -> Result<&'a ApiToken, InvalidApiToken> {
    let token = access.tokens.get(id).filter(|token| token.matches_secret(secret));
    let token = token.ok_or(InvalidApiToken::Unknown)?;
    if token.expires <= now {
        let (id, at) = (id.to_owned(), token.expires);
        return Err(InvalidApiToken::Expired { id, at });
    }
    Ok(token)
}
