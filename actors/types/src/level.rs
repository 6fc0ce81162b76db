//! Feature levels: which formats every node of a cluster can read.
//!
//! A binary reads everything that earlier versions wrote or sent, but nothing that later versions added. Every addition
//! to events, rows, requests or responses therefore belongs to a level, and is used only when all members support that
//! level (`docs/internals/adr/0053`). This module does not track membership.

use std::fmt;
use std::sync::atomic::{AtomicU16, Ordering};

/// A feature level.
///
/// | level | adds |
/// | --- | --- |
/// | 0 | the formats of commit `2ebfd92` |
/// | 1 | graceful session close, the model reported by a device, per-device message counts, reserved ids, device lists and counts by any expression, jobs and configurations, firmware images, feeds, rules and alarms, one heartbeat for all Raft groups |
/// | 2 | additions after commit `85a7ab0b`: each constant below with this level describes one |
/// | 3 | additions after commit `25e49866`, likewise |
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct Level(pub u16);

impl Level {
    pub const FIRST: Self = Self(0);
    /// Sessions can close gracefully (`CloseCause::Goodbye`), and responses have additional fields.
    pub const GOODBYE: Self = Self(1);
    /// Shards list and count devices by any `Expr`.
    pub const EXPRESSIONS: Self = Self(1);
    /// Devices store job executions and the settings of configurations.
    pub const JOBS: Self = Self(1);
    /// The catalog group lists firmware images, and nodes fetch them from each other.
    pub const IMAGES: Self = Self(1);
    /// Shards write feeds.
    pub const FEEDS: Self = Self(1);
    /// Shards store the dead letters of routes, and nodes report why notifications fail.
    pub const DEAD_LETTERS: Self = Self(2);
    /// Devices store alarms and the aggregation state of rules.
    pub const RULES: Self = Self(1);
    /// Expressions have `CAST`, `abs` and array indexes.
    pub const CASTS: Self = Self(2);
    /// Alarms can be cleared manually, and adopt edits to their rule's severity and destinations.
    pub const ALARM_EDITS: Self = Self(2);
    /// Nodes report the readings that a rule could not evaluate.
    pub const UNEVALUATED: Self = Self(2);
    /// The catalog stores tables of more than 1 MiB.
    pub const LARGE_TABLES: Self = Self(2);
    /// Rules take the event time from a field of the message.
    pub const TIME_FIELDS: Self = Self(2);
    /// Devices keep a list of their rejected messages.
    pub const REJECTIONS: Self = Self(2);
    /// One node heartbeat covers all Raft groups that the node leads.
    pub const HEARTBEAT: Self = Self(1);
    /// Shards record the catalog version that they decide with.
    pub const CATALOG_FENCE: Self = Self(2);
    /// The job driver reads counts with a dedicated request, which lets shards detect its absence.
    pub const JOB_DRIVER_CONTACT: Self = Self(2);
    /// The catalog rejects a step of the job driver that would undo an operator's `job advance`.
    pub const JOB_ADVANCE_KEPT: Self = Self(2);
    /// The job driver grants start permits and extends waves, rates may be per hour, and devices keep undo records of
    /// twin patches.
    pub const JOB_CONTROL: Self = Self(2);
    /// The catalog records the last evaluated window of each group rule.
    pub const GROUP_WINDOWS: Self = Self(2);
    /// The evaluation result of a group includes the end of its window.
    pub const GROUP_EVENT_TIME: Self = Self(2);
    /// A restored cluster is paused until it is resumed, and its shards renumber in their logs.
    pub const RESTORE_PAUSE: Self = Self(2);
    /// Nodes relay messages for two peers whose direct link is down.
    pub const RELAY: Self = Self(2);
    /// Nodes query their peers for the shard leaders that they can reach.
    pub const REACHABLE_LEADERS: Self = Self(2);
    /// Shards purge the tombstones of deleted devices, and keep a version floor for each tenant.
    pub const TOMBSTONE_PURGE: Self = Self(2);
    /// The catalog lists erased devices, so that a lost erasure record in the backup store is detected.
    pub const ERASURES: Self = Self(2);
    /// Persistent MQTT sessions of applications have an owner and an expiry.
    pub const CONSUMER_SESSIONS: Self = Self(2);
    /// The coordinator of a Kafka group is queried for members before the group is reset or deleted over HTTP.
    pub const ACTIVE_GROUP_CHECK: Self = Self(2);
    /// The consumer groups of routes do not count against the consumer group limit.
    pub const ROUTE_GROUP_SLOTS: Self = Self(2);
    /// Rules send reminders, and webhooks of rules and routes have templates.
    pub const NOTIFICATION_OPTIONS: Self = Self(2);
    /// A route commits its offsets only if they have not changed since it read them.
    pub const CONDITIONAL_OFFSETS: Self = Self(2);
    /// A node that a peer rejects as unknown sends its address, if it has the newer catalog.
    pub const INTRODUCTIONS: Self = Self(2);
    /// Shards store archive manifests, and the catalog stores retention policies.
    pub const ARCHIVE: Self = Self(2);
    /// Shards erase the data of a subject, and audit records can be redacted.
    pub const DATA_ERASURE: Self = Self(2);
    /// One command creates a device together with its twin.
    pub const DEVICE_IMPORT: Self = Self(2);
    /// Stamps link, and replicate tenants to each other.
    pub const STAMPS: Self = Self(2);
    /// Nodes answer the requests for several shards in one message.
    pub const REQUEST_BATCHES: Self = Self(2);
    /// Edge nodes enroll, upload records and mirror their devices.
    pub const EDGES: Self = Self(2);
    /// Nodes report their security settings; tenants have CAs, individual enrollments and module identities; tokens
    /// are issued by single sign-on.
    pub const SECURITY: Self = Self(2);
    /// Tenants have device models and decoders; rules have anomaly detectors, `predict_linear` and `conforms`.
    pub const INSIGHT: Self = Self(2);
    /// Shards count usage and store the history of SLOs, which can pause jobs.
    pub const METERING: Self = Self(2);
    /// Saved dashboards, the long metrics history, and audit searches in descending order.
    pub const DASHBOARDS: Self = Self(2);
    /// Devices and feeds share the stored bytes of telemetry.
    pub const SHARED_PACKS: Self = Self(2);
    /// Shard leaders compress large log entries.
    pub const COMPRESSED_ENTRIES: Self = Self(2);
    /// A forwarded command states whether it accepts the batching delay.
    pub const DEFERRED_CALLS: Self = Self(3);
    /// Snapshots are compressed, and contain the rows as they are stored.
    pub const STORED_SNAPSHOTS: Self = Self(3);
    /// Nodes report in-sync replicas and commit latencies. Nothing is stored, so this depends only on the level that
    /// the queried node supports.
    pub const PROGRESS_REPORTS: Self = Self(3);
    /// Nodes reload their configuration and return diagnostics for a peer. Nothing is stored, so this depends only on
    /// the level that the addressed node supports.
    pub const NODE_CONTROL: Self = Self(3);
    /// Nodes trace devices for each other.
    pub const DEVICE_TRACES: Self = Self(3);
    /// Nodes send each other the cutoffs of retention by size.
    pub const SIZE_RETENTION: Self = Self(3);
    /// Nodes report the probes of their dependencies, and the catalog records the first use of each root key.
    pub const PROBES: Self = Self(3);
    /// Shards find the devices whose ids differ only in case.
    pub const ID_SPELLINGS: Self = Self(3);
    /// Issued certificates have a MAC in their serial number.
    pub const AUTHENTICATED_SERIALS: Self = Self(3);
    /// Each API token and enrollment group has its own row, and the cluster-wide limits of the catalog are higher.
    pub const CREDENTIAL_ROWS: Self = Self(3);
    /// The catalog removes a definition only if it has a given revision.
    pub const CONDITIONAL_REMOVAL: Self = Self(3);
    /// API tokens record the person who created them.
    pub const TOKEN_ORIGINS: Self = Self(3);
    /// A host with an empty disk rejoins under a new node id.
    pub const REJOIN: Self = Self(3);
    /// The catalog stores the settings of the cluster, of its tenants and of each node's file.
    pub const SETTINGS: Self = Self(3);
    /// The catalog stores test runs, and devices can belong to one.
    pub const TEST_RUNS: Self = Self(3);
    /// Shard leaders return telemetry to the archive as compressed packs.
    pub const PACK_READS: Self = Self(3);
    /// Archives have segmented checkpoints, shared Iceberg manifests, a device index, and checksums inside large files.
    pub const LARGE_ARCHIVES: Self = Self(3);
    /// Backups include firmware images.
    pub const BACKUP_IMAGES: Self = Self(3);
    /// Stamps copy each other's uploaded files, and accept each other's upload URLs.
    pub const UPLOAD_COPIES: Self = Self(3);
    /// A standby keeps its rows while it fetches the differences from the active stamp.
    pub const RESYNC: Self = Self(3);
    /// A tenant with an id in [`crate::id::TenantId::RENAMED`].
    pub const RENAMED_TENANTS: Self = Self(3);
    /// The device CAs of another stamp, recorded for one tenant.
    pub const STAMP_DEVICE_ROOTS: Self = Self(3);
    /// Archive columns are shared fairly and can be changed, and rollups have streams.
    pub const STABLE_FIELDS: Self = Self(3);
    /// Archive manifests list pending deletions, nodes report their running queries, and retention policies can apply
    /// to the device history.
    pub const ARCHIVE_DELETIONS: Self = Self(3);
    /// Devices record their twin writes after a failover, and a failback recovers twins by property, alarms, edges and
    /// usage.
    pub const TWIN_FORKS: Self = Self(3);
    /// Shards store the conflicts of devices.
    pub const CONFLICT_ROWS: Self = Self(3);
    /// Upstream records what it has sent to an edge, and an edge parks the records that upstream refuses.
    pub const UNATTENDED_EDGES: Self = Self(3);
    /// Shards return their first devices in the order of a field.
    pub const SORTED_LISTS: Self = Self(3);
    /// Models have settings and standing assignments.
    pub const MODEL_ADOPTION: Self = Self(3);
    /// SLOs keep the counts of earlier definitions and of each quarter of an hour, and nodes read them for a period.
    pub const SLO_PERIODS: Self = Self(3);
    /// Shards meter usage by the quarter-hour, and count active and registered devices.
    pub const DEVICE_COUNTS: Self = Self(3);
    /// Nodes report their probes for SLOs, and shards count the messages to devices that are overdue.
    pub const SLO_PROBES: Self = Self(3);
    /// Rules have the anomaly detector `routine`.
    pub const ROUTINE_DETECTOR: Self = Self(3);
    /// The catalog stores profiles, and devices have a profile and its state.
    pub const PROFILES: Self = Self(3);
    /// Sessions store the packet IDs of QoS 2 publishes.
    pub const EXACTLY_ONCE: Self = Self(3);
    /// Stream names may be any topic of up to 256 bytes.
    pub const NESTED_STREAMS: Self = Self(3);
    /// The highest level that this binary supports.
    pub const MAX_SUPPORTED: Self = Self(3);

