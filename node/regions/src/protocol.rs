//! The requests between stamps, and between the nodes of one stamp. Stamps of different versions communicate, so only
//! append variants. Each request names the type of its response, which is sent as `Result<_, StampError>`.

use std::collections::BTreeMap;

use actors::audit::AuditOrigin;
use actors::device::{Command, DeviceRegistration, RootId};
use actors::id::{DeviceId, DeviceKey, ImageId, ShardId, TenantId};
use bytes::Bytes;
use cluster::api::{CopyProgress, ErasureQuery, ErasureRecord, LogPosition, ReplicationPage, TenantShard};
use cluster::audit::mirror::SegmentStart;
use cluster::audit::{AuditChainKind, AuditHash};
use cluster::catalog::stamps::{StampProfile, TenantReplication};
use cluster::catalog::tenant_documents::{DocumentHashes, DocumentKey};
use cluster::catalog::TenantRecord;
use cluster::replica::ReplicationCommand;
use serde::{Deserialize, Serialize};

use crate::resync::ResyncRequest;
use crate::TenantReport;

/// Part of the protocol: every version answers an unknown request with this text.
pub(crate) const UNSUPPORTED: &str = "the other stamp does not support the request; upgrade it";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum LinkRequest {
    /// The only request that an unknown key may send. Returns the inviter's [`StampProfile`].
    Join { secret: String, profile: StampProfile },
    /// Returns [`StampStatus`]. `version` is that of the caller's replication state.
    Status { version: u64, shards: u16 },
    /// Returns `()` if the tenant could get a standby there.
    Offer(Box<TenantOffer>),
    /// Returns `()` if the stamp can reach this witness.
    CheckWitness(String),
    /// Returns a [`LeaseVerdict`] for each.
    Leases(Vec<LeaseRequest>),
    /// To a witness. Returns a [`ClaimVerdict`]. With `silence_ms`, the other stamp must have been silent or unable to commit for that long.
    Claim {
        lease: LeaseRequest,
        silence_ms: Option<u64>,
    },
    /// Returns `DocumentChanges`.
    Documents {
        tenant: TenantId,
        shards: u16,
        known: DocumentHashes,
        after: Option<DocumentKey>,
    },
    /// Returns a `ChainSegment`.
    AuditRecords {
        tenant: TenantId,
        lane: AuditChainKind,
        start: SegmentStart,
    },
    /// Waits briefly for records, and returns a `Vec<(TenantId, ReplicationPage)>`.
    Fetch {
        shard: ShardId,
        cursors: Vec<(TenantId, LogPosition)>,
        bytes_max: u64,
    },
    /// Returns the next `CopyPage` for a shard of the caller, or `None` if the snapshot is gone.
    Copy {
        tenant: TenantId,
        target: ShardId,
        shards: u16,
        after: CopyProgress,
        bytes_max: u64,
    },
    /// To a fenced stamp. Returns the next [`ReplicationPage`], or `None` if it has no unreplicated writes.
    Unreplicated {
        tenant: TenantId,
        shard: ShardId,
        from: LogPosition,
    },
    /// To a fenced stamp. Returns a [`FinalDevice`] for each.
    Devices {
        tenant: TenantId,
        shard: ShardId,
        devices: Vec<DeviceId>,
    },
    /// Returns `Bytes`.
    Image { tenant: TenantId, id: ImageId, offset: u64 },
    /// Starts the erasure there if it is new, and returns whether it has finished.
    Erase(Box<ErasureRecord>),
    /// To the active stamp. Returns `()` once the switchover has started.
    Switchover {
        tenant: TenantId,
        force: bool,
        by: AuditOrigin,
    },
    /// To the active stamp, for the provisioning of a device. Returns a `Result<CommandResponse, CallError>`.
    Call(DeviceKey, Box<Command>),
    /// Returns the `Option<String>` of [`crate::RootKeyStore::export`].
    RootKeys,
    /// Returns the `StampListeners`.
    Listeners,
    /// Returns the active `Level`. A version that supports only level 2 answers with an error.
    FeatureLevel,
    /// Returns a `RetentionReport`, or an error below level 3.
    Retention,
    /// Returns `Option<Bytes>`, as `ResyncQuery` describes.
    Resync(ResyncRequest),
    /// Like `Leases`, from a stamp that cannot commit. It does not put off an automatic failover.
    LeasesWithoutCommits(Vec<LeaseRequest>),
    /// Returns the `StampFacts`. A version that supports only level 2 answers with [`UNSUPPORTED`].
    Facts,
    /// Like `Devices`, but returns a [`FinalState`] for each. Requires level 3.
    DeviceStates {
        tenant: TenantId,
        shard: ShardId,
        devices: Vec<DeviceId>,
    },
    /// Returns the `Bytes` of [`crate::ArchivedHistory::serve`].
    Archive {
        tenant: TenantId,
        request: Bytes,
        is_bulk: bool,
    },
    /// Like `Unreplicated`, from a stamp that also has the writes up to `known`. Requires level 3.
    UnreplicatedAfter {
        tenant: TenantId,
        shard: ShardId,
        from: LogPosition,
        known: Vec<LogPosition>,
    },
    /// To a fenced stamp. Returns the `Option<(u64, FailoverBaseline)>` of its interrupted recovery. Requires level 3.
    Baseline { tenant: TenantId },
    /// Returns whether every shard has committed an entry. Requires level 3.
    ProbeCommits { tenant: TenantId },
    /// Returns a `Vec<ErasureRecord>`.
    Erasures(ErasureQuery),
    /// Returns the `Bytes` of [`crate::UploadedFiles::serve`].
    Uploads {
        tenant: TenantId,
        request: Bytes,
        is_bulk: bool,
    },
}

