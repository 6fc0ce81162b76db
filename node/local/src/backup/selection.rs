//! Selects one of the backups under a prefix. There are several after a restore, or if clusters share the prefix.

use std::collections::BTreeSet;

use actors::time::Timestamp;
use node_backup::inventory::{histories, survey, BackupScanScope};
use node_backup::lineage::{are_related, Lineage};
use node_backup::{current_name, progress_file, BackupHistory};
use node_command::failure::{CliError, Exit};
use node_command::progress;
use node_config::NodeConfig;
use node_objectstore::BlobStore;

use super::store::store_failure;

/// Criteria for selecting a backup, from the command line and the node's configuration.
pub struct BackupSelector<'a> {
    pub name: Option<&'a str>,
    pub to: Option<Timestamp>,
    pub node: Option<&'a NodeConfig>,
    /// The backup of the running cluster into which devices are restored.
    pub running: Option<&'a str>,
    /// The location comes from the configuration, so the node's own backup is expected there.
    pub is_configured: bool,
    /// A drill is harmless, so among the cluster's own backups it picks the most recently written one.
    pub is_drill: bool,
}

impl BackupSelector<'_> {
    /// Selects the backup.
    pub async fn select(&self, store: &BlobStore) -> Result<BackupHistory, CliError> {
        let all = histories(store, None).await.map_err(store_failure)?;
        let named = |name: &str| all.iter().find(|history| history.folder == name).cloned();
        if let Some(name) = self.name {
            return named(name).ok_or_else(|| not_found(&format!("backup {name}"), store));
        }
        let configured = self.node.and_then(|node| current_name::read(&node.node.data_dir));
        let current = configured.or_else(|| Some(named(self.running?)?.folder));
        if let (Some(name), None) = (&current, self.to) {
            match named(name) {
                Some(history) => return Ok(history),
                None if self.is_configured && self.is_drill => {
                    return Err(not_found(&format!("backup {name} of this node's cluster"), store))
                }
                None => {}
            }
        }
        match &all[..] {
            [] => return Err(not_found("backup", store)),
            [only] => return Ok(only.clone()),
            _ => {}
        }
        let is_own = |history: &BackupHistory| {
            Some(&history.folder) == current.as_ref()
                || self.node.is_some_and(|node| history.belongs_to(&node.cluster.id))
        };
        let (own, others): (Vec<BackupHistory>, Vec<BackupHistory>) = all.iter().cloned().partition(is_own);
        let mut candidates = self.covering(store, own).await?;
        if let Some(history) = candidates
            .iter()
            .find(|history| Some(&history.folder) == current.as_ref())
        {
            return Ok(history.clone());
        }
        if candidates.len() > 1 && self.is_drill {
            return last_written(store, candidates).await;
        }
        // A cluster that was re-initialized for a restore has a different id than its backup.
        if candidates.is_empty() && current.is_none() && is_one_cluster(&others) {
            candidates = self.covering(store, others).await?;
        } else if candidates.is_empty() && self.to.is_some() {
            // A time before the last restore is in the backup of an ancestor.
            let related = related(store, current.as_deref(), others).await;
            candidates = self.covering(store, related).await?;
            if let [only] = &candidates[..] {
                progress::warn(&format!("using backup {}, which contains that time", only.folder));
            }
        }
        match <[BackupHistory; 1]>::try_from(candidates) {
            Ok([only]) => Ok(only),
            Err(_) => {
                let names: Vec<&str> = all.iter().map(|history| history.folder.as_str()).collect();
                Err(
                    CliError::new(Exit::Usage, format!("{} has several backups", store.location()))
                        .because(names.join(", "))
                        .advise("select one with --name; `holdfast backup list` shows their times"),
                )
            }
        }
    }

    /// The backups from which the requested time can be restored; all of them if none is requested.
    async fn covering(&self, store: &BlobStore, backups: Vec<BackupHistory>) -> Result<Vec<BackupHistory>, CliError> {
        if self.to.is_none() {
            return Ok(backups);
        }
        let mut covering = Vec::new();
        for history in backups {
            let survey = survey(store, &history, BackupScanScope::RestorePoint(self.to))
                .await
                .map_err(store_failure)?;
            if survey.plan(self.to).is_ok() {
                covering.push(history);
            }
        }
        Ok(covering)
    }
}

/// The backups related to `current`. Without `current`, all backups if they share one lineage, otherwise none.
async fn related(store: &BlobStore, current: Option<&str>, backups: Vec<BackupHistory>) -> Vec<BackupHistory> {
    let Some(reference) = current.map(BackupHistory::named).or_else(|| backups.first().cloned()) else {
        return Vec::new();
    };
    // A backup whose lineage cannot be read counts as unrelated, and must be selected by name.
    let reference_lineage = Lineage::read(store, &reference).await.unwrap_or_default();
    let mut related = Vec::new();
    for backup in backups {
        let lineage = Lineage::read(store, &backup).await.unwrap_or_default();
        if backup == reference || are_related((&reference, &reference_lineage), (&backup, &lineage)) {
            related.push(backup);
        } else if current.is_none() {
            return Vec::new();
        }
    }
    related
}

/// When a node last reported progress to this backup.
pub async fn written_at(store: &BlobStore, history: &BackupHistory) -> Result<Option<Timestamp>, CliError> {
    let progress = progress_file::read_all(store, history).await.map_err(store_failure)?;
    Ok(progress.iter().map(|node| node.written).max())
}

async fn last_written(store: &BlobStore, backups: Vec<BackupHistory>) -> Result<BackupHistory, CliError> {
    let mut dated = Vec::new();
    for history in backups {
        dated.push((written_at(store, &history).await?, history));
    }
    let newest = dated.into_iter().max().map(|(_, history)| history);
    newest.ok_or_else(|| not_found("backup", store))
}

fn is_one_cluster(backups: &[BackupHistory]) -> bool {
    let clusters = backups.iter().filter_map(|history| history.folder.rsplit_once('-'));
    clusters.map(|(cluster, _)| cluster).collect::<BTreeSet<_>>().len() == 1
}

fn not_found(description: &str, store: &BlobStore) -> CliError {
    CliError::new(
        Exit::BadInput,
        format!("there is no {description} in {}", store.location()),
    )
    .advise("see `holdfast backup list`, or pass another location with --from")
}
