//! Reads a backup one shard at a time, without creating a cluster. Used to restore single devices, and to find revoked
//! access that a restore to an earlier point grants again.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use actors::device::DeviceState;
use actors::id::{DeviceKey, ShardId, ShardMap};
use actors::time::Timestamp;
use cluster::api::ErasureSubject;
use cluster::catalog::ErasedDevice;
use cluster::services::backup::{GroupReplay, RevertedChange, StateRestore};
use node_base::clock;

use super::source::RestoreSource;
use super::{group, shard_plan, state_dir, BackupRestoreRequest, RestoreError};
use crate::erasure::{erasures, Erasures};
use crate::inventory::LogObjectCache;
use crate::progress_file;

/// The later revocations that a restore reverts.
#[derive(Clone, Debug)]
pub enum AccessReport {
    /// The newest point was restored, so the backup knows of no later change.
    Newest,
    /// Compared with the backup's newest point, `until`.
    Compared {
        until: Timestamp,
        reverted: Vec<RevertedChange>,
    },
    /// The newest point could not be read, for this reason.
    Failed(String),
}

/// Reads one restore point of a backup. Holds one shard on disk at a time.
pub struct ShardReader {
    context: Arc<group::ShardRestoreContext>,
    source: tokio::sync::Mutex<RestoreSource>,
    at: Timestamp,
    state_dir: PathBuf,
    encryption: actors::device::KeyProtection,
    erased: Erasures,
    pub shard_count: u16,
}

impl ShardReader {
    /// The restore point.
    pub fn at(&self) -> Timestamp {
        self.at
    }

    /// Corrupt or missing objects that the reader has worked around so far.
    pub async fn warnings(&self) -> Vec<String> {
        let mut warnings = self.source.lock().await.warnings();
        warnings.extend(self.erased.warnings(self.at));
        warnings
    }

    /// Replays a shard. Drop the result before reading the next one.
    pub async fn read(&self, shard: ShardId) -> Result<GroupReplay, RestoreError> {
        let mut source = self.source.lock().await;
        if self.state_dir.exists() {
            std::fs::remove_dir_all(&self.state_dir)?;
        }
        let mut attempt = 0;
        loop {
            let restoration = super::create_store(&state_dir(&self.state_dir, attempt), self.encryption)?;
            match group::replayed(&self.context, &restoration, shard_plan(&source.plan, shard)?).await {
                Ok(group) => return Ok(group),
                Err(error) => source.fall_back(error, Some(shard)).await?,
            }
            attempt += 1;
        }
    }

    /// A device of a shard that was read.
    pub fn device(&self, shard: &GroupReplay, key: &DeviceKey) -> Result<DeviceState, RestoreError> {
        let device = shard.device(key)?;
        let created = device.registration.as_ref().map(|registration| registration.created_at);
        match created.zip(self.erased.erased_at(key)) {
            Some((created, erased)) if created <= erased => Err(RestoreError::Erased(erased)),
            _ => Ok(device),
        }
    }
}

impl BackupRestoreRequest {
    /// Opens the requested restore point. `work` is a scratch directory, which the caller deletes.
    pub async fn shard_reader(&self, work: &Path) -> Result<ShardReader, RestoreError> {
        let mut reader = self.reader_at(work, self.to).await?;
        reader.erased = self.all_erasures(work).await?;
        Ok(reader)
    }

    /// The erasure records in the store, and the erasures that the backup's newest catalog lists.
    pub(super) async fn all_erasures(&self, work: &Path) -> Result<Erasures, RestoreError> {
        // The catalog first: a running cluster writes the record before the catalog's entry.
        let scratch = work.join("erasures");
        let listed = self.catalog_erasures(&scratch).await;
        if let Err(error) = std::fs::remove_dir_all(&scratch) {
            tracing::debug!(%error, "failed to remove the scratch directory of the newest catalog");
        }
        let mut all = erasures(&self.store, &self.history).await?;
        match listed {
            Ok((devices, partial)) => {
                all.add_unrecorded(devices);
                all.partial.extend(partial);
            }
            // Corruption after the restore point may be the reason for the restore.
            Err(error) => all.catalog_error = Some(error.to_string()),
        }
        Ok(all)
    }

    async fn catalog_erasures(&self, scratch: &Path) -> Result<(Vec<ErasedDevice>, Vec<ErasureSubject>), RestoreError> {
        let newest = self.reader_at(scratch, None).await?;
        // Nothing else is read at this point, so a fallback may choose an earlier one.
        newest.source.lock().await.is_pinned = false;
        let catalog = newest.read(ShardId::CATALOG).await?;
        Ok((catalog.erasures()?, catalog.partial_erasures()?))
    }

    async fn reader_at(&self, work: &Path, to: Option<Timestamp>) -> Result<ShardReader, RestoreError> {
        let mut source = RestoreSource::open(&Self { to, ..self.clone() }).await?;
        source.is_pinned = true;
        let copies = work.join("log-objects");
        std::fs::create_dir_all(&copies)?;
        Ok(ShardReader {
            at: source.plan.at,
            context: Arc::new(group::ShardRestoreContext {
                store: self.store.clone(),
                cache: LogObjectCache::new(self.store.clone(), copies),
                erased: Arc::default(),
                shards: ShardMap::new(source.survey.shard_count),
                until: to,
                progress: Arc::default(),
                roots: Mutex::default(),
            }),
            state_dir: work.join("state"),
            encryption: self.encryption,
            erased: Erasures::default(),
            shard_count: source.survey.shard_count,
            source: tokio::sync::Mutex::new(source),
        })
    }

    /// Never fails the restore: corruption after the restore point may be the reason for it.
    pub(super) async fn access_report(&self, work: &Path, restored: &StateRestore) -> AccessReport {
        // A drill's cluster is deleted again, so it grants no access.
        if self.to.is_none() || self.check {
            return AccessReport::Newest;
        }
        let scratch = work.join("newest");
        let report = self.compare_with_newest(&scratch, restored).await;
        if let Err(error) = std::fs::remove_dir_all(&scratch) {
            tracing::debug!(%error, "failed to remove the scratch directory of the access report");
        }
        report.unwrap_or_else(|error| AccessReport::Failed(error.to_string()))
    }

    async fn compare_with_newest(&self, scratch: &Path, restored: &StateRestore) -> Result<AccessReport, RestoreError> {
        let newest = self.reader_at(scratch, None).await?;
        let mut reverted = Vec::new();
        for shard in progress_file::all_shards(newest.shard_count) {
            let later = newest.read(shard).await?;
            reverted.extend(restored.reverted(&later, clock::now())?);
        }
        reverted.sort();
        let until = newest.at();
        Ok(AccessReport::Compared { until, reverted })
    }
}
