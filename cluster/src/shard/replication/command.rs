//! The records of a replication log, and the commands that control it. Both are logged and exchanged between stamps, so
//! only append variants.

use actors::device::{JobId, VersionFloor};
use actors::id::TenantId;
use actors::time::Timestamp;
use actors::wire::codec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::resync::StagedPage;
use super::split::ShardSplit;
use crate::api::{CopyProgress, ErasureStep, LogPosition, ReceiptHistory, ReplicationPage, ShardRole, TenantShard};
use crate::feed::ShardCommand;
use crate::payload::PAYLOAD_REPLICATION;
use crate::raft::machine::{RaftPosition, StoreAccess};

/// A change that the active stamp has applied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReplicationRecord {
    /// The tenant's items of one log entry.
    Items {
        /// With the epoch in its term.
        at: RaftPosition,
        /// The index of each item within the entry.
        positions: Vec<u32>,
        #[serde(with = "serde_bytes")]
        items: Vec<u8>,
    },
    Feed(ShardCommand),
    DeleteJob(JobId),
    Erasure(ErasureStep),
    /// Both stamps compute the digest of the tenant's rows here.
    DigestMarker(Timestamp),
}

impl ReplicationRecord {
    /// The first variant that reads the store.
    const ERASURE: u8 = 3;

    /// Whether an encoded record must be the only one in its log entry.
    pub fn needs_current_store(encoded: &[u8]) -> bool {
        encoded.first().is_some_and(|variant| *variant >= Self::ERASURE)
    }
}

/// A command for one tenant in one shard. Each is conditional on the shard's state, so it can be repeated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReplicationCommand {
    SetRole(RoleChange),
    /// Deletes the records that start before this position.
    Trim(LogPosition),
    /// Appends a digest marker unless there is one from this time or later.
    MarkDigest(Timestamp),
    /// On a standby that is at the page's start in this epoch.
    Apply {
        epoch: u64,
        page: ReplicationPage,
        split: Option<ShardSplit>,
    },
    /// Makes a standby with this revision and position start a new copy.
    Reset {
        revision: u64,
        end: LogPosition,
    },
    /// Continues [`CopyProgress::Deleting`].
    DeleteRows,
    /// Accepted if the copy is at `after`.
    CopyRows {
        after: CopyProgress,
        page: Box<CopyPage>,
    },
    /// Moves [`TenantShard::recovery`]. `through` is the term and index of the last recovered write.
    Recovered {
        from: LogPosition,
        to: Option<LogPosition>,
        through: (u64, u64),
    },
    /// Ends replication in a restored shard.
    Detach,
    /// Drops the state of a tenant whose rows have been deleted. Requires [`actors::level::Level::TEST_RUNS`].
    Forget,
    /// Like `Reset`, but keeps the rows. Requires [`actors::level::Level::RESYNC`], as do the next variants.
    Resync {
        revision: u64,
        end: LogPosition,
    },
    /// Accepted if the copy is at `after`, as is the next variant. `end` is the position of the rows that were compared.
    Stage {
        end: LogPosition,
        after: CopyProgress,
        page: Box<StagedPage>,
    },
    Install {
        after: CopyProgress,
    },
    /// Sets [`TenantShard::has_diverged`] on a standby at this position, at which no record of the log starts.
    MarkDiverged(LogPosition),
    /// `SetRole` for a forced failover. It keeps the writes that the other stamp may not have recovered. The time is
    /// that of the proposal.
    TakeOver(RoleChange, Timestamp),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleChange {
    /// Accepted only if it is higher than the shard's.
    pub revision: u64,
    pub epoch: u64,
    pub role: ShardRole,
    /// For a new log.
    pub timeline: u64,
    /// The time of the forced failover that started this epoch.
    pub failed_over_at: Option<Timestamp>,
    /// The shard's Raft terms with their first indexes, which the leader fills in.
    pub terms: Vec<(u64, u64)>,
}

/// A part of a snapshot of the tenant's rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CopyPage {
    /// The keys exclude the shard and generation.
    pub rows: Vec<(Bytes, Bytes)>,
    /// The receiver counts job executions itself. Only earlier versions set it, because they send no counts with divided
    /// rows.
    pub is_split: bool,
    /// The progress after this page.
    pub next: CopyProgress,
    /// Set in the last page.
    pub header: Option<SnapshotHeader>,
}

/// The tenant's state that is not in its own rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    pub state: TenantShard,
    pub history: ReceiptHistory,
    pub floor: Option<VersionFloor>,
}

impl ReplicationCommand {
    /// The payload of the log entry.
    pub fn encode(&self, tenant: TenantId) -> Bytes {
        let is_special = |record: &Bytes| ReplicationRecord::needs_current_store(record);
        let access = match self {
            Self::Apply { page, .. } if page.records.iter().any(is_special) => StoreAccess::Current,
            Self::MarkDigest(_) => StoreAccess::Current,
            Self::DeleteRows => StoreAccess::Rewrite,
            Self::CopyRows { page, .. } if page.header.is_some() => StoreAccess::Rewrite,
            // The caches are reloaded only once, because other tenants may be active in the shard.
            Self::Install {
                after: CopyProgress::Installing { page, pages, .. },
            } if page < pages => StoreAccess::Current,
            Self::Install { .. } => StoreAccess::Rewrite,
            _ => StoreAccess::Buffered,
        };
        let mut payload = vec![PAYLOAD_REPLICATION, access as u8];
        codec::encode_into(&mut payload, &(tenant, self));
        Bytes::from(payload)
    }

    /// The time of the newest write in a payload without its first byte, for point-in-time restores.
    pub fn latest_write(payload: &[u8]) -> Option<Timestamp> {
        let (_, Self::Apply { page, .. }) = codec::decode::<(TenantId, Self)>(payload.get(1..)?).ok()? else {
            return None;
        };
        page.records
            .iter()
            .rev()
            .find_map(|record| match codec::decode(record).ok()? {
                ReplicationRecord::Items { items, .. } => {
                    crate::shard::batch::items(&items).flatten().map(|it| it.at).max()
                }
                ReplicationRecord::Feed(change) => change.counted_at(),
                _ => None,
            })
    }
}
