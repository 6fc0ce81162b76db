//! Detects a cluster that was started empty where a restore was probably intended (`docs/internals/adr/0076`).
//!
//! The node cannot refuse to start instead: clusters may share a backup location and a cluster id.

use actors::time::Timestamp;
use node_objectstore::BlobStoreError;

use super::shared::BackupWriterShared;
use crate::inventory::histories;
use crate::layout::{BackupHistory, FullBackupName};
use crate::lineage::{is_restored, last_write, unless_foreign, Lineage};

/// Only a cluster whose backup is younger than this is reported.
const REPORTED_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// A cluster has stopped if it has written nothing for one backup interval plus this.
const STOPPED_EXTRA_MS: u64 = 10_000;

/// The backup of a cluster that stopped before this one started, and that no other cluster was restored from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnrestoredBackup {
    pub name: String,
    pub last_write: Timestamp,
}

/// Finds the most recently written unrestored backup. `None` if this cluster was itself restored.
pub async fn find(
    shared: &BackupWriterShared,
    own: &BackupHistory,
) -> Result<Option<UnrestoredBackup>, BlobStoreError> {
    let (store, lineage, now) = (&shared.store, shared.lineage(), shared.groups.now());
    let is_new = lineage.ancestors.is_empty() && now < lineage.started.plus_millis(REPORTED_MS);
    if !is_new || shared.settings.ignore_other_clusters {
        return Ok(None);
    }
    let mut others = histories(store, None).await?;
    others.retain(|other| other != own);
    // Earlier versions recorded no ancestors.
    if others.is_empty() || catalog_backups(shared, own).await?.iter().any(is_restored) {
        return Ok(None);
    }
    let interval_ms = u64::try_from(shared.settings.interval.as_millis()).unwrap_or(u64::MAX);
    let stopped_before = lineage
        .started
        .min(now.minus_millis(interval_ms.saturating_add(STOPPED_EXTRA_MS)));
    let mut stopped: Vec<UnrestoredBackup> = Vec::new();
    let mut restored: Vec<String> = Vec::new();
    for other in others {
        let Some(other_lineage) = unless_foreign(Lineage::read(store, &other).await, (own, &other))? else {
            continue;
        };
        restored.extend(other_lineage.ancestors);
        let last_write = last_write(store, &other).await?;
        if last_write < stopped_before && !catalog_backups(shared, &other).await?.is_empty() {
            let name = other.folder;
            stopped.push(UnrestoredBackup { name, last_write });
        }
    }
    stopped.retain(|backup| !restored.contains(&backup.name));
    Ok(stopped.into_iter().max_by_key(|backup| backup.last_write))
}

async fn catalog_backups(
    shared: &BackupWriterShared,
    history: &BackupHistory,
) -> Result<Vec<FullBackupName>, BlobStoreError> {
    let listed = shared.store.list(&format!("{}/catalog", history.bases())).await?;
    Ok(listed
        .iter()
        .filter_map(|base| FullBackupName::parse(&base.name))
        .collect())
}
