//! Who caused a change, and what there was before and after it, as the audit log keeps it.
//!
//! Travels with a command and comes to lie in the log with the events it caused. Knows nothing of
//! how records are chained; that is `cluster`'s.

use std::cell::Cell;

use serde::de::{Deserialize, Deserializer, Error as _};
use serde::Serialize;
use serde_json::Value;

use crate::id::NodeId;

/// Bytes of each word of [`AuditOrigin`].
pub const FIELD_BYTES_MAX: usize = 128;
/// Bytes of a text that says what there was before, or after.
pub const TEXT_BYTES_MAX: usize = 1024;

/// Who asked for something, over which door.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct AuditOrigin {
    /// `config`, `token:ID`, `join:ID`, `enrollment:ID`, `node-N`, `nobody`, `others`.
    pub who: String,
    /// What people call it; may be empty.
    pub name: String,
    /// The address it came from.
    pub from: String,
    /// The node that it came to.
    pub node: NodeId,
    /// The operation, such as `PATCH /api/v1/devices/{id}/twin`.
    pub what: String,
    /// JSON that says more of it than the device's state does; may be empty.
    pub detail: String,
}

impl AuditOrigin {
    /// No longer than may be stored.
    #[must_use]
    pub fn truncated(self) -> Self {
        Self {
            who: truncate_utf8(self.who, FIELD_BYTES_MAX),
            name: truncate_utf8(self.name, FIELD_BYTES_MAX),
            from: truncate_utf8(self.from, FIELD_BYTES_MAX),
            what: truncate_utf8(self.what, FIELD_BYTES_MAX),
            detail: if self.detail.len() > TEXT_BYTES_MAX {
                String::new()
            } else {
                self.detail
            },
            node: self.node,
        }
    }
}

/// How much of a chain of records is kept. From the leader's policy, so that all replicas forget
/// alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct AuditRetention {
    /// Records; at most a sixteenth more at times.
    pub records_max: u32,
    pub age_secs: u32,
}

/// What the log of a device's shard says of a command beside its events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct AuditedChange {
    pub by: AuditOrigin,
    /// JSON, or empty. Never a secret: keys are told as digests.
    pub before: String,
    pub after: String,
    pub keep: AuditRetention,
}

/// At most `bytes_max` bytes of `text`, whole characters.
pub fn truncate_utf8(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        let mut end = bytes_max;
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        text.truncate(end);
    }
    text
}

/// The value as it is stored: its text, or where that is too long its size and digest.
pub fn bounded_text(value: &Value) -> String {
    let text = match value {
        Value::Null => return String::new(),
        value => value.to_string(),
    };
    if text.len() <= TEXT_BYTES_MAX {
        return text;
    }
    serde_json::json!({ "bytes": text.len(), "sha256": digest(text.as_bytes()) }).to_string()
}

/// The first half of SHA-256, in hexadecimal digits: tells things apart and gives nothing away.
pub fn digest(bytes: &[u8]) -> String {
    use sha2::{Digest, Sha256};
    short_hex(&Sha256::digest(bytes))
}

/// The first half of a SHA-256, in hexadecimal digits.
pub(crate) fn short_hex(hash: &[u8]) -> String {
    hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// Reads a value that holds one of its own kind, once: bytes from outside must not nest without end.
///
/// # Errors
/// It lies within another one.
pub fn unnested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    thread_local! {
        static INSIDE: Cell<bool> = const { Cell::new(false) };
    }
    if INSIDE.with(|inside| inside.replace(true)) {
        return Err(D::Error::custom("an audited command within another"));
    }
    let value = T::deserialize(from);
    INSIDE.with(|inside| inside.set(false));
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_at_character_boundary() {
        assert_eq!(truncate_utf8("aä".into(), 2), "a");
        assert_eq!(truncate_utf8("aä".into(), 3), "aä");
        assert_eq!(truncate_utf8(String::new(), 0), "");
    }

    #[test]
    fn long_values_are_replaced_by_digest() {
        let long = Value::String("x".repeat(TEXT_BYTES_MAX));
        let text = bounded_text(&long);
        assert!(text.len() < 100 && text.contains("sha256"), "{text}");
        assert_eq!(bounded_text(&Value::Null), "");
        assert_eq!(bounded_text(&serde_json::json!({"b": 1, "a": 2})), r#"{"a":2,"b":1}"#);
    }
}
