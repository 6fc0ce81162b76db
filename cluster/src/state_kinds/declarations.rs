//! The declaration of every kind of state.
//!
//! ```text
//! /// The rest of the key, after what the layout describes. Integers are big-endian.
//! Name: group, key prefix, key layout =>
//!     [snapshot, backup, replication, failback, reshard, erasure, export, rewrap,
//!      gap operation: "a known shortcoming"];
//! ```

use super::decisions::{DocumentSet::*, *};
use super::{KeyLayout, RowDeclaration, RowGroup};
use crate::api::ReplicaSection::*;

macro_rules! lifecycle {
    ([
        $snapshot:ident, $backup:ident, $replication:ident $(($documents:expr))?, $failback:ident, $reshard:ident,
        $erasure:ident $(($sections:expr))?, $export:ident, $rewrap:ident $(, gap $operation:ident: $gap:literal)*
    ]) => {
        Lifecycle {
            snapshot: InSnapshot::$snapshot,
            backup: InBackup::$backup,
            replication: InReplication::$replication $(($documents))?,
            failback: InFailback::$failback,
            reshard: InReshard::$reshard,
            erasure: InErasure::$erasure $(($sections))?,
            export: InExport::$export,
            rewrap: InRewrap::$rewrap,
            gaps: &[$((stringify!($operation), $gap)),*],
        }
    };
}

