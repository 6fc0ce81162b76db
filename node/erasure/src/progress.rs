//! The progress of an erasure, which is stored in its record as JSON.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::{DeviceId, NodeId, ShardId};
use actors::time::Timestamp;
use cluster::api::ErasureRecord;
use serde::{Deserialize, Serialize};

use crate::EdgeCopies;

/// An erasure is stuck if a tier has been failing for this long.
const FAILING_MS_MAX: u64 = 30_000;
/// Or if its progress has not changed for this long.
const UNCHANGED_MS_MAX: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StorageTier {
    Rows,
    Feeds,
    AuditLog,
    RaftLog,
    Archive,
    Rollups,
    Backups,
    Uploads,
}

impl StorageTier {
    pub const ALL: [Self; 8] = [
        Self::Rows,
        Self::Feeds,
        Self::AuditLog,
        Self::RaftLog,
        Self::Archive,
        Self::Rollups,
        Self::Backups,
        Self::Uploads,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Rows => "rows",
            Self::Feeds => "feeds",
            Self::AuditLog => "audit_log",
            Self::RaftLog => "raft_log",
            Self::Archive => "archive",
            Self::Rollups => "rollups",
            Self::Backups => "backups",
            Self::Uploads => "uploads",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TierStatus {
    #[default]
    NotStarted,
    Waiting(String),
    Failed(String),
    Done,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TierProgress {
    pub status: TierStatus,
    pub records: u64,
    /// Since when the status has been `Failed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failing_since: Option<Timestamp>,
}

/// The progress in one shard of the devices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ShardProgress {
    /// The nodes that no longer serve the data, with the log index up to which they must purge their files.
    pub erased_nodes: BTreeMap<NodeId, u64>,
    /// The replication log contains erased data up to here.
    pub log_end: Option<cluster::api::LogPosition>,
    pub is_log_trimmed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ErasureProgress {
    pub created_by: String,
    pub tiers: BTreeMap<StorageTier, TierProgress>,
    /// The devices besides the record's subject; see [`ErasureRecord::targets`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub other_devices: BTreeMap<DeviceId, Timestamp>,
    /// Of the lowest shard. Its fields are stored at the top level, where nodes of feature level 2 read them.
    #[serde(skip)]
    pub first_shard: ShardProgress,
    /// In ascending order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_shards: Vec<ShardProgress>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed_at: Option<Timestamp>,
    /// When the last replica was erased.
    pub erased_at: Timestamp,
    /// Other shards with audit records and, once those are redacted, the log index up to which files must be purged.
    pub former_shards: BTreeMap<ShardId, Option<u64>>,
    /// When the catalog's audit chains must be searched for the last time.
    pub audit_due: Option<Timestamp>,
    /// The last restore of the cluster that made this progress.
    pub restored_to: Option<Timestamp>,
    /// The backups tier is then repeated once `backup.url` is set, because that store may have older backups.
    pub had_no_backup_store: bool,
    /// A node without `uploads.url` then can neither finish nor verify the erasure.
    pub had_upload_store: bool,
    pub purged_nodes: BTreeSet<NodeId>,
    /// Set if only these nodes remain.
    pub offline_nodes: Vec<NodeId>,
    /// The other stamp of a replicated tenant has the original record, and waits for this one.
    pub is_from_peer: bool,
    /// `None` if the erasure does not reach edges.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edges: Option<EdgeCopies>,
    /// See [`crate::ErasureService::erase_resent`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resent_erasure: Option<u64>,
    /// A restore has applied the erasure, and listed it only to filter the uploads of edges. It never runs here.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_filter_only: bool,
}

/// Nodes of feature level 2 ignore an unknown field, but cannot parse an unknown tier.
#[derive(Deserialize)]
struct LaterTiers {
    uploads: TierProgress,
}

impl ErasureProgress {
    /// Progress that cannot be parsed starts again.
    pub fn of(record: &ErasureRecord) -> Self {
        Self::parse(&record.progress)
    }

    fn parse(json: &str) -> Self {
        let mut progress: Self = serde_json::from_str(json).unwrap_or_default();
        progress.first_shard = serde_json::from_str(json).unwrap_or_default();
        if let Ok(LaterTiers { uploads }) = serde_json::from_str(json) {
            progress.tiers.insert(StorageTier::Uploads, uploads);
        }
        progress
    }

    pub fn to_json(&self) -> String {
        let mut progress = self.clone();
        let uploads = progress.tiers.remove(&StorageTier::Uploads);
        let mut json = serde_json::json!(progress);
        json["uploads"] = serde_json::json!(uploads);
        json["erased_nodes"] = serde_json::json!(self.first_shard.erased_nodes);
        json["log_end"] = serde_json::json!(self.first_shard.log_end);
        json["is_log_trimmed"] = self.first_shard.is_log_trimmed.into();
        json.to_string()
    }

    /// The progress of the same erasure in another cluster.
    pub fn restarted(&self) -> Self {
        Self {
            created_by: self.created_by.clone(),
            other_devices: self.other_devices.clone(),
            is_from_peer: self.is_from_peer,
            edges: self.edges.clone(),
            ..Self::default()
        }
    }

    /// By its position among the shards of the devices.
    pub fn shard(&mut self, position: usize) -> &mut ShardProgress {
        let Some(index) = position.checked_sub(1) else {
            return &mut self.first_shard;
        };
        if self.other_shards.len() <= index {
            self.other_shards.resize_with(position, ShardProgress::default);
        }
        &mut self.other_shards[index]
    }

    pub fn note_change(&mut self, now: Timestamp) {
        self.changed_at = Some(now);
        for tier in self.tiers.values_mut() {
            let has_failed = matches!(tier.status, TierStatus::Failed(_));
            tier.failing_since = has_failed.then(|| tier.failing_since.unwrap_or(now));
        }
    }

    /// Why an unfinished erasure needs an operator.
    pub fn stuck_reason(&self, created_at: Timestamp, now: Timestamp) -> Option<String> {
        let failing = self.tiers.iter().find_map(|(tier, progress)| match &progress.status {
            TierStatus::Failed(error)
                if progress.failing_since.unwrap_or(created_at).plus_millis(FAILING_MS_MAX) <= now =>
            {
                Some(format!("the tier {} keeps failing: {error}", tier.name()))
            }
            _ => None,
        });
        let is_overdue = self.changed_at.unwrap_or(created_at).plus_millis(UNCHANGED_MS_MAX) <= now;
        failing.or_else(|| {
            let waiting = self.tiers.iter().find_map(|(tier, progress)| match &progress.status {
                TierStatus::Waiting(reason) => Some(format!("; the tier {} waits: {reason}", tier.name())),
                _ => None,
            });
            is_overdue.then(|| format!("it has made no progress for an hour{}", waiting.unwrap_or_default()))
        })
    }

    pub fn tier(&mut self, tier: StorageTier) -> &mut TierProgress {
        self.tiers.entry(tier).or_default()
    }

    pub fn set(&mut self, tiers: &[StorageTier], status: &TierStatus) {
        tiers.iter().for_each(|tier| self.tier(*tier).status.clone_from(status));
    }

    /// Returns the nodes that have not purged their files. If there are any, the tiers in those files are no longer done.
    pub fn require_purge(&mut self, nodes: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let remaining: Vec<_> = nodes.filter(|node| !self.purged_nodes.contains(node)).collect();
        let file_tiers = [StorageTier::Rows, StorageTier::RaftLog];
        if !remaining.is_empty() && self.are_done(&file_tiers) {
            self.set(&file_tiers, &TierStatus::NotStarted);
        }
        remaining
    }

    pub fn are_done(&self, tiers: &[StorageTier]) -> bool {
        let is_done = |tier| self.tiers.get(tier).is_some_and(|tier| tier.status == TierStatus::Done);
        tiers.iter().all(is_done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_progress_has_only_the_tiers_of_released_versions() {
        let mut progress = ErasureProgress::default();
        progress.set(&StorageTier::ALL, &TierStatus::Done);
        progress.shard(0).erased_nodes.insert(1, 7);
        progress.shard(2).erased_nodes.insert(1, 9);
        progress.former_shards.insert(ShardId(2), None);
        assert_eq!(ErasureProgress::parse(&progress.to_json()), progress);
        let released: ErasureProgress = serde_json::from_str(&progress.to_json()).unwrap();
        assert!(!released.tiers.contains_key(&StorageTier::Uploads));
    }

    #[test]
    fn the_progress_of_one_device_has_the_fields_of_released_versions() {
        let released = r#"{"audit_due":null,"created_by":"","erased_at":5,"erased_nodes":{"1":7},"former_shards":{},
            "had_no_backup_store":false,"had_upload_store":false,"is_from_peer":false,"is_log_trimmed":true,
            "log_end":null,"offline_nodes":[],"purged_nodes":[],"restored_to":null,
            "tiers":{"rows":{"records":2,"status":"done"}},"uploads":null}"#;
        let json = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
        assert_eq!(json(&ErasureProgress::parse(released).to_json()), json(released));
    }

    #[test]
    fn an_erasure_is_stuck_after_lasting_failures_or_without_progress() {
        let (created, start) = (Timestamp(0), Timestamp(10 * UNCHANGED_MS_MAX));
        let mut progress = ErasureProgress::default();
        let mut stuck_after = |status: TierStatus, changed_ms: u64, elapsed_ms: u64| {
            progress.set(&[StorageTier::Archive], &status);
            progress.note_change(start.plus_millis(changed_ms));
            progress.stuck_reason(created, start.plus_millis(elapsed_ms)).is_some()
        };
        let (failed, waiting) = (TierStatus::Failed, TierStatus::Waiting);
        assert!(!stuck_after(failed("first".into()), 0, FAILING_MS_MAX - 1));
        assert!(stuck_after(failed("second".into()), FAILING_MS_MAX, FAILING_MS_MAX));
        assert!(!stuck_after(
            waiting("rewriting".into()),
            FAILING_MS_MAX,
            UNCHANGED_MS_MAX
        ));
        assert!(stuck_after(
            waiting("rewriting".into()),
            FAILING_MS_MAX,
            2 * UNCHANGED_MS_MAX
        ));
    }

    #[test]
    fn an_erasure_is_not_done_while_a_node_must_purge_its_files() {
        let nodes = [1, 2];
        let mut progress = ErasureProgress::default();
        progress.set(&StorageTier::ALL, &TierStatus::Done);
        progress.purged_nodes.extend(nodes);
        assert!(progress.require_purge(nodes.into_iter()).is_empty());
        assert!(progress.are_done(&StorageTier::ALL));

        progress.purged_nodes.remove(&2);
        assert_eq!(progress.require_purge(nodes.into_iter()), [2]);
        assert!(!progress.are_done(&StorageTier::ALL));
    }
}