impl LinkRequest {
    /// The tenant whose data the request concerns. It must be shared with the caller.
    pub fn tenant(&self) -> Option<TenantId> {
        match self {
            Self::Documents { tenant, .. }
            | Self::AuditRecords { tenant, .. }
            | Self::Copy { tenant, .. }
            | Self::Unreplicated { tenant, .. }
            | Self::UnreplicatedAfter { tenant, .. }
            | Self::Baseline { tenant }
            | Self::ProbeCommits { tenant }
            | Self::Devices { tenant, .. }
            | Self::DeviceStates { tenant, .. }
            | Self::Image { tenant, .. }
            | Self::Archive { tenant, .. }
            | Self::Uploads { tenant, .. }
            | Self::Switchover { tenant, .. } => Some(*tenant),
            Self::Erase(record) => Some(record.subject.device.tenant),
            Self::Resync(request) => Some(request.tenant),
            Self::Erasures(query) => Some(query.tenant),
            Self::Call(device, _) => Some(device.tenant),
            Self::Join { .. }
            | Self::Status { .. }
            | Self::RootKeys
            | Self::Listeners
            | Self::FeatureLevel
            | Self::Retention
            | Self::Facts
            | Self::Offer(_)
            | Self::CheckWitness(_)
            | Self::Leases(_)
            | Self::LeasesWithoutCommits(_)
            | Self::Claim { .. }
            | Self::Fetch { .. } => None,
        }
    }

    pub fn is_bulk(&self) -> bool {
        if let Self::Archive { is_bulk, .. } | Self::Uploads { is_bulk, .. } = self {
            return *is_bulk;
        }
        let is_small = matches!(
            self,
            Self::Call(..) | Self::Erase(_) | Self::Switchover { .. } | Self::ProbeCommits { .. }
        );
        !is_small && (self.tenant().is_some() || matches!(self, Self::Fetch { .. }))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NodeCall {
    /// A request of the named stamp, passed on to the node that can answer it.
    Link(String, LinkRequest),
    /// To a shard's leader. Returns a [`ShardStatus`] that covers all acknowledged writes.
    ReadShard(ShardId),
    /// To a shard's leader. Returns whether the command was accepted.
    Command(ShardId, TenantId, ReplicationCommand),
    /// Returns the node's `StampReport` and its leases.
    Report,
    /// Returns the `NodeFacts` for the named stamp.
    Facts(String),
    /// Returns the node's `Comparisons`.
    Comparisons,
    /// To a shard's leader.
    Conflicts(ShardId, crate::conflicts::ConflictCall),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ShardStatus {
    pub tenants: BTreeMap<TenantId, TenantShard>,
    pub devices: BTreeMap<TenantId, u64>,
}

/// A tenant's state in each shard; `None` where the shard did not respond.
pub(crate) type TenantShards = Vec<Option<TenantShard>>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StampStatus {
    pub profile: StampProfile,
    pub rate_bytes: u64,
    /// The tenants that the stamp shares with the caller.
    pub tenants: BTreeMap<TenantId, TenantStatus>,
    /// Why it has not created standbys for the caller's tenants.
    pub refusals: BTreeMap<TenantId, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TenantStatus {
    pub offer: TenantOffer,
    pub record: TenantReplication,
    pub shards: TenantShards,
    pub catalog: CatalogMark,
    pub report: TenantReport,
}

/// A tenant, and what its standby needs in order to serve it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TenantOffer {
    pub tenant: TenantRecord,
    pub shards: u16,
    pub has_feeds: bool,
    pub root_keys: Vec<RootId>,
    pub destinations: Vec<String>,
}

/// Equal on two stamps if their catalogs have the same contents for a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatalogMark {
    pub documents: u64,
    /// The last record of each audit chain, by lane.
    pub audit: [(u64, AuditHash); 2],
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseRequest {
    pub tenant: TenantId,
    pub epoch: u64,
    /// The caller's counterpart for this tenant.
    pub peer: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaseVerdict {
    Granted,
    Denied,
    /// The other stamp has claimed this epoch.
    Superseded(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ClaimVerdict {
    /// The leases that the witness gave the other stamp expire within this many milliseconds.
    Accepted {
        wait_ms: u64,
    },
    /// The other stamp renews its lease.
    StillActive,
    Superseded(u64),
}

/// A device on a fenced stamp.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FinalDevice {
    pub registration: Option<DeviceRegistration>,
    /// In the order of `TwinSection::ALL`.
    pub sections: [Option<Box<str>>; 3],
    /// The numbers of its undelivered messages.
    pub queued: Vec<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FinalState {
    pub device: FinalDevice,
    /// The sections at the fenced stamp's own failover, if it has not recovered from that one and has written them.
    pub ancestors: [Option<String>; 3],
    /// The position of the fenced stamp's rows at that failover.
    pub ancestor_position: LogPosition,
    /// The registration is older than the log, so the other stamp has received it.
    pub is_replicated: bool,
    /// The open alarms.
    pub alarms: Vec<actors::device::RecoveredAlarm>,
}

pub(crate) type FetchedPages = Vec<(TenantId, ReplicationPage)>;
