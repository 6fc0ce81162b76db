//! The text form of an invitation.

use actors::wire::codec;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use base64::Engine as _;
use node_regions::Invitation;

const PREFIX: &str = "hfs1-";

pub fn to_text(invitation: &Invitation) -> String {
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(codec::encode(invitation)))
}

/// Accepts the invitation in quotation marks, inside JSON, and wrapped over several lines.
///
/// # Errors
/// Returns the reason, which never quotes the text.
pub fn parse(text: &str) -> Result<Invitation, String> {
    let missing =
        || format!("this is not an invitation; use the output of `holdfast stamp invite`, which starts with {PREFIX}");
    let (_, rest) = text.split_once(PREFIX).ok_or_else(missing)?;
    let encoded: String = rest
        .chars()
        .take_while(|c| !matches!(c, '"' | '\''))
        .filter(|c| !c.is_whitespace())
        .collect();
    let decoded = URL_SAFE_NO_PAD
        .decode(encoded)
        .ok()
        .and_then(|bytes| codec::decode(&bytes).ok());
    decoded.ok_or_else(|| "the invitation is incomplete or damaged; copy all of it, and nothing after it".to_owned())
}
