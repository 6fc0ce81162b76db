//! Detects problems with the backup as a whole, for the API, `cluster status`, the console and metrics.

use actors::id::ShardId;
use node_base::rfc3339;

use super::shared::{BackupWriterShared, BackupWriterState};
use crate::progress_file;

/// A shard's backup is stalled when its progress is older than this many intervals plus [`STALLED_EXTRA_MS`].
const STALLED_INTERVALS: u32 = 3;
/// Allows for a leader election and the upload.
const STALLED_EXTRA_MS: u64 = 20_000;
/// Maximum number of shards named in a message.
const SHARDS_NAMED_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemKind {
    /// The store cannot be checked.
    Store,
    /// Objects are missing or corrupt.
    Gap,
    /// No node writes the backup of a shard to this store.
    Stalled,
    /// There is no restore point yet.
    Incomplete,
    /// Expired objects cannot be deleted.
    Retention,
    /// Older restore points need a root key that this node lacks.
    RootKey,
    /// The cluster is new, and the store holds the backup of a stopped cluster.
    Unrestored,
    /// A firmware image is not in the store.
    Images,
}

impl ProblemKind {
    pub const ALL: [Self; 8] = [
        Self::Store,
        Self::Gap,
        Self::Stalled,
        Self::Incomplete,
        Self::Retention,
        Self::RootKey,
        Self::Unrestored,
        Self::Images,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::Gap => "gap",
            Self::Stalled => "stalled",
            Self::Incomplete => "incomplete",
            Self::Retention => "retention",
            Self::RootKey => "root_key",
            Self::Unrestored => "unrestored",
            Self::Images => "images",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupHealthProblem {
    pub kind: ProblemKind,
    pub message: String,
    pub advice: &'static str,
}

pub fn find(shared: &BackupWriterShared, inner: &BackupWriterState) -> Vec<BackupHealthProblem> {
    let mut problems = Vec::new();
    let mut add = |kind, message, advice| problems.push(BackupHealthProblem { kind, message, advice });
    let inventory = &inner.inventory;
    if let Some(error) = &inventory.error {
        add(
            ProblemKind::Store,
            format!("the backup cannot be checked: {error}"),
            "check the store and its credentials; the nodes retry automatically",
        );
    }
    if !inventory.gaps.is_empty() {
        let shards: Vec<ShardId> = inventory.gaps.iter().copied().collect();
        add(
            ProblemKind::Gap,
            format!("backup objects of {} are missing or corrupt", format_shards(&shards)),
            "the nodes write a new full backup; `holdfast backup verify` shows which restore points are lost",
        );
    }
    if let Some(loss) = inventory.manifest.as_ref().and_then(|manifest| manifest.history_loss) {
        add(
            ProblemKind::Gap,
            format!(
                "all full backups had disappeared from the store at {}; earlier restore points are lost",
                rfc3339::text(loss.detected)
            ),
            "check that the directory is mounted, or what emptied the bucket; if the objects return, repeat the \
             erasures made since then. This is reported for a day",
        );
    }
    // Evaluate as of the last successful poll, and not right after startup.
    let limit = inner.last_polled.map(|polled| polled.minus_millis(stalled_ms(shared)));
    if let Some(limit) = limit.filter(|limit| inner.first_polled.is_some_and(|first| first < *limit)) {
        let is_stalled =
            |shard: &ShardId| progress_file::newest(&inner.node_progress, *shard).is_none_or(|last| last.at < limit);
        let stalled: Vec<ShardId> = progress_file::all_shards(shared.groups.shard_count())
            .filter(is_stalled)
            .collect();
        if !stalled.is_empty() {
            add(
                ProblemKind::Stalled,
                format!(
                    "no node is writing the backup of {} to this store",
                    format_shards(&stalled)
                ),
                "check that every node has the same backup.url; a directory must be mounted and shared by all nodes",
            );
        } else if inventory.gaps.is_empty() && inventory.restorable(&inner.node_progress).is_none() {
            add(
                ProblemKind::Incomplete,
                "the backup has no restore point yet".to_owned(),
                "wait for the full backup of every shard; `holdfast backup create` shows the progress",
            );
        }
    }
    if let Some(message) = inner.images.problem() {
        add(
            ProblemKind::Images,
            message,
            "check the store, and the log of the catalog's leader; the nodes retry automatically",
        );
    }
    if let Some(error) = &inventory.retention_error {
        add(
            ProblemKind::Retention,
            format!("failed to delete expired backup objects: {error}"),
            "allow the key to delete objects, and set any Object Lock period shorter than backup.retention; retried \
             every hour",
        );
    }
    if let Some(backup) = &inventory.unrestored {
        add(
            ProblemKind::Unrestored,
            format!(
                "this cluster was not restored, but its backup location holds backup {} of a cluster that stopped at \
                 {}",
                backup.name,
                rfc3339::text(backup.last_write)
            ),
            "to replace that cluster, stop the nodes, move their data directories away and restore it \
             (docs/operate/backup.md); if this cluster is meant to be a new one, set \
             backup.ignore_other_clusters = true on every node",
        );
    }
    let root_keys = inventory.manifest.iter().flat_map(|manifest| &manifest.root_keys);
    for (key, replaced) in root_keys.filter(|(key, _)| !shared.settings.root_keys.contains(key)) {
        let subject = match replaced {
            Some(at) => format!("backups from before the rotation of {} need", rfc3339::text(*at)),
            None => "the backup needs".to_owned(),
        };
        add(
            ProblemKind::RootKey,
            format!("{subject} root key {key}, which this node does not have"),
            "add that key as another line of security.root_key_file until those backups have expired",
        );
    }
    problems
}

fn stalled_ms(shared: &BackupWriterShared) -> u64 {
    let intervals = (shared.settings.interval * STALLED_INTERVALS).as_millis();
    u64::try_from(intervals)
        .unwrap_or(u64::MAX)
        .saturating_add(STALLED_EXTRA_MS)
}

fn format_shards(shards: &[ShardId]) -> String {
    let names: Vec<String> = shards.iter().take(SHARDS_NAMED_MAX).map(ToString::to_string).collect();
    match shards.len() {
        1 => format!("shard {}", names[0]),
        count if count <= SHARDS_NAMED_MAX => format!("shards {}", names.join(", ")),
        count => format!("shards {} and {} more", names.join(", "), count - SHARDS_NAMED_MAX),
    }
}
