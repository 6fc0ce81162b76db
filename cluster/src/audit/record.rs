//! An audit record, and the hash that links it to its predecessor.

use actors::audit::AuditOrigin;
use actors::id::NodeId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::ChainId;

/// SHA-256.
pub type AuditHash = [u8; 32];

/// The predecessor hash of the first record.
pub const GENESIS: AuditHash = [0; 32];

/// Domain prefix of every hashed record. A new format must use a different prefix.
const HASH_DOMAIN: &[u8] = b"holdfast audit 1\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditRecordKind {
    Changed,
    /// A secret was read, or a device method was called.
    Read,
    Refused,
}

impl AuditRecordKind {
    pub const ALL: [AuditRecordKind; 3] = [
        AuditRecordKind::Changed,
        AuditRecordKind::Read,
        AuditRecordKind::Refused,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Changed => "changed",
            Self::Read => "read",
            Self::Refused => "refused",
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// An audit record: the actor, operation and source address, and the state before and after.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// Starts at 1 and has no gaps.
    pub seq: u64,
    /// By the clock of the group's leader; never earlier than the previous record.
    pub at: Timestamp,
    pub kind: AuditRecordKind,
    pub who: String,
    pub name: String,
    pub from: String,
    pub node: NodeId,
    pub what: String,
    /// The affected object.
    pub object: String,
    /// JSON, or empty.
    pub before: String,
    pub after: String,
    /// The number of identical events between `since` and `until`.
    pub count: u64,
    pub since: Timestamp,
    pub until: Timestamp,
}

impl AuditRecord {
    /// A record of a single event at `at`. The chain assigns the seq and may adjust the time to keep the order.
    pub fn of(
        kind: AuditRecordKind,
        by: AuditOrigin,
        at: Timestamp,
        (object, before, after): (String, String, String),
    ) -> Self {
        Self {
            seq: 0,
            at,
            kind,
            who: by.who,
            name: by.name,
            from: by.from,
            node: by.node,
            what: by.what,
            object,
            before,
            after,
            count: 1,
            since: at,
            until: at,
        }
    }

    /// SHA-256 over the previous record's hash, the chain name and all fields of this record. Numbers are 64-bit
    /// big-endian; strings are prefixed with their length in bytes.
    pub fn hash(&self, chain: ChainId, before: &AuditHash) -> AuditHash {
        let mut hasher = Sha256::new();
        hasher.update(HASH_DOMAIN);
        hasher.update(before);
        let number = |hasher: &mut Sha256, number: u64| hasher.update(number.to_be_bytes());
        let text = |hasher: &mut Sha256, text: &str| {
            hasher.update((text.len() as u64).to_be_bytes());
            hasher.update(text.as_bytes());
        };
        let tenant = chain.tenant.original();
        text(&mut hasher, &ChainId { tenant, ..chain }.to_string());
        for value in [self.seq, self.at.0, self.node, self.count, self.since.0, self.until.0] {
            number(&mut hasher, value);
        }
        let texts = [
            self.kind.name(),
            &self.who,
            &self.name,
            &self.from,
            &self.what,
            &self.object,
            &self.before,
            &self.after,
        ];
        for value in texts {
            text(&mut hasher, value);
        }
        hasher.finalize().into()
    }
}
