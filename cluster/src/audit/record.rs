//! One record, and the hash that ties it to the one before it.

use actors::audit::AuditOrigin;
use actors::id::NodeId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::ChainId;

/// SHA-256.
pub type AuditHash = [u8; 32];

/// What stands for the hash before the first record.
pub const GENESIS: AuditHash = [0; 32];

/// What every hashed record begins with; another form would get another name.
const HASH_DOMAIN: &[u8] = b"holdfast audit 1\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditRecordKind {
    Changed,
    /// Somebody was shown a secret, or called a device.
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

/// Who did what, from where, and what there was before and after.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// From 1, without gaps.
    pub seq: u64,
    /// By the clock of the group's leader; never earlier than the record before it.
    pub at: Timestamp,
    pub kind: AuditRecordKind,
    pub who: String,
    pub name: String,
    pub from: String,
    pub node: NodeId,
    pub what: String,
    /// What it was about.
    pub object: String,
    /// JSON, or empty.
    pub before: String,
    pub after: String,
    /// So many like it, between `since` and `until`.
    pub count: u64,
    pub since: Timestamp,
    pub until: Timestamp,
}

impl AuditRecord {
    /// Of one thing that happened at `at`; seq and order are the chain's to give.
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

    /// SHA-256 over the hash of the record before this one and everything this one says, the name
    /// of its chain included. Numbers are 64 bits, big-endian; texts follow their length in bytes.
    pub fn hash(&self, chain: ChainId, before: &AuditHash) -> AuditHash {
        let mut hasher = Sha256::new();
        hasher.update(HASH_DOMAIN);
        hasher.update(before);
        let number = |hasher: &mut Sha256, number: u64| hasher.update(number.to_be_bytes());
        let text = |hasher: &mut Sha256, text: &str| {
            hasher.update((text.len() as u64).to_be_bytes());
            hasher.update(text.as_bytes());
        };
        text(&mut hasher, &chain.to_string());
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
