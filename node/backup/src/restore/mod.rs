//! Rebuilds a cluster's state from a backup: loads each shard's full backup and replays its log up to the restore
//! point.
//!
//! The result is a [`StateRestore`], from which the caller creates the new cluster's data directories.

mod group;
mod images;
mod shard_reader;
mod source;
mod upload_origin;
mod uploads;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use actors::device::{KeyProtection, RootId};
use actors::id::{DeviceKey, ImageId, ShardId, ShardMap};
use actors::time::Timestamp;
use actors::wire::receipt::Receipt;
use cluster::data_keys::DataKeyStore;
use cluster::services::backup::{active_root_in_entry, active_root_in_row, RestoredGroup, StateRestore};
use cluster::storage::reserve::disk_free;
use futures::{StreamExt as _, TryStreamExt as _};

pub use shard_reader::{AccessReport, ShardReader};
pub use upload_origin::{upload_queue_entry, UploadOrigin, UPLOAD_RECORDS};
pub use uploads::RestoredUploads;

use crate::erasure::Erasures;
use crate::format::base::FullBackupReader;
use crate::format::read_footer;
use crate::inventory::{
    BackupInventory, BackupLogReplay, LogObjectCache, RestorePlan, RestorePlanError, ShardRestorePlan,
};
use crate::layout::BackupHistory;
use crate::lineage::{write_ancestors, Lineage};
use node_objectstore::{BlobStore, BlobStoreError};
use source::RestoreSource;

/// Number of shards restored concurrently.
const CONCURRENCY: usize = 2;
/// Number of recent receipts retained per shard.
const RECEIPTS_MAX: usize = 4;

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Store(#[from] BlobStoreError),
    #[error(transparent)]
    Unrestorable(#[from] RestorePlanError),
    #[error("the device was erased at {} and cannot be restored", node_base::rfc3339::text(*.0))]
    Erased(Timestamp),
    #[error("{0}; this erasure cannot be applied: delete the record, restore, and repeat the erasure")]
    UnknownErasure(BlobStoreError),
    #[error("failed to write the restored data: {0}")]
    Disk(#[from] std::io::Error),
}

/// The parameters of a restore.
#[derive(Clone)]
pub struct BackupRestoreRequest {
    pub store: BlobStore,
    pub history: BackupHistory,
    /// The restore point; `None` for the latest.
    pub to: Option<Timestamp>,
    /// Whether to start from an older full backup and verify the replay against the recorded digests.
    pub check: bool,
    /// Node count of the new cluster. All nodes' data is written to this disk.
    pub nodes: u16,
    /// If it has a root key, the restored data is encrypted.
    pub encryption: KeyProtection,
}

/// Restore progress. Byte counts refer to backup store objects.
#[derive(Debug, Default)]
pub struct BackupRestoreProgress {
    read: AtomicU64,
    total: AtomicU64,
    rows: AtomicU64,
}

impl BackupRestoreProgress {
    /// Bytes read and total bytes to read. The total is 0 until it is known.
    pub fn bytes(&self) -> (u64, u64) {
        (self.read.load(Ordering::Relaxed), self.total.load(Ordering::Relaxed))
    }

    /// Bytes of rows that were written.
    pub fn rows(&self) -> u64 {
        self.rows.load(Ordering::Relaxed)
    }
}

/// The result of comparing restored rows with the digest recorded at backup time.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct DigestComparison {
    pub shard: ShardId,
    /// The log index at which they were compared.
    pub index: u64,
    /// Whether the log was replayed to that index, rather than only a full backup read.
    pub replayed: bool,
    pub equal: bool,
}

/// An acknowledged message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcknowledgedMessage {
    pub device: DeviceKey,
    pub receipt: Receipt,
}

/// Restored state that does not yet belong to a cluster.
pub struct RestoredBackupState {
    pub restoration: StateRestore,
    pub groups: Vec<RestoredGroup>,
    pub at: Timestamp,
    pub shard_count: u16,
    /// Root keys required to unwrap device keys.
    pub roots: BTreeSet<RootId>,
    pub compared: Vec<DigestComparison>,
    /// Receipts of the most recent messages.
    pub receipts: Vec<AcknowledgedMessage>,
    pub rows_bytes: u64,
    pub access: AccessReport,
    /// Corrupt or missing objects that the restore worked around, for the operator.
    pub warnings: Vec<String>,
    /// Firmware images of the restored catalog that were never backed up.
    pub absent_images: Vec<ImageId>,
    pub uploads: RestoredUploads,
    /// The last erasure after the restore point. The restored cluster cannot repeat such erasures in an archive.
    pub last_later_erasure: Option<Timestamp>,
}

impl RestoredBackupState {
    /// See [`StateRestore::rename_default`]. Blocks.
    pub fn rename_default(&mut self, name: &str) -> std::io::Result<()> {
        self.restoration.rename_default(&mut self.groups, name)?;
        crate::lineage::detach_ancestors(self.restoration.dir())
    }

