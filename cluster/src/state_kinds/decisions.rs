//! The decisions that a kind of state declares, one type per operation.

use crate::api::ReplicaSection;

/// What each operation does with one kind of state.
#[derive(Clone, Copy, Debug)]
pub struct Lifecycle {
    pub snapshot: InSnapshot,
    pub backup: InBackup,
    pub replication: InReplication,
    pub failback: InFailback,
    pub reshard: InReshard,
    pub erasure: InErasure,
    pub export: InExport,
    pub rewrap: InRewrap,
    /// Where these decisions lose or retain data that they should not: the name of the field, and the effect.
    pub gaps: &'static [(&'static str, &'static str)],
}

/// A Raft snapshot, and the digests that compare replicas and stamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InSnapshot {
    /// Sent, and covered by digests.
    Compared,
    /// Sent, but row boundaries and retention may differ between replicas, so digests omit it.
    ReplicaLocal,
    /// Only for state outside the rows.
    Omitted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InBackup {
    Restored,
    /// A restore deletes the rows, which are valid only in the original cluster.
    Cleared,
    /// Only for state outside the rows.
    Omitted,
}

/// Replication of a tenant to a standby stamp. Online resharding carries only what this does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InReplication {
    /// The tenant's rows in a shard are copied, and then maintained by the replication log.
    Copied,
    Documents(DocumentSet),
    /// Carried by a request or field of its own, which the declaration names.
    Separately,
    /// The standby computes it from other state.
    Derived,
    /// Each stamp has its own for the tenant. It survives a new copy, and is deleted with the standby.
    PerStamp,
    /// It belongs to the cluster.
    Local,
}

/// A part of the catalog that is replicated as a tenant's documents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DocumentSet {
    Tenant,
    Access,
    Enrollments,
    Images,
    Definitions,
    Jobs,
    Configurations,
}

/// The changes that a stamp had acknowledged but not replicated before a forced failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InFailback {
    Reapplied,
    /// Reported as conflicts.
    Listed,
    /// It follows from the reapplied changes.
    Derived,
    Dropped,
    /// It stays on its stamp.
    Local,
}

/// Which descendants of a shard get a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InReshard {
    /// The shard of the device in the key.
    ByDevice,
    /// The shard of the device whose hash ends the key.
    ByDeviceHash,
    /// The shard of the device in the dead letter.
    ByDeadLetter,
    /// The shard of the consumer group.
    ByGroup,
    /// The same, with each offset repeated for the descendants of its partition.
    SpreadOffsets,
    /// All, with an empty record in place of each record of another shard's device.
    MaskRecords,
    /// The one with the ancestor's number.
    SameShard,
    /// The one that has the tenant's archive manifest.
    ManifestShard,
    /// None; each counts the rows that it gets.
    Recounted,
    /// Each gets the counts of its executions, and the one with the ancestor's number also those of erased devices.
    ByExecution,
    EveryShard,
    /// For state outside the shards.
    Undivided,
}

/// The erasure of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InErasure {
    /// Deleting the device removes it.
    WithDevice,
    /// These sections of every replica are searched.
    Searched(&'static [ReplicaSection]),
    /// A storage tier of the erasure removes it, or waits until it is gone.
    ByTier,
    /// It can name a device or contain its data, and `docs/data/erasure.md` lists it as out of reach.
    Retained,
    NoDeviceData,
}

/// The part of a record in a device export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InExport {
    Registration,
    Twin,
    NotExported,
}

/// The keys in it that a root key wraps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InRewrap {
    DeviceKeys,
    EnrollmentKeys,
    /// Those of the groups in the catalog row. They are rewrapped together with `EnrollmentKeys`.
    InlineEnrollmentKeys,
    PolicyKeys,
    DeviceCaKeys,
    /// It names the root key that wraps new keys.
    ActiveRoot,
    NoKeys,
}