macro_rules! declare {
    (
        rows {
            $($(#[$doc:meta])* $kind:ident: $group:ident, $prefix:literal, $layout:ident $(($skip:expr))? => $row:tt;)*
        }
        outside_rows { $($name:literal => $outside:tt;)* }
    ) => {
        /// A kind of row in the state store.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum RowKind {
            $($(#[$doc])* $kind,)*
        }

        impl RowKind {
            pub const ALL: &'static [Self] = &[$(Self::$kind),*];

            #[inline]
            pub const fn declaration(self) -> &'static RowDeclaration {
                match self {
                    $(Self::$kind => &RowDeclaration {
                        group: RowGroup::$group,
                        prefix: $prefix,
                        layout: KeyLayout::$layout $(($skip))?,
                        lifecycle: lifecycle!($row),
                    },)*
                }
            }
        }

        /// The state that is not in the rows of a Raft group, by name.
        pub const OUTSIDE_ROWS: &[(&str, Lifecycle)] = &[$(($name, lifecycle!($outside))),*];
    };
}

declare! {
    rows {
        /// The core row: registration, session and counters. Modules, enrollments and login aliases have one too.
        Device: Shard, b"d", Device(0) =>
            [Compared, Restored, Copied, Reapplied, ByDevice, Searched(&[Device]), Registration, DeviceKeys];
        /// `0 | section u8`
        Twin: Shard, b"w", Device(0) =>
            [Compared, Restored, Copied, Reapplied, ByDevice, WithDevice, Twin, NoKeys];
        /// The device id: its twin at the last failover. Deleted when the recovery ends.
        TwinFork: Shard, b"xfork/", Tenant =>
            [Compared, Restored, PerStamp, Local, EveryShard, WithDevice, NotExported, NoKeys];
        /// `0 | epoch u64 | hash u64`: a change that a failback did not reapply.
        DeviceConflict: Shard, b"xconflict/", Device(0) =>
            [Compared, Restored, Copied, Reapplied, ByDevice, Searched(&[JobExecutions]), NotExported, NoKeys];
        /// `0 | seq u64`: a pack of messages, up to this seq.
        Telemetry: Shard, b"t", Device(0) =>
            [Compared, Restored, Copied, Reapplied, ByDevice, Searched(&[Messages]), NotExported, NoKeys];
        /// The head of the queue of messages to the device.
        MessageQueue: Shard, b"q", Device(0) =>
            [Compared, Restored, Copied, Derived, ByDevice, WithDevice, NotExported, NoKeys];
        /// `0 | number u64`: the content of a queued message.
        Message: Shard, b"m", Device(0) =>
            [Compared, Restored, Copied, Reapplied, ByDevice, WithDevice, NotExported, NoKeys];
        /// `0 | seq u64`: the outcome of a message.
        Feedback: Shard, b"f", Device(0) =>
            [Compared, Restored, Copied, Dropped, ByDevice, WithDevice, NotExported, NoKeys];
        /// The most recent rejected messages.
        Rejections: Shard, b"z", Device(0) =>
            [Compared, Restored, Copied, Dropped, ByDevice, WithDevice, NotExported, NoKeys];
        EdgeState: Shard, b"c", Device(0) =>
            [Compared, Restored, Copied, Reapplied, ByDevice, WithDevice, NotExported, NoKeys];
        /// What a profile has learned about the device. The device teaches it again.
        ProfileState: Shard, b"xprofile/", Device(0) =>
            [Compared, Restored, Copied, Dropped, ByDevice, WithDevice, NotExported, NoKeys];
        RuleState: Shard, b"r", Device(0) =>
            [Compared, Restored, Copied, Dropped, ByDevice, Searched(&[Device]), NotExported, NoKeys];
        /// `0 | rule`: an open alarm.
        Alarm: Shard, b"o", Device(0) =>
            [Compared, Restored, Copied, Reapplied, ByDevice, Searched(&[Device]), NotExported, NoKeys];
        /// `0 | rule | 0 | number u64`
        ClearedAlarm: Shard, b"e", Device(0) =>
            [Compared, Restored, Copied, Listed, ByDevice, WithDevice, NotExported, NoKeys];
        /// A device's job and configuration state.
        JobState: Shard, b"k", Device(0) =>
            [Compared, Restored, Copied, Dropped, ByDevice, WithDevice, NotExported, NoKeys];
        /// `job u64` before the device: an active or finished execution.
        JobExecution: Shard, b"j", Device(8) =>
            [Compared, Restored, Copied, Dropped, ByDevice, Searched(&[JobExecutions]), NotExported, NoKeys];
        /// `job u64 | position u32` before the device.
        QueuedExecution: Shard, b"p", Device(12) =>
            [Compared, Restored, Copied, Dropped, ByDevice, WithDevice, NotExported, NoKeys];
        /// By job.
        ExecutionCounts: Shard, b"xtally/", Encoded =>
            [Compared, Restored, Copied, Derived, ByExecution, NoDeviceData, NotExported, NoKeys];
        /// `kind u8 | due_ms u64` before the tenant.
        DueIndex: Shard, b"u", Index(9) =>
            [Compared, Restored, Copied, Derived, ByDevice, WithDevice, NotExported, NoKeys];
        /// `node u64 | boot u64` before the tenant.
        GatewayIndex: Shard, b"g", Index(16) =>
            [Compared, Restored, Copied, Dropped, ByDevice, WithDevice, NotExported, NoKeys];
        DeviceCounts: Shard, b"xcensus", Single =>
            [Compared, Restored, Derived, Derived, Recounted, NoDeviceData, NotExported, NoKeys];
        /// The counters of purged devices. Replicated in the last page of a copy.
        VersionFloors: Shard, b"xversion-floors", Single =>
            [Compared, Restored, Separately, Dropped, EveryShard, NoDeviceData, NotExported, NoKeys];

        /// `lane u8 | seq u64`
        AuditRecord: Shard, b"a", Tenant =>
            [Compared, Restored, Copied, Reapplied, SameShard, Searched(&[AuditChanges]), NotExported, NoKeys];
        /// `lane u8`
        AuditHead: Shard, b"h", Tenant =>
            [Compared, Restored, Copied, Derived, SameShard, NoDeviceData, NotExported, NoKeys];
        /// `topic u8`: the end offset of a feed.
        FeedHead: Shard, b"n", Tenant =>
            [Compared, Restored, Copied, Derived, EveryShard, NoDeviceData, NotExported, NoKeys];
        /// `topic u8 | number u64`: the records below this number.
        FeedRecords: Shard, b"l", Tenant =>
            [ReplicaLocal, Restored, Copied, Derived, MaskRecords, Searched(&[TelemetryFeed, ChangeFeed]),
             NotExported, NoKeys];
        /// Keyed like the row of records that it summarizes.
        FeedSummary: Shard, b"i", Tenant =>
            [ReplicaLocal, Restored, Copied, Derived, EveryShard, NoDeviceData, NotExported, NoKeys];
        FeedsEnabled: Shard, b"xfeeds", Single =>
            [Compared, Restored, Local, Local, EveryShard, NoDeviceData, NotExported, NoKeys];
        /// The offset at which new feeds start after a restore.
        FirstFeedOffset: Shard, b"xfeeds-first", Single =>
            [Compared, Restored, Local, Local, EveryShard, NoDeviceData, NotExported, NoKeys];
        /// By consumer group, as is the next kind.
        GroupOffsets: Shard, b"xgroup/", Encoded =>
            [Compared, Restored, Copied, Dropped, SpreadOffsets, NoDeviceData, NotExported, NoKeys];
        GroupSession: Shard, b"xgroup-session/", Encoded =>
            [Compared, Restored, Copied, Dropped, ByGroup, NoDeviceData, NotExported, NoKeys];
        /// `route | 0`
        DeadLetterSummary: Shard, b"xdead/s/", Tenant =>
            [Compared, Restored, Copied, Dropped, EveryShard, NoDeviceData, NotExported, NoKeys];
        /// `route | 0 | topic u8 | number u64`, as for the next kind.
        DeadLetterHeader: Shard, b"xdead/h/", Tenant =>
            [Compared, Restored, Copied, Dropped, ByDeadLetter, Searched(&[DeadLetters]), NotExported, NoKeys];
        DeadLetterRecord: Shard, b"xdead/r/", Tenant =>
            [Compared, Restored, Copied, Dropped, ByDeadLetter, Searched(&[DeadLetters]), NotExported, NoKeys];
        /// The revision of an archive manifest.
        ManifestHead: Shard, b"xmanifest-head/", Tenant =>
            [Compared, Restored, PerStamp, Local, ManifestShard, NoDeviceData, NotExported, NoKeys];
        /// `name`
        ManifestRecord: Shard, b"xmanifest/", Tenant =>
            [Compared, Restored, PerStamp, Local, ManifestShard, ByTier, NotExported, NoKeys];
        /// `revision u64`: the names that a commit changed.
        ManifestChange: Shard, b"xmanifest-change/", Tenant =>
            [Compared, Restored, PerStamp, Local, ManifestShard, NoDeviceData, NotExported, NoKeys];
        MeteringEnabled: Shard, b"xmetering", Single =>
            [Compared, Restored, Local, Local, EveryShard, NoDeviceData, NotExported, NoKeys];
        /// From level 3 on, resharding divides its connections and stored bytes.
        UsageHead: Shard, b"xusage-head/", Tenant =>
            [Compared, Restored, Copied, Derived, SameShard, NoDeviceData, NotExported, NoKeys,
             gap failback: "connection time is not recovered"];
        /// `resolution_hours u8 | time_ms u64`
        UsageReading: Shard, b"xusage/", Tenant =>
            [Compared, Restored, Copied, Derived, SameShard, NoDeviceData, NotExported, NoKeys];
        /// The current quarter-hour. Resharding divides its devices. This kind and the next three are not in the digest
        /// that stamps compare, and are not copied to a stamp below level 3.
        UsageQuarter: Shard, b"xusage-quarter/", Tenant =>
            [Compared, Restored, Copied, Derived, EveryShard, NoDeviceData, NotExported, NoKeys];
        /// `day u32`
        UsageDay: Shard, b"xusage-day/", Tenant =>
            [Compared, Restored, Copied, Derived, SameShard, NoDeviceData, NotExported, NoKeys];
        /// `block u32 | quarter u8 | day u32`
        UsageMidnight: Shard, b"xusage-midnight/", Tenant =>
            [Compared, Restored, Copied, Derived, SameShard, NoDeviceData, NotExported, NoKeys];
        /// `block u32 | hash u64`: the quarter-hour in which a deleted device was last active.
        DeletedActivity: Shard, b"xusage-deleted/", Tenant =>
            [Compared, Restored, Copied, Derived, ByDeviceHash, Retained, NotExported, NoKeys];
        /// `name`
        SloHead: Shard, b"xslo-head/", Tenant =>
            [Compared, Restored, Copied, Dropped, SameShard, NoDeviceData, NotExported, NoKeys];
        /// `name | 0 | resolution_minutes u8 | time_ms u64`
        SloInterval: Shard, b"xslo/", Tenant =>
            [Compared, Restored, Copied, Dropped, SameShard, NoDeviceData, NotExported, NoKeys];
        /// `queue u8 | number u64`: records in the buffer of an edge. `4 | device | 0 | queue u8 | number u64`: a parked one.
        OutboxRecords: Shard, b"b", Other =>
            [Compared, Restored, Local, Local, EveryShard, Retained, NotExported, NoKeys];
        OutboxHeads: Shard, b"xoutbox", Single =>
            [Compared, Restored, Local, Local, EveryShard, NoDeviceData, NotExported, NoKeys];
        /// `offset u64`
        ReplicationLog: Shard, b"y", Tenant =>
            [Compared, Restored, Local, Local, EveryShard, ByTier, NotExported, NoKeys];
        /// A tenant's role and receipt history. Replicated in the last page of a copy.
        ReplicationState: Shard, b"xreplication/", Encoded =>
            [Compared, Restored, Separately, Local, EveryShard, NoDeviceData, NotExported, NoKeys];
        /// `page u64`: differences from the active stamp that a standby has not installed yet.
        StagedEdits: Shard, b"xstaged/", Tenant =>
            [Compared, Restored, Local, Local, EveryShard, ByTier, NotExported, NoKeys];
        /// The progress of renumbering after a restore.
        Renumbering: Shard, b"xrenumbering", Single =>
            [Compared, Restored, Local, Local, EveryShard, NoDeviceData, NotExported, NoKeys];
        /// The newest catalog version that the shard has used. A restored catalog may be older.
        CatalogFence: Shard, b"xcatalog-version", Single =>
            [Compared, Cleared, Local, Local, EveryShard, NoDeviceData, NotExported, NoKeys];

        /// Nodes, placement and, below level 3, enrollment groups.
        Catalog: Catalog, b"xcatalog", Single =>
            [Compared, Restored, Documents(Enrollments), Reapplied, Undivided, NoDeviceData,
             NotExported, InlineEnrollmentKeys];
        /// By id.
        EnrollmentGroup: Catalog, b"xenrollment/", Encoded =>
            [Compared, Restored, Documents(Enrollments), Reapplied, Undivided, NoDeviceData,
             NotExported, EnrollmentKeys];
        /// The encoded id.
        ApiToken: Catalog, b"xtoken/", Other =>
            [Compared, Restored, Documents(Access), Reapplied, Undivided, NoDeviceData, NotExported, NoKeys];
        /// Policies and, below level 3, tokens.
        Access: Catalog, b"xaccess", Single =>
            [Compared, Restored, Documents(Access), Reapplied, Undivided, NoDeviceData, NotExported, PolicyKeys];
        Tenants: Catalog, b"xtenants", Single =>
            [Compared, Restored, Documents(Tenant), Reapplied, Undivided, NoDeviceData, NotExported, NoKeys];
        /// The id of this cluster's renamed `default`, which clients reach if they name no tenant.
        ImplicitTenant: Catalog, b"ximplicit-tenant", Single =>
            [Compared, Restored, Local, Local, Undivided, NoDeviceData, NotExported, NoKeys];
        Images: Catalog, b"ximages", Single =>
            [Compared, Restored, Documents(Images), Reapplied, Undivided, NoDeviceData, NotExported, NoKeys];
        DefinitionsHead: Catalog, b"xdefinitions", Single =>
            [Compared, Restored, Derived, Derived, Undivided, NoDeviceData, NotExported, NoKeys];
        /// By kind and name.
        Definition: Catalog, b"xdefinition/", Encoded =>
            [Compared, Restored, Documents(Definitions), Reapplied, Undivided, Retained, NotExported, DeviceCaKeys];
        JobsHead: Catalog, b"xjobs", Single =>
            [Compared, Restored, Derived, Derived, Undivided, NoDeviceData, NotExported, NoKeys];
        Job: Catalog, b"xjob/", Encoded =>
            [Compared, Restored, Documents(Jobs), Listed, Undivided, Retained, NotExported, NoKeys];
        /// By job and shard. Replicated with the job, and regrouped for a new number of shards.
        JobDeviceList: Catalog, b"xlisted/", Encoded =>
            [Compared, Restored, Separately, Dropped, Undivided, Retained, NotExported, NoKeys];
        Configuration: Catalog, b"xconfiguration/", Encoded =>
            [Compared, Restored, Documents(Configurations), Listed, Undivided, Retained, NotExported, NoKeys];
        /// The last evaluated window of each group rule.
        GroupWindows: Catalog, b"xgroup-windows", Single =>
            [Compared, Restored, Local, Local, Undivided, NoDeviceData, NotExported, NoKeys];
        /// Keyed as in a shard, and replicated as segments of a chain, as is the next kind.
        CatalogAuditRecord: Catalog, b"a", Tenant =>
            [Compared, Restored, Separately, Reapplied, Undivided, Searched(&[AuditChanges, AuditRefusals]),
             NotExported, NoKeys];
        CatalogAuditHead: Catalog, b"h", Tenant =>
            [Compared, Restored, Separately, Derived, Undivided, NoDeviceData, NotExported, NoKeys];
        /// `!id u64`, so that the newest comes first. A running erasure sends it, and a standby fetches the others.
        Erasure: Catalog, b"xerasure-record/", Tenant =>
            [Compared, Restored, Separately, Local, Undivided, Retained, NotExported, NoKeys];
        /// A copy of each unfinished erasure, keyed in the same way.
        UnfinishedErasure: Catalog, b"xerasure-unfinished/", Tenant =>
            [Compared, Restored, Derived, Local, Undivided, Retained, NotExported, NoKeys];
        /// By device and time: a device that is erased from this cluster's backups.
        ErasedDevice: Catalog, b"xerasure/", Encoded =>
            [Compared, Cleared, Local, Local, Undivided, Retained, NotExported, NoKeys];
        Stamps: Catalog, b"xstamps", Single =>
            [Compared, Restored, Local, Local, Undivided, NoDeviceData, NotExported, NoKeys];
        FailoverBaseline: Catalog, b"xfailover-baseline/", Tenant =>
            [Compared, Cleared, PerStamp, Local, Undivided, NoDeviceData, NotExported, NoKeys];
        /// The baseline of the first takeover since the last complete recovery, with its epoch.
        DivergenceBaseline: Catalog, b"xdivergence-baseline/", Tenant =>
            [Compared, Cleared, PerStamp, Local, Undivided, NoDeviceData, NotExported, NoKeys];
        RootKey: Catalog, b"xroot", Single =>
            [Compared, Restored, Local, Local, Undivided, NoDeviceData, NotExported, ActiveRoot];
        FeatureLevel: Catalog, b"xlevel", Single =>
            [Compared, Restored, Local, Local, Undivided, NoDeviceData, NotExported, NoKeys];
    }
    outside_rows {
        "Raft log" =>
            [Omitted, Restored, Local, Local, Undivided, Searched(&[RaftLog]), NotExported, NoKeys];
        // Internal rows with the prefix `~`, which readers of the store see as telemetry and feed records.
        "shared packs" =>
            [Omitted, Omitted, Derived, Derived, Undivided, ByTier, NotExported, NoKeys];
        // The standby downloads them.
        "firmware images" =>
            [Omitted, Restored, Separately, Reapplied, Undivided, NoDeviceData, NotExported, NoKeys];
        // The standby downloads the files that the active stamp's manifest lists.
        "archive" =>
            [Omitted, Omitted, Separately, Derived, Undivided, ByTier, NotExported, NoKeys];
        // Each stamp downloads the files that the other has queued. A restore copies them from the original store.
        "uploaded files" =>
            [Omitted, Omitted, Separately, Reapplied, Undivided, ByTier, NotExported, NoKeys];
        "node settings" =>
            [Omitted, Omitted, Local, Local, Undivided, NoDeviceData, NotExported, NoKeys,
             gap backup: "values that only the files have must be restored by hand"];
    }
}
