//! Types for erasing a device's data (`docs/internals/adr/0095`). All require [`actors::level::Level::DATA_ERASURE`].
//! They are stored, so only append variants.

use std::collections::{BTreeMap, BTreeSet};

use actors::device::JobId;
use actors::feed::FeedId;
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{DeadLetterId, RouteKey};

/// The data that an erasure removes of one device, and of its modules.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ErasureSubject {
    pub device: DeviceKey,
    /// Data that was stored after this time is not erased.
    pub until: Timestamp,
    /// `None` selects the device and all its data.
    pub messages: Option<ErasureSelection>,
}

/// The data that an erasure removes of several devices, and of their modules. Exchanging it requires
/// [`actors::level::Level::ARCHIVE_DELETIONS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureTargets {
    pub tenant: TenantId,
    /// With the [`ErasureSubject::until`] of each.
    pub devices: BTreeMap<DeviceId, Timestamp>,
    pub messages: Option<ErasureSelection>,
}

impl ErasureTargets {
    pub fn subjects(&self) -> impl Iterator<Item = ErasureSubject> + '_ {
        self.devices.iter().map(|(device, until)| ErasureSubject {
            device: DeviceKey::new(self.tenant, device.clone()),
            until: *until,
            messages: self.messages.clone(),
        })
    }
}

impl From<ErasureSubject> for ErasureTargets {
    fn from(subject: ErasureSubject) -> Self {
        Self {
            tenant: subject.device.tenant,
            devices: BTreeMap::from([(subject.device.device, subject.until)]),
            messages: subject.messages,
        }
    }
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
    /// The first device, if there are several.
    pub subject: ErasureSubject,
    pub finished_at: Option<Timestamp>,
    /// The coordinator's progress, as JSON. The cluster reads only its member `other_devices`, which requires
    /// [`actors::level::Level::ARCHIVE_DELETIONS`].
    pub progress: String,
}

impl ErasureRecord {
    /// An id is the erasure's cutoff followed by this many bits of a hash.
    pub const ID_HASH_BITS: u32 = 20;

    pub fn id_of(targets: &ErasureTargets) -> u64 {
        let hash = xxhash_rust::xxh3::xxh3_64(&actors::wire::codec::encode(targets));
        let until = targets.devices.values().next().copied().unwrap_or_default();
        until.0 << Self::ID_HASH_BITS | hash >> (u64::BITS - Self::ID_HASH_BITS)
    }

    /// The subject and the other devices.
    pub fn targets(&self) -> ErasureTargets {
        #[derive(Default, Deserialize)]
        struct DeviceList {
            other_devices: BTreeMap<DeviceId, Timestamp>,
        }
        let mut list: DeviceList = serde_json::from_str(&self.progress).unwrap_or_default();
        let mut targets = ErasureTargets::from(self.subject.clone());
        targets.devices.append(&mut list.other_devices);
        targets
    }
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
    /// Requires [`actors::level::Level::CONFLICT_ROWS`].
    Conflicts(DeviceKey),
    /// Deletes a device that was registered by `until` from the copy of a tenant that has moved, which accepts no
    /// commands. Requires [`actors::level::Level::ARCHIVE_DELETIONS`], as does the next step.
    MovedDevice {
        device: DeviceKey,
        until: Timestamp,
    },
    /// Applies a step to such a copy.
    InMovedCopy(Box<ErasureStep>),
}

impl ErasureStep {
    /// The tenant whose data the step removes from a shard, unless the step is never replicated.
    pub fn tenant(&self) -> Option<TenantId> {
        match self {
            Self::Messages { device, .. } | Self::JobExecutions(device, _) | Self::Conflicts(device) => {
                Some(device.tenant)
            }
            Self::FeedRecords(feed, _) => Some(feed.tenant),
            Self::DeadLetters(letters) => Some(letters.first()?.0 .0),
            Self::AuditRecords { tenant, .. } => Some(*tenant),
            Self::PutRecord(_) | Self::DeleteRecord(..) | Self::MovedDevice { .. } | Self::InMovedCopy(_) => None,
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
    /// The rows that can outlive a registration: job executions, and then conflicts.
    JobExecutions,
    AuditChanges,
    AuditRefusals,
    RaftLog,
}

impl ReplicaSection {
    /// Whether a search reads the section for one id only. Of any other, it finds all devices and modules in one pass.
    pub fn is_by_identity(self) -> bool {
        matches!(self, Self::Device | Self::Messages | Self::JobExecutions)
    }
}

/// One page of the inspection of a replica. Requires [`actors::level::Level::ARCHIVE_DELETIONS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaFindings {
    /// The numbers of selected records, by the name of their [`crate::state_kinds::RowKind`].
    pub found: BTreeMap<String, u64>,
    /// Likewise, the messages whose payload the condition needs but cannot read.
    pub undecidable: BTreeMap<String, u64>,
    /// The devices and modules of both.
    pub devices: BTreeSet<DeviceId>,
    /// The position of the next page.
    pub next: Option<Vec<u8>>,
}

/// The devices and modules of an erasure that have rows. Requires [`actors::level::Level::ARCHIVE_DELETIONS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredIdentities(pub BTreeSet<DeviceId>);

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
