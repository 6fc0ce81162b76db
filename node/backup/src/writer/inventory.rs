//! Compares the progress files with the objects that the store holds, and repairs a gap with a new full backup.
//!
//! Every node runs this check. It lists objects and reads the index of log objects that changed; checksums of the
//! contents are verified by [`super::scrubber`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use actors::id::ShardId;
use actors::time::Timestamp;
use metrics::counter;
use node_base::observe::metrics::names;
use node_objectstore::{BlobMetadata, BlobStoreError};
use tokio::time::sleep;

use super::erasure_check::ErasureChecker;
use super::shared::BackupWriterShared;
use super::unrestored::{self, UnrestoredBackup};
use crate::inventory::{survey_cached, BackupInventory, BackupScanScope, LogCache};
use crate::layout::BackupHistory;
use crate::manifest::Manifest;
use crate::progress_file::{self, FullBackupRef, NodeBackupProgress};
use crate::retention;

/// Intervals between two checks of an intact backup.
const CHECK_INTERVALS: u32 = 3;
/// Log objects after a full backup, beyond which a new one is written. Bounds this check, and the start of a restore.
const LOG_OBJECTS_MAX: usize = 20_000;

/// The result of the last check.
#[derive(Debug, Default)]
pub struct Inventory {
    /// The newest restore point that the store's objects supported.
    verified: Option<Timestamp>,
    /// Whether the objects matched the progress files.
    consistent: bool,
    /// Shards with a gap in two consecutive checks.
    pub gaps: BTreeSet<ShardId>,
    /// Why the check failed.
    pub error: Option<String>,
    pub retention_error: Option<String>,
    pub manifest: Option<Manifest>,
    pub unrestored: Option<UnrestoredBackup>,
    /// The full backups and log objects that the newest restore point depends on, for the scrubber.
    pub objects: Vec<BlobMetadata>,
}

impl Inventory {
    /// The newest restore point. Progress files advance it only while the last check has confirmed them.
    pub fn restorable(&self, progress: &[NodeBackupProgress]) -> Option<Timestamp> {
        let reported = progress_file::restorable(progress).filter(|_| self.consistent);
        self.verified.max(reported)
    }
}

#[derive(Default)]
struct InventoryChecker {
    cache: LogCache,
    /// Findings of the previous check. A listing may be stale, as on NFS, so a finding counts the second time.
    gaps: BTreeSet<ShardId>,
    suspects: BTreeMap<ShardId, FullBackupRef>,
    erasures: ErasureChecker,
    /// The time of the newest full backup at the previous check.
    newest_base: Option<Timestamp>,
}

pub async fn run(shared: &BackupWriterShared) {
    let mut checker = InventoryChecker::default();
    let mut checked = Instant::now();
    loop {
        sleep(super::poller::time_to_next_poll(shared)).await;
        let Some(history) = shared.history() else { continue };
        let is_requested = std::mem::take(&mut shared.lock().check_requested);
        let is_intact = shared.lock().inventory.consistent && checker.suspects.is_empty();
        if is_intact && !is_requested && checked.elapsed() < shared.settings.interval * CHECK_INTERVALS {
            continue;
        }
        checked = Instant::now();
        if let Err(error) = checker.check(shared, &history).await {
            counter!(names::BACKUP_FAILURES).increment(1);
            let mut inner = shared.lock();
            inner.inventory.verified = inner.inventory.restorable(&inner.node_progress);
            inner.inventory.consistent = false;
            inner.inventory.error = Some(error.to_string());
        }
    }
}

impl InventoryChecker {
    async fn check(&mut self, shared: &BackupWriterShared, history: &BackupHistory) -> Result<(), BlobStoreError> {
        // Before the listing, so that these full backups must be in it.
        let expected = complete_bases(shared);
        let mut survey = survey_cached(
            &shared.store,
            history,
            BackupScanScope::RestorePoint(None),
            Some(&self.cache),
        )
        .await?;
        survey.assumed.clear();
        let gaps = progress_file::all_shards(survey.shard_count).filter(|shard| survey.has_gap(*shard));
        let gaps: BTreeSet<ShardId> = gaps.collect();
        let verified = survey.windows().last().map(|window| window.to);
        let consistent =
            gaps.is_empty() && verified.is_some() && verified >= progress_file::restorable(&survey.reached);
        self.repair(shared, &survey, expected);
        {
            let inventory = &mut shared.lock().inventory;
            (inventory.verified, inventory.consistent, inventory.error) = (verified, consistent, None);
            inventory.gaps = &gaps & &self.gaps;
            inventory.objects = newest_objects(&survey);
        }
        self.gaps = gaps;
        let oldest = survey.bases.values().flatten().map(|base| base.name.at).min();
        let newest = survey.bases.values().flatten().map(|base| base.name.at).max();
        self.cache = survey.logs.into_iter().map(|log| (log.object.clone(), log)).collect();

        let retention_error = retention::last_error(&shared.store, history).await?;
        shared.lock().inventory.retention_error = retention_error;
        let manifest = update_manifest(shared, history, oldest, self.newest_base).await?;
        self.newest_base = newest;
        shared.lock().inventory.manifest = Some(manifest);
        // The credentials may not permit reading the backups of other clusters.
        match unrestored::find(shared, history).await {
            Ok(found) => shared.lock().inventory.unrestored = found,
            Err(error) => tracing::debug!(%error, "failed to search for backups of other clusters"),
        }
        self.erasures.check(shared, history).await
    }

