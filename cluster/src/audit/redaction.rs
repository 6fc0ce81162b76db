//! Redacted audit records (`docs/internals/adr/0095`).
//!
//! A redacted record loses its object and values but retains its hash, so later records and saved heads stay valid. An
//! *attestation*, appended to the same chain, lists a digest of what remains of each redacted record.

use std::collections::BTreeMap;

use actors::audit::{digest, AuditOrigin};
use actors::time::Timestamp;

use super::{AuditHash, AuditRecord, AuditRecordKind, ChainId};

/// Records per attestation.
pub(crate) const RECORDS_MAX: usize = 64;
/// `who` of an attestation. No request has this actor.
const ACTOR: &str = "erasure";
/// `object` of a redacted record, followed by the seq of its attestation.
const OBJECT_PREFIX: &str = "redacted by record ";

/// The seq of the attestation, if this is the `object` of a redacted record.
pub fn attestation_seq(object: &str) -> Option<u64> {
    object.strip_prefix(OBJECT_PREFIX)?.parse().ok()
}

impl AuditRecord {
    pub(super) fn redact(&mut self, attestation: u64) {
        self.object = format!("{OBJECT_PREFIX}{attestation}");
        (self.before, self.after) = (String::new(), String::new());
        if self.who.starts_with("device:") {
            "device:".clone_into(&mut self.who);
        }
    }

    /// Covers a redacted record and its links to both neighbours.
    pub(super) fn redacted_digest(&self, chain: ChainId, previous: &AuditHash, hash: &AuditHash) -> String {
        digest(&[self.hash(chain, previous), *hash].concat())
    }

    pub(super) fn attestation(at: Timestamp, digests: &BTreeMap<u64, String>) -> Self {
        let by = AuditOrigin {
            who: ACTOR.to_owned(),
            what: "redact".to_owned(),
            ..AuditOrigin::default()
        };
        let after = serde_json::to_string(digests).expect("strings and numbers always serialize");
        Self::of(
            AuditRecordKind::Changed,
            by,
            at,
            ("audit log".to_owned(), String::new(), after),
        )
    }

    /// The digests by seq; empty unless this is an attestation.
    pub(super) fn attested_digests(&self) -> BTreeMap<u64, String> {
        let digests = (self.who == ACTOR).then(|| serde_json::from_str(&self.after).ok());
        digests.flatten().unwrap_or_default()
    }
}
