//! Inventory of a backup store: lists a cluster's backup objects and computes its restore points.

mod coverage;
mod damage;
mod replay;
mod survey;
mod verify;

use actors::time::Timestamp;
use serde::Serialize;

pub use coverage::{BackupLogGap, RestorePlan, RestorePlanError, ShardRestorePlan};
pub use damage::{DamageReport, DamagedObject};
pub use replay::{BackupLogReplay, LogObjectCache};
pub use survey::{survey, BackupInventory, BackupScanScope, FullBackupFile, LogObjectFile};
pub(crate) use survey::{survey_cached, LogCache, LOG_OPEN_MAX_MS};
pub(crate) use verify::check_object;
pub use verify::{verify, BackupVerification, BackupVerifyProgress};

use crate::layout::BackupHistory;
use node_objectstore::{BlobStore, BlobStoreError};

/// An inclusive range of restore points.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct RestoreWindow {
    pub from: Timestamp,
    pub to: Timestamp,
}

/// Lists the backup histories in a store, optionally for one cluster ID.
pub async fn histories(store: &BlobStore, cluster_id: Option<&str>) -> Result<Vec<BackupHistory>, BlobStoreError> {
    let folders = store.folders("").await?;
    let histories = folders.iter().map(|folder| BackupHistory::named(folder));
    let is_selected = |history: &BackupHistory| history.belongs_to(cluster_id.unwrap_or(history.cluster_id()));
    Ok(histories.filter(is_selected).collect())
}
