//! Types for erasing a device's data (`docs/adr/0095`). All require [`actors::level::Level::DATA_ERASURE`]. They are
//! stored, so only append variants.

use actors::device::JobId;
use actors::feed::FeedId;
use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{DeadLetterId, RouteKey};

/// The data that an erasure removes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ErasureSubject {
    pub device: DeviceKey,
    /// Data that was stored after this time is not erased.
    pub until: Timestamp,
    /// `None` selects the device and all its data.
    pub messages: Option<ErasureSelection>,
}

/// Selects telemetry by event time and content.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ErasureSelection {
    pub from: Option<Timestamp>,
    /// Exclusive.
    pub to: Option<Timestamp>,
    pub condition: Option<String>,
    /// The condition and time source of each retention policy when the erasure was created. The first match applies.
    pub time_rules: Vec<(Option<String>, String)>,
    pub lateness_ms_max: u64,
    /// The names and definitions of the decoders that the selection depends on, so that a restore selects the same messages.
    #[serde(default)]
    pub decoders: Vec<(String, String)>,
}

/// An erasure in the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureRecord {
    pub id: u64,
    /// Starts at 1.
    pub revision: u64,
    pub subject: ErasureSubject,
    pub finished_at: Option<Timestamp>,
    /// The coordinator's progress, as JSON. The cluster does not interpret it.
    pub progress: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureQuery {
    pub tenant: TenantId,
    /// Records are returned in descending order of id, from this one on.
    pub id_max: u64,
    pub only_unfinished: bool,
    pub limit: u32,
}

/// A log entry that removes a bounded amount of data. Idempotent. It names the data, so applying it evaluates no
/// condition. Lists of numbers are ascending.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErasureStep {
    Messages {
        device: DeviceKey,
        seqs: Vec<u64>,
        /// Protects a device that was registered again, which reuses seqs.
        until: Timestamp,
    },
    FeedRecords(FeedId, Vec<u64>),
    DeadLetters(Vec<(RouteKey, DeadLetterId)>),
    JobExecutions(DeviceKey, Vec<JobId>),
    AuditRecords {
        tenant: TenantId,
        lane: u8,
        seqs: Vec<u64>,
        at: Timestamp,
    },
    /// For the catalog. Rejected unless its revision follows the stored one.
    PutRecord(Box<ErasureRecord>),
    /// For the catalog.
    DeleteRecord(TenantId, u64),
}

impl ErasureStep {
    /// The tenant whose data the step removes from a shard.
    pub fn tenant(&self) -> Option<TenantId> {
        match self {
            Self::Messages { device, .. } | Self::JobExecutions(device, _) => Some(device.tenant),
            Self::FeedRecords(feed, _) => Some(feed.tenant),
            Self::DeadLetters(letters) => Some(letters.first()?.0 .0),
            Self::AuditRecords { tenant, .. } => Some(*tenant),
            Self::PutRecord(_) | Self::DeleteRecord(..) => None,
        }
    }
}

/// A part of a replica that can be searched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaSection {
    /// The registration, with the rows that are deleted with it, and the alarms and notifications.
    Device,
    Messages,
    TelemetryFeed,
    ChangeFeed,
    DeadLetters,
    JobExecutions,
    AuditChanges,
    AuditRefusals,
    RaftLog,
}

/// One page of a search.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureSearchPage {
    pub found: u64,
    /// Removes what was found. `None` for the device's state and the Raft log.
    pub step: Option<ErasureStep>,
    /// The numbers of the notifications that were found.
    pub notifications: Vec<u64>,
    /// The position of the next page.
    pub next: Option<u64>,
}

/// The progress of removing erased data from a node's files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurgeStatus {
    /// With the current activity or the last error.
    Running(String),
    Done,
}