    /// Appends the level to the version string that a node advertises. Level 0 uses the bare version.
    pub fn tag_version(self, version: &str) -> String {
        match self {
            Self::FIRST => version.to_owned(),
            Self(level) => format!("{version}{LEVEL_MARKER}{level}"),
        }
    }

    /// Splits the output of [`Self::tag_version`] into version and level.
    pub fn split_version(tagged: &str) -> (&str, Self) {
        let marked = tagged.split_once(LEVEL_MARKER);
        let level = marked.and_then(|(version, level)| Some((version, Self(level.parse().ok()?))));
        level.unwrap_or((tagged, Self::FIRST))
    }
}

/// Precedes the level. This is SemVer build metadata, which does not affect version order.
const LEVEL_MARKER: &str = "+level.";

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The cluster's feature level as known to this node. It never decreases.
#[derive(Debug, Default)]
pub struct CurrentLevel(AtomicU16);

impl CurrentLevel {
    pub fn get(&self) -> Level {
        Level(self.0.load(Ordering::Acquire))
    }

    pub fn raise(&self, to: Level) {
        self.0.fetch_max(to.0, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_string_carries_level_except_level_zero() {
        assert_eq!(Level::FIRST.tag_version("0.1.0"), "0.1.0");
        assert_eq!(Level(3).tag_version("0.4.1"), "0.4.1+level.3");
        for (tagged, version, level) in [
            ("0.1.0", "0.1.0", 0),
            ("0.4.1+level.3", "0.4.1", 3),
            ("1.0.0+level.x", "1.0.0+level.x", 0),
            ("", "", 0),
        ] {
            assert_eq!(Level::split_version(tagged), (version, Level(level)), "{tagged}");
        }
    }
}