    /// Schedules a new full backup for the shards of this node whose newest one, or the log after it, is incomplete.
    fn repair(
        &mut self,
        shared: &BackupWriterShared,
        survey: &BackupInventory,
        expected: BTreeMap<ShardId, FullBackupRef>,
    ) {
        let previous = std::mem::take(&mut self.suspects);
        for (shard, note) in expected {
            let mut inner = shared.lock();
            let progress = inner.shards.get_mut(&shard);
            let Some(progress) = progress.filter(|progress| progress.complete_full_backup() == Some(note)) else {
                continue;
            };
            if is_intact(survey, shard, note) {
                if survey.logs.iter().filter(|log| log.name.started > note.at).count() > LOG_OBJECTS_MAX {
                    progress.request_full_backup();
                }
            } else if previous.get(&shard) == Some(&note) {
                progress.invalidate();
                counter!(names::BACKUP_REPAIRS).increment(1);
                tracing::warn!(
                    %shard,
                    place = shared.store.location(),
                    "backup objects are missing or corrupt; writing a new full backup"
                );
            } else {
                self.suspects.insert(shard, note);
            }
        }
    }
}

fn complete_bases(shared: &BackupWriterShared) -> BTreeMap<ShardId, FullBackupRef> {
    let inner = shared.lock();
    let shards = inner.shards.iter();
    shards
        .filter_map(|(shard, progress)| Some((*shard, progress.complete_full_backup()?)))
        .collect()
}

/// Whether the store holds this full backup and the log that the progress files report after it.
fn is_intact(survey: &BackupInventory, shard: ShardId, note: FullBackupRef) -> bool {
    let mut bases = survey.bases.get(&shard).into_iter().flatten();
    let Some(base) = bases.find(|base| (base.name.position, base.name.at) == (note.position, note.at)) else {
        return false;
    };
    let checkpoint = progress_file::newest(&survey.reached, shard).filter(|checkpoint| checkpoint.base == Some(note));
    checkpoint.is_none_or(|checkpoint| survey.last_index(base) >= checkpoint.position.index)
}

fn newest_objects(survey: &BackupInventory) -> Vec<BlobMetadata> {
    let listed = |name: &String, bytes, modified| BlobMetadata {
        name: name.clone(),
        bytes,
        modified,
    };
    let bases = || survey.bases.values().filter_map(|bases| bases.last());
    let oldest = bases().map(|base| base.name.at).min();
    let logs = survey.logs.iter().filter(|log| Some(log.written) >= oldest);
    let logs = logs.map(|log| listed(&log.object, log.bytes, log.modified));
    bases()
        .map(|base| listed(&base.object, base.bytes, base.modified))
        .chain(logs)
        .collect()
}

/// Any node writes a missing manifest or missing ancestors; the catalog's leader keeps the rest current. `oldest` is
/// the time of the oldest full backup, and `newest_before` that of the newest one at the previous check.
async fn update_manifest(
    shared: &BackupWriterShared,
    history: &BackupHistory,
    oldest: Option<Timestamp>,
    newest_before: Option<Timestamp>,
) -> Result<Manifest, BlobStoreError> {
    let stored = Manifest::read(&shared.store, history).await?;
    let mut manifest = stored.clone().unwrap_or_else(|| {
        let mut manifest = shared.lock().inventory.manifest.clone().unwrap_or_else(|| Manifest {
            lineage: shared.initial_lineage.clone(),
            ..Manifest::default()
        });
        manifest.lineage.started = manifest.lineage.started.min(oldest.unwrap_or(Timestamp(u64::MAX)));
        manifest
    });
    if manifest.lineage.ancestors.is_empty() {
        manifest.lineage.ancestors.clone_from(&shared.settings.ancestors);
    }
    if stored.is_none() || shared.groups.led_shards().contains(&ShardId::CATALOG) {
        manifest.cluster_id = history.cluster_id().to_owned();
        manifest.update_history_loss(newest_before, oldest, shared.groups.now());
        manifest.shards = shared.groups.shard_count();
        manifest.upload_store = shared.groups.upload_store().or(manifest.upload_store);
        manifest.keep_seconds = shared.settings.retention_of(shared.groups.as_ref()).as_secs();
        if let Some(active) = shared.groups.root_key() {
            manifest.update_root_keys(&active, shared.groups.now(), oldest.unwrap_or_default());
        }
    }
    if stored.as_ref() != Some(&manifest) {
        shared.store.put_json(&history.manifest(), &manifest).await?;
    }
    Ok(manifest)
}