    /// Changes the number of shards to `shards`, a multiple of the backup's. Blocks.
    pub fn reshard(&mut self, shards: u16) -> std::io::Result<()> {
        if shards != self.shard_count {
            self.groups =
                self.restoration
                    .reshard(&self.groups, ShardMap::new(self.shard_count), ShardMap::new(shards))?;
            self.shard_count = shards;
        }
        Ok(())
    }
}

impl BackupRestoreRequest {
    /// Restores into the empty directory `work`. Only the state remains there afterwards.
    ///
    /// # Errors
    /// See [`RestoreError`]; any partial output is unusable.
    pub async fn restore(
        &self,
        work: &Path,
        progress: &Arc<BackupRestoreProgress>,
    ) -> Result<RestoredBackupState, RestoreError> {
        let mut source = RestoreSource::open(self).await?;
        let erased = Arc::new(self.all_erasures(work).await?);
        if let Some(error) = erased.unknown_partial() {
            return Err(RestoreError::UnknownErasure(error.clone()));
        }
        let lineage = Lineage::read(&self.store, &self.history).await?;
        let mut attempt = 0;
        loop {
            let state = state_dir(work, attempt);
            match self
                .restore_from(&source, (work, &state), erased.clone(), progress)
                .await
            {
                Ok(restored) => {
                    write_ancestors(&state, &self.history, &lineage)?;
                    return Ok(restored);
                }
                Err(error) => source.fall_back(error, None).await?,
            }
            // Best effort: a write of the failed attempt may still be running.
            let _ = std::fs::remove_dir_all(&state);
            attempt += 1;
        }
    }

    async fn restore_from(
        &self,
        source: &RestoreSource,
        (work, state): (&Path, &Path),
        erased: Arc<Erasures>,
        progress: &Arc<BackupRestoreProgress>,
    ) -> Result<RestoredBackupState, RestoreError> {
        let RestoreSource { survey, plan, .. } = source;
        self.check_disk_space(plan, work).await?;
        let copies = work.join("log-objects");
        std::fs::create_dir_all(&copies)?;
        let restoration = create_store(state, self.encryption)?;
        progress.total.store(total_bytes(survey, plan), Ordering::Relaxed);
        progress.read.store(0, Ordering::Relaxed);
        progress.rows.store(0, Ordering::Relaxed);
        let mut warnings = source.warnings();
        warnings.extend(erased.warnings(plan.at));
        let shared = Arc::new(group::ShardRestoreContext {
            store: self.store.clone(),
            cache: LogObjectCache::new(self.store.clone(), copies.clone()),
            erased,
            shards: ShardMap::new(survey.shard_count),
            until: self.to,
            progress: progress.clone(),
            roots: Mutex::default(),
        });
        let groups = plan.shards.iter().map(|shard| {
            let check = self
                .check
                .then(|| group::ReplayVerification::for_plan(survey, shard))
                .flatten();
            group::restore(shared.clone(), &restoration, (shard.clone(), plan.at), check)
        });
        let groups: Vec<group::ShardRestoreResult> = futures::stream::iter(groups)
            .buffer_unordered(CONCURRENCY)
            .try_collect()
            .await?;
        std::fs::remove_dir_all(&copies)?;
        let partial = shared.erased.partial.iter().map(|subject| &subject.device);
        let devices = shared.erased.devices.iter().map(|(key, _)| key).chain(partial);
        let mut changed: BTreeSet<ShardId> = devices.flat_map(|key| shared.shards.audit_shards_of(key)).collect();
        changed.extend(
            groups
                .iter()
                .filter(|done| done.renewed.erased > 0)
                .map(|done| done.renewed.shard),
        );
        restoration.add_later_erasures(shared.erased.subjects(), plan.at)?;
        // The erased data was written before it was deleted.
        let compact = move || {
            changed
                .into_iter()
                .try_for_each(|shard| restoration.compact(shard))
                .map(|()| restoration)
        };
        let restoration = group::blocking(compact).await?;
        let mut roots = std::mem::take(&mut *shared.roots.lock().expect("root key set lock is not poisoned"));
        roots.extend(self.encryption.root());
        let images = self
            .restore_images(&restoration.images()?.files(), &restoration.images_dir())
            .await?;
        warnings.extend(images.lost);
        let uploads = self.find_uploads(&restoration, &shared.erased).await?;
        let access = self.access_report(work, &restoration).await;
        Ok(RestoredBackupState {
            access,
            restoration,
            groups: groups.iter().map(|done| done.renewed).collect(),
            at: plan.at,
            shard_count: survey.shard_count,
            roots,
            compared: groups.iter().filter_map(|done| done.compared.clone()).collect(),
            receipts: groups.into_iter().flat_map(|done| done.receipts).collect(),
            rows_bytes: progress.rows(),
            warnings,
            absent_images: images.absent,
            uploads,
            last_later_erasure: shared.erased.last_at().filter(|at| *at > plan.at),
        })
    }
}

