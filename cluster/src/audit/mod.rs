//! The audit log: who changed what, and who was refused, in chains of records each of which holds
//! the hash of the one before it.
//!
//! A chain belongs to a tenant and lies in the group whose changes it tells of, so that a change
//! and its record are one commit. What is here is how a record is hashed ([`record`]), how chains
//! grow and are trimmed in a group's state ([`chains`]), how they are read ([`reads`]), and how
//! somebody who trusts nobody checks one ([`verify`]).

pub mod chains;
mod read;
mod record;
pub mod verify;

use std::fmt;
use std::str::FromStr;

use actors::audit::{AuditOrigin, AuditRetention};
use actors::id::{ShardId, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

pub use read::{find, heads, merge, page};
pub use record::{AuditHash, AuditRecord, AuditRecordKind, GENESIS};

/// What is no tenant's but the cluster's: nodes, drains, drills, strangers.
pub const CLUSTER: TenantId = TenantId(0);

/// Chains of one tenant in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AuditChainKind {
    /// What was done.
    Changes,
    /// What was refused; apart, so that whoever is refused often enough pushes no change out.
    Refusals,
}

impl AuditChainKind {
    pub fn number(self) -> u8 {
        match self {
            Self::Changes => 0,
            Self::Refusals => 1,
        }
    }

    pub fn from_number(number: u8) -> Option<Self> {
        [Self::Changes, Self::Refusals]
            .into_iter()
            .find(|lane| lane.number() == number)
    }
}

/// `TENANT-SHARD`, `TENANT-catalog` or `TENANT-refusals`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChainId {
    pub tenant: TenantId,
    pub shard: ShardId,
    pub lane: AuditChainKind,
}

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenant = self.tenant.0;
        match (self.lane, self.shard) {
            (AuditChainKind::Refusals, _) => write!(f, "{tenant}-refusals"),
            (AuditChainKind::Changes, ShardId::CATALOG) => write!(f, "{tenant}-catalog"),
            (AuditChainKind::Changes, shard) => write!(f, "{tenant}-{}", shard.0),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a chain is named TENANT-SHARD, TENANT-catalog or TENANT-refusals")]
pub struct InvalidChainId;

impl FromStr for ChainId {
    type Err = InvalidChainId;

    fn from_str(text: &str) -> Result<Self, InvalidChainId> {
        let (tenant, suffix) = text.split_once('-').ok_or(InvalidChainId)?;
        let tenant = TenantId(tenant.parse().map_err(|_| InvalidChainId)?);
        let (shard, lane) = match suffix {
            "refusals" => (ShardId::CATALOG, AuditChainKind::Refusals),
            "catalog" => (ShardId::CATALOG, AuditChainKind::Changes),
            shard => {
                let shard = shard.parse().map(ShardId).map_err(|_| InvalidChainId)?;
                (shard, AuditChainKind::Changes)
            }
        };
        let chain = Self { tenant, shard, lane };
        // One spelling only: names are compared as text.
        (chain.to_string() == text).then_some(chain).ok_or(InvalidChainId)
    }
}

/// Where a chain begins and ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditChainHead {
    /// Seq of the oldest record that is kept; one more than `last` when there is none.
    pub first: u64,
    /// Hash of the record before that, which was trimmed; [`GENESIS`] if there was none.
    pub anchor: AuditHash,
    /// Seq of the newest record; 0: there never was one.
    pub last: u64,
    /// Hash of the newest record.
    pub hash: AuditHash,
}

/// Something to be recorded that no command of a group does by itself: what somebody did to one
/// node, or was refused; like ones of a short while are one note.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEvent {
    pub tenant: TenantId,
    pub kind: AuditRecordKind,
    pub by: AuditOrigin,
    /// What it was about, such as `device lamp`; may be empty.
    pub object: String,
    /// JSON, or empty.
    pub before: String,
    pub after: String,
    /// When the first and the last came, by the noting node's clock.
    pub since: Timestamp,
    pub until: Timestamp,
    pub count: u64,
}

impl AuditEvent {
    pub fn lane(&self) -> AuditChainKind {
        match self.kind {
            AuditRecordKind::Refused => AuditChainKind::Refusals,
            AuditRecordKind::Changed | AuditRecordKind::Read => AuditChainKind::Changes,
        }
    }
}

/// What is asked of one group about its chains. Of the leader behind everything committed, or of
/// one replica as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditReadRequest {
    /// The chains of these tenants.
    Heads { shard: ShardId, tenants: Vec<TenantId> },
    /// Records after a seq, as they lie.
    Page { chain: ChainId, after: u64, limit: u32 },
    /// Records that somebody looks for.
    Find { shard: ShardId, search: Box<AuditSearch> },
}

impl AuditReadRequest {
    pub fn shard(&self) -> ShardId {
        match self {
            Self::Heads { shard, .. } | Self::Find { shard, .. } => *shard,
            Self::Page { chain, .. } => chain.shard,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum AuditReadResponse {
    Heads(Vec<(ChainId, AuditChainHead)>),
    Page(AuditChainPage),
    Found(AuditSearchResult),
}

/// A stretch of one chain. Each record comes with its own hash; `before` is that of the record
/// before the first one here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditChainPage {
    pub head: AuditChainHead,
    pub before: AuditHash,
    pub records: Vec<(AuditRecord, AuditHash)>,
}

/// What somebody looks for; empty texts fit everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditSearch {
    pub tenants: Vec<TenantId>,
    pub since: Option<Timestamp>,
    /// Exclusive.
    pub until: Option<Timestamp>,
    pub kind: Option<AuditRecordKind>,
    /// Exactly.
    pub who: String,
    /// Somewhere in the operation.
    pub what: String,
    /// Exactly.
    pub object: String,
    /// Only what comes after this place.
    pub after: Option<AuditCursor>,
    /// 1..=1000
    pub limit: u32,
}

/// Where a record stands among those of all chains: by time, then by chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuditCursor {
    pub at: Timestamp,
    pub chain: ChainId,
    pub seq: u64,
}

/// Records in the order of their places.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditSearchResult {
    pub records: Vec<(ChainId, AuditRecord, AuditHash)>,
    /// Where to go on; `None`: that was all.
    pub next: Option<AuditCursor>,
}

/// A command of a group, with what its record needs beside what it does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditContext {
    pub by: AuditOrigin,
    pub at: Timestamp,
    pub keep: AuditRetention,
}

#[cfg(test)]
mod tests;
