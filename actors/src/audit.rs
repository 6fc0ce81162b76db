//! Audit data for a change: who requested it, and the state before and after.
//!
//! The data is attached to a command and written to the log with the resulting events. Chaining the audit records is
//! done in `cluster`.

use std::cell::Cell;

use serde::de::{Deserialize, Deserializer, Error as _};
use serde::Serialize;
use serde_json::Value;

use crate::id::NodeId;

/// Maximum size of each short text field of [`AuditOrigin`], in bytes.
pub const FIELD_BYTES_MAX: usize = 128;
/// Maximum size of a before or after value, in bytes.
pub const TEXT_BYTES_MAX: usize = 1024;

/// The caller, origin and operation of an audited request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct AuditOrigin {
    /// `config`, `token:ID`, `join:ID`, `enrollment:ID`, `node-N`, `nobody`, `others`.
    pub who: String,
    /// The caller's display name; may be empty.
    pub name: String,
    /// The client address.
    pub from: String,
    /// The node that received the request.
    pub node: NodeId,
    /// The operation, such as `PATCH /api/v1/devices/{id}/twin`.
    pub what: String,
    /// JSON with request details that the device's state does not show; may be empty.
    pub detail: String,
}

impl AuditOrigin {
    /// Truncates the fields to their storage limits. An oversized `detail` is dropped.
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

/// Retention limits of an audit chain. They come from the leader's policy, so that all replicas delete the same
/// records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct AuditRetention {
    /// Maximum number of records; may be exceeded temporarily by up to 1/16.
    pub records_max: u32,
    pub age_secs: u32,
}

impl AuditRetention {
    pub const UNLIMITED: Self = Self {
        records_max: u32::MAX,
        age_secs: u32::MAX,
    };
}

/// The audit data that a shard's log stores with a command's events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct AuditedChange {
    pub by: AuditOrigin,
    /// JSON, or empty. Never contains secrets: keys are recorded as digests.
    pub before: String,
    pub after: String,
    pub keep: AuditRetention,
}

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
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

/// The stored form of a value: its JSON text or, if that is too long, its size and digest.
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

/// The first half of the SHA-256 of `bytes`, in hexadecimal. Distinguishes values without revealing them.
pub fn digest(bytes: &[u8]) -> String {
    use sha2::{Digest, Sha256};
    short_hex(&Sha256::digest(bytes))
}

/// The first half of a SHA-256, in hexadecimal digits.
pub(crate) fn short_hex(hash: &[u8]) -> String {
    hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// Deserializes a recursive value with at most one level of nesting, so that untrusted input cannot nest without limit.
pub fn unnested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    deserialize_once((1, "audited commands"), from)
}

/// Like [`unnested`], and independent of it, as is the next function.
pub(crate) fn unnested_assignment<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    deserialize_once((2, "assignments"), from)
}

pub(crate) fn unnested_proof<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    deserialize_once((4, "proofs"), from)
}

fn deserialize_once<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    (bit, name): (u8, &str),
    from: D,
) -> Result<T, D::Error> {
    thread_local! {
        static INSIDE: Cell<u8> = const { Cell::new(0) };
    }
    let outer = INSIDE.get();
    if outer & bit != 0 {
        return Err(D::Error::custom(format_args!("{name} cannot be nested")));
    }
    INSIDE.set(outer | bit);
    let value = T::deserialize(from);
    INSIDE.set(outer);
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