impl BackupRestoreRequest {
    pub async fn shard_count(&self) -> Result<u16, RestoreError> {
        Ok(RestoreSource::open(self).await?.survey.shard_count)
    }

    /// The cluster's root key at the restore point, so that a missing key is detected before all data is read.
    pub async fn root(&self) -> Result<BTreeSet<RootId>, RestoreError> {
        let mut source = RestoreSource::open(self).await?;
        loop {
            match self.root_in(shard_plan(&source.plan, ShardId::CATALOG)?).await {
                Ok(root) => return Ok(root.into_iter().collect()),
                Err(error) => source.fall_back(error, Some(ShardId::CATALOG)).await?,
            }
        }
    }

    /// A root key that encrypts the restore point, judging by the full backups and the newest log objects.
    pub async fn encrypted_with(&self) -> Result<Option<RootId>, RestoreError> {
        let plan = RestoreSource::open(self).await?.plan;
        let store = self.store.clone().with_root_keys(None);
        let missing = |error| match error {
            BlobStoreError::KeyMissing { root, .. } => Some(root),
            _ => None,
        };
        for shard in &plan.shards {
            let first_rows = async { FullBackupReader::open(&store, &shard.base.object).await?.rows().await };
            if let Some(root) = first_rows.await.err().and_then(missing) {
                return Ok(Some(root));
            }
        }
        let newest: BTreeSet<&String> = plan.shards.iter().filter_map(|shard| shard.logs.last()).collect();
        for object in newest {
            if let Some(root) = crate::inventory::check_object(&store, object)
                .await
                .err()
                .and_then(missing)
            {
                return Ok(Some(root));
            }
        }
        Ok(None)
    }

    /// `None` also if the log changes the key and a time is given: the restore may end before that entry.
    async fn root_in(&self, catalog: ShardRestorePlan) -> Result<Option<RootId>, RestoreError> {
        let mut reader = FullBackupReader::open(&self.store, &catalog.base.object).await?;
        let mut root = None;
        loop {
            let rows = reader.rows().await?;
            if rows.is_empty() {
                break;
            }
            root = rows.iter().find_map(active_root_in_row).or(root);
        }
        let mut log = BackupLogReplay::new(LogObjectCache::direct(self.store.clone()), catalog);
        loop {
            let entries = log.next().await?;
            if entries.is_empty() {
                return Ok(root);
            }
            if let Some(changed) = entries.iter().rev().find_map(active_root_in_entry) {
                root = Some(changed).filter(|_| self.to.is_none());
            }
        }
    }

    /// Checks free space first, so that the restore does not fill a disk that other processes need.
    async fn check_disk_space(&self, plan: &RestorePlan, work: &Path) -> Result<(), RestoreError> {
        let mut rows = 0;
        for shard in &plan.shards {
            rows += read_footer(&self.store, &shard.base.object).await?.bytes;
        }
        let needed = rows.saturating_mul(1 + u64::from(self.nodes));
        let free = disk_free(work)?;
        if free > needed {
            return Ok(());
        }
        let gib = |bytes: u64| bytes as f64 / f64::from(1 << 30);
        let reason = format!(
            "{} has {:.1} GiB free, but {:.1} GiB are needed",
            work.display(),
            gib(free),
            gib(needed)
        );
        Err(std::io::Error::new(std::io::ErrorKind::StorageFull, reason).into())
    }
}

fn create_store(dir: &Path, encryption: KeyProtection) -> std::io::Result<StateRestore> {
    let data_keys = encryption
        .root()
        .map(|_| DataKeyStore::for_restore(encryption, node_base::clock::now()));
    StateRestore::create(dir, data_keys.transpose()?.unwrap_or_default())
}

/// Every attempt has a directory of its own, because the previous one may not be closed yet.
fn state_dir(work: &Path, attempt: usize) -> std::path::PathBuf {
    match attempt {
        0 => work.join("state"),
        _ => work.join(format!("state-{attempt}")),
    }
}

fn shard_plan(plan: &RestorePlan, shard: ShardId) -> Result<ShardRestorePlan, RestorePlanError> {
    let found = plan.shards.iter().find(|plan| plan.shard == shard);
    found.cloned().ok_or(RestorePlanError::NoBackup)
}

fn total_bytes(survey: &BackupInventory, plan: &RestorePlan) -> u64 {
    let logs: BTreeSet<&String> = plan.shards.iter().flat_map(|shard| &shard.logs).collect();
    let logs = survey.logs.iter().filter(|log| logs.contains(&log.object));
    let bases = plan.shards.iter().map(|shard| shard.base.bytes);
    bases.sum::<u64>() + logs.map(|log| log.bytes).sum::<u64>()
}
