//! Tracks the ancestry of backups (`docs/internals/adr/0067`). Erasure and retention follow the lineage, not the
//! cluster id.
//!
//! A restore writes the ancestors into the restored state directory, and the restored nodes copy them into the manifest
//! of their own backup.

use std::io::{self, Write as _};
use std::path::Path;

use actors::time::Timestamp;
use node_objectstore::{BlobStore, BlobStoreError};
use serde::{Deserialize, Serialize};

use crate::inventory::histories;
use crate::layout::{BackupHistory, FullBackupName};
use crate::manifest::Manifest;
use crate::progress_file::{self, NodeBackupProgress};

/// In the state directory of a restored node.
pub const ANCESTORS_FILE: &str = "backup-ancestors.json";
/// Ancestors that are recorded; older ones are dropped.
const ANCESTORS_MAX: usize = 64;
/// A related cluster that has written nothing for this long counts as replaced.
const INACTIVE_MS: u64 = 24 * 3600 * 1000;
/// A restore skips at least this many Raft terms.
const RESTORED_TERM_MIN: u64 = 1 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// When the cluster started to write this backup.
    pub started: Timestamp,
    /// The backup that the cluster was restored from, followed by the ancestors of that backup.
    pub ancestors: Vec<String>,
}

impl Lineage {
    pub async fn read(store: &BlobStore, history: &BackupHistory) -> Result<Self, BlobStoreError> {
        let recorded = Manifest::read(store, history).await?.map(|manifest| manifest.lineage);
        if let Some(lineage) = recorded.as_ref().filter(|lineage| !lineage.ancestors.is_empty()) {
            return Ok(lineage.clone());
        }
        let listed = store.list(&format!("{}/catalog", history.bases())).await?;
        let bases: Vec<FullBackupName> = listed
            .iter()
            .filter_map(|base| FullBackupName::parse(&base.name))
            .collect();
        let mut lineage = recorded.unwrap_or_else(|| Self {
            started: bases.iter().map(|base| base.at).min().unwrap_or_default(),
            ancestors: Vec::new(),
        });
        // Earlier versions recorded no ancestors. A cluster that they restored descends from the clusters with its id
        // that had stopped before it started.
        if bases.iter().any(is_restored) {
            for other in histories(store, Some(history.cluster_id())).await? {
                if other != *history && last_write(store, &other).await? < lineage.started {
                    lineage.ancestors.push(other.folder);
                }
            }
        }
        Ok(lineage)
    }

    pub fn descends_from(&self, history: &BackupHistory) -> bool {
        self.ancestors.contains(&history.folder)
    }

    /// Whether this cluster has replaced, by the time `at`, a related one that last wrote its backup at `last_write`. A
    /// test restore has not, because the original keeps writing.
    pub fn has_replaced(&self, last_write: Timestamp, at: Timestamp) -> bool {
        last_write < self.started || last_write.plus_millis(INACTIVE_MS) < at
    }
}

/// Whether a restored cluster wrote this full backup.
pub(crate) fn is_restored(base: &FullBackupName) -> bool {
    base.position.term >= RESTORED_TERM_MIN
}

/// Whether one backup descends from the other, or both from a third.
pub fn are_related(
    (one, one_lineage): (&BackupHistory, &Lineage),
    (other, other_lineage): (&BackupHistory, &Lineage),
) -> bool {
    one_lineage.descends_from(other)
        || other_lineage.descends_from(one)
        || one_lineage
            .ancestors
            .iter()
            .any(|name| other_lineage.ancestors.contains(name))
}

/// When a node last wrote its progress file, by the cluster's clock, so that copying a store does not change it.
pub async fn last_write(store: &BlobStore, history: &BackupHistory) -> Result<Timestamp, BlobStoreError> {
    let mut last = Timestamp::default();
    for listed in progress_file::list(store, history).await? {
        let progress: Option<NodeBackupProgress> = store.get_json_if_valid(&listed.name).await?;
        last = last.max(progress.map_or(listed.modified, |progress| progress.written));
    }
    Ok(last)
}

/// Records in `state_dir` that its state was restored from `source`.
pub fn write_ancestors(state_dir: &Path, source: &BackupHistory, source_lineage: &Lineage) -> io::Result<()> {
    let ancestors = std::iter::once(&source.folder).chain(&source_lineage.ancestors);
    let ancestors: Vec<&String> = ancestors.take(ANCESTORS_MAX).collect();
    store_ancestors(state_dir, &ancestors)
}

/// Starts a new lineage after `default` was renamed: the erasure records of the ancestors name a tenant that is now
/// another fleet. The remaining entry matches no backup, and keeps [`Lineage::read`] from inferring ancestors.
pub fn detach_ancestors(state_dir: &Path) -> io::Result<()> {
    let source = read_ancestors(state_dir).into_iter().next().unwrap_or_default();
    store_ancestors(state_dir, &[&format!("{source} (before the rename)")])
}

fn store_ancestors(state_dir: &Path, ancestors: &[&String]) -> io::Result<()> {
    let mut file = std::fs::File::create(state_dir.join(ANCESTORS_FILE))?;
    file.write_all(&serde_json::to_vec(ancestors)?)?;
    file.sync_all()
}

/// Reads the ancestors recorded by [`write_ancestors`]; empty on a node that was not restored.
pub fn read_ancestors(state_dir: &Path) -> Vec<String> {
    let path = state_dir.join(ANCESTORS_FILE);
    match std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(ancestors) => ancestors,
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, path = %path.display(), "failed to read the lineage of the restored state");
            }
            Vec::new()
        }
    }
}

/// Treats a backup of another cluster id that this user may not read as absent: unrelated clusters may share a store.
pub(crate) fn unless_foreign<T>(
    result: Result<T, BlobStoreError>,
    (own, other): (&BackupHistory, &BackupHistory),
) -> Result<Option<T>, BlobStoreError> {
    match result {
        Err(BlobStoreError::Permission(_)) if own.cluster_id() != other.cluster_id() => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests;
