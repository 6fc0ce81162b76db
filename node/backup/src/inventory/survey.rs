//! Lists the full backups and log objects of a backup history, and reads the footers of the log objects.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::ShardId;
use actors::time::Timestamp;
use cluster::services::backup::RaftPosition;
use futures::{stream, StreamExt as _};
use node_objectstore::{BlobMetadata, BlobStore, BlobStoreError};

use super::DamageReport;
use crate::format::log::{self, BackupWatermark, LogObjectFooter};
use crate::format::read_footer;
use crate::layout::{BackupHistory, FullBackupName, LogObjectName};
use crate::manifest::Manifest;
use crate::progress_file::{self, NodeBackupProgress};

/// Maximum time that a log object stays open, plus a margin for clock skew.
pub const LOG_OPEN_MAX_MS: u64 = 2 * 3600 * 1000;
/// Maximum concurrent footer reads.
const READS_MAX: usize = 16;
/// Log objects read between checks for whether enough have been read.
const CHUNK: usize = 64;
/// A progress file that is older than the rest of the backup by more than this is from a node that had stopped.
const PROGRESS_CURRENT_MS: u64 = 60_000;

/// The part of a backup history to scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupScanScope {
    All,
    /// Only the objects needed for this restore point; `None` for the latest.
    RestorePoint(Option<Timestamp>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FullBackupFile {
    pub object: String,
    pub name: FullBackupName,
    pub bytes: u64,
    /// By the store's clock.
    pub modified: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogObjectFile {
    pub object: String,
    pub name: LogObjectName,
    pub bytes: u64,
    /// By the store's clock.
    pub modified: Timestamp,
    /// When it was last written.
    pub written: Timestamp,
    /// Runs of consecutive entries: shard, first and last index.
    pub runs: Vec<(ShardId, u64, u64)>,
    /// The last watermark of each shard.
    pub watermarks: Vec<BackupWatermark>,
}

/// The objects found in a backup history.
#[derive(Clone, Debug, Default)]
pub struct BackupInventory {
    pub shard_count: u16,
    /// By shard, oldest first.
    pub bases: BTreeMap<ShardId, Vec<FullBackupFile>>,
    /// Sorted by time.
    pub logs: Vec<LogObjectFile>,
    pub reached: Vec<NodeBackupProgress>,
    /// Objects that are known to be corrupt or missing. The lists above hold at most their intact part.
    pub damaged: Vec<BlobStoreError>,
    /// For shards whose progress file is lost: the assumption that their log is complete.
    pub assumed: Vec<BackupWatermark>,
}

/// The log objects of an earlier survey, by name. An unchanged object is not read again.
pub(crate) type LogCache = BTreeMap<String, LogObjectFile>;

/// Scans a backup history.
///
/// # Errors
/// Fails if a store request fails. Corrupt objects are reported in the result instead.
pub async fn survey(
    store: &BlobStore,
    history: &BackupHistory,
    scope: BackupScanScope,
) -> Result<BackupInventory, BlobStoreError> {
    survey_cached(store, history, scope, None).await
}

/// With a `cache`, as in the periodic check, a corrupt log object is excluded entirely instead of being read again.
pub(crate) async fn survey_cached(
    store: &BlobStore,
    history: &BackupHistory,
    scope: BackupScanScope,
    cache: Option<&LogCache>,
) -> Result<BackupInventory, BlobStoreError> {
    let mut survey = BackupInventory::default();
    // Read the progress files first, so that the objects they refer to are in the listing.
    for listed in progress_file::list(store, history).await? {
        match store.get_json(&listed.name).await {
            Ok(reached) => survey.reached.extend(reached),
            Err(error @ BlobStoreError::Damaged { .. }) => survey.damaged.push(error),
            Err(error) => return Err(error),
        }
    }
    let report = DamageReport::read(store, history).await?;
    survey.list_bases(history, store.list(&history.bases()).await?, &report);
    if scope == BackupScanScope::All {
        survey.check_full_backup_footers(store).await?;
    }
    let shard_count = survey.reached.iter().map(|reached| reached.shard_count).max();
    let shard_count = match shard_count {
        Some(count) => Some(count),
        None => Manifest::read(store, history).await?.map(|manifest| manifest.shards),
    };
    survey.shard_count = shard_count.unwrap_or(0);
    let after = match scope {
        BackupScanScope::All => None,
        BackupScanScope::RestorePoint(to) => survey
            .first_log_for(to)
            .map(|started| format!("{}/{}", history.logs(), crate::layout::time_text(started))),
    };
    let logs = store.list_after(&history.logs(), after.as_deref()).await?;
    let mut enough = None;
    for chunk in logs.chunks(CHUNK) {
        let started = chunk
            .first()
            .and_then(|first| LogObjectName::parse(&first.name))
            .map(|name| name.started);
        if enough.is_some() && started > enough {
            return Ok(survey);
        }
        survey.read_log_footers(store, chunk, &report, cache).await?;
        if let (BackupScanScope::RestorePoint(Some(to)), Some(_)) = (scope, shard_count) {
            enough = survey.covering_log_time(to);
        }
    }
    if shard_count.is_none() && survey.bases.contains_key(&ShardId::CATALOG) {
        survey.shard_count = survey.shards_seen();
    }
    survey.replace_lost_progress(history);
    Ok(survey)
}

impl BackupInventory {
    /// Stops relying on the object that `error` names, except for the intact frames of a log object.
    pub async fn exclude_damage(&mut self, store: &BlobStore, error: BlobStoreError) -> Result<(), BlobStoreError> {
        let mut logs = self.logs.iter().enumerate();
        let found = logs.find(|(_, log)| Some(log.object.as_str()) == error.lost_object());
        let found = found.map(|(index, log)| (index, log.clone()));
        self.exclude(error);
        let Some((index, log)) = found else { return Ok(()) };
        let listed = BlobMetadata {
            name: log.object,
            bytes: log.bytes,
            modified: log.modified,
        };
        if let Some(intact) = intact_part(store, &listed, log.name).await? {
            self.logs.insert(index, intact);
        }
        Ok(())
    }

    fn exclude(&mut self, error: BlobStoreError) {
        let Some(object) = error.lost_object() else { return };
        self.logs.retain(|log| log.object != object);
        self.bases.retain(|_, bases| {
            bases.retain(|base| base.object != object);
            !bases.is_empty()
        });
        if !self.is_damaged(object) {
            self.damaged.push(error);
        }
    }

    fn is_damaged(&self, object: &str) -> bool {
        self.damaged.iter().any(|error| error.lost_object() == Some(object))
    }

    /// Takes the listed full backups, and compares the newest ones with the progress files.
    fn list_bases(&mut self, history: &BackupHistory, listed: Vec<BlobMetadata>, report: &DamageReport) {
        for listed in listed {
            let Some(name) = FullBackupName::parse(&listed.name) else {
                continue;
            };
            match known_damage(&listed, report) {
                Some(error) => self.damaged.push(error),
                None => self.bases.entry(name.shard).or_default().push(FullBackupFile {
                    object: listed.name,
                    name,
                    bytes: listed.bytes,
                    modified: listed.modified,
                }),
            }
        }
        for bases in self.bases.values_mut() {
            bases.sort_by_key(|base| (base.name.at, base.name.position));
        }
        let checkpoints = self.reached.iter().flat_map(|reached| &reached.shards);
        let shards: BTreeSet<ShardId> = checkpoints.map(|checkpoint| checkpoint.shard).collect();
        for shard in shards {
            let Some(note) = progress_file::newest(&self.reached, shard).and_then(|checkpoint| checkpoint.base) else {
                continue;
            };
            let (position, at) = (note.position, note.at);
            let object = history.base(&FullBackupName { shard, position, at });
            let mut of_shard = self.bases.get(&shard).into_iter().flatten();
            match of_shard.find(|base| base.object == object).map(|base| base.bytes) {
                Some(bytes) if bytes == note.bytes => {}
                Some(bytes) => {
                    let reason = format!("it has {bytes} bytes instead of {}", note.bytes);
                    self.exclude(BlobStoreError::damaged(&object, bytes.min(note.bytes), reason));
                }
                None => self.exclude(BlobStoreError::Missing(object)),
            }
        }
    }

    async fn check_full_backup_footers(&mut self, store: &BlobStore) -> Result<(), BlobStoreError> {
        let objects: Vec<String> = self.bases.values().flatten().map(|base| base.object.clone()).collect();
        let footers = stream::iter(objects).map(|object| async move { read_footer(store, &object).await });
        let footers: Vec<_> = footers.buffered(READS_MAX).collect().await;
        for error in footers.into_iter().filter_map(Result::err) {
            match error {
                BlobStoreError::Damaged { .. } => self.exclude(error),
                // Retention deleted it after the listing.
                BlobStoreError::Missing(_) => {}
                error => return Err(error),
            }
        }
        Ok(())
    }

    async fn read_log_footers(
        &mut self,
        store: &BlobStore,
        listed: &[BlobMetadata],
        report: &DamageReport,
        cache: Option<&LogCache>,
    ) -> Result<(), BlobStoreError> {
        let logs = listed
            .iter()
            .filter_map(|listed| Some((listed, LogObjectName::parse(&listed.name)?)));
        let footers = stream::iter(logs.clone()).map(|(listed, name)| async move {
            if let Some(error) = known_damage(listed, report) {
                return Err(error);
            }
            match cache.and_then(|cache| cache.get(&listed.name)) {
                Some(log) if (log.bytes, log.modified) == (listed.bytes, listed.modified) => Ok(log.clone()),
                _ => Ok(log_file(listed, name, &log::contents(store, &listed.name).await?)),
            }
        });
        let footers: Vec<Result<LogObjectFile, BlobStoreError>> = footers.buffered(READS_MAX).collect().await;
        for ((listed, name), end) in logs.zip(footers) {
            match end {
                Ok(log) => self.logs.push(log),
                Err(error @ BlobStoreError::Damaged { .. }) => {
                    self.damaged.push(error);
                    if cache.is_none() && listed.bytes > 0 {
                        self.logs.extend(intact_part(store, listed, name).await?);
                    }
                }
                // Retention deleted it after the listing.
                Err(BlobStoreError::Missing(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The shard count according to the objects, for a backup with neither progress files nor a manifest.
    fn shards_seen(&self) -> u16 {
        let damaged = self
            .damaged
            .iter()
            .filter_map(|error| FullBackupName::parse(error.lost_object()?));
        let claimed = self
            .logs
            .iter()
            .flat_map(|log| &log.watermarks)
            .map(|watermark| watermark.shard);
        let shards = self
            .bases
            .keys()
            .copied()
            .chain(claimed)
            .chain(damaged.map(|name| name.shard));
        let counts = shards
            .filter(|shard| *shard != ShardId::CATALOG)
            .map(|shard| shard.0 + 1);
        counts.max().unwrap_or(0)
    }

    /// Only the progress file says that an idle shard was still idle later. If it is lost, the log of the node's shards
    /// is assumed to be complete up to the end of the backup.
    fn replace_lost_progress(&mut self, history: &BackupHistory) {
        let writers: BTreeSet<_> = self.logs.iter().map(|log| log.name.node).collect();
        for node in writers {
            if !self.reached.iter().any(|reached| reached.node == node) {
                self.exclude(BlobStoreError::Missing(history.progress_file(node)));
            }
        }
        let damaged = || self.damaged.iter().filter_map(BlobStoreError::lost_object);
        let is_lost = self.reached.is_empty() || damaged().any(|object| object.starts_with(&history.progress_folder()));
        if !is_lost || damaged().any(|object| LogObjectName::parse(object).is_some()) {
            return;
        }
        let checkpoints = || self.reached.iter().flat_map(|reached| &reached.shards);
        let watermarks = || self.logs.iter().flat_map(|log| &log.watermarks);
        let bases = || self.bases.values().flatten().map(|base| base.name);
        let times = checkpoints().filter_map(|checkpoint| checkpoint.watermark);
        let times = times
            .chain(watermarks().map(|watermark| watermark.at))
            .chain(bases().map(|base| base.at));
        let Some(at) = times.max() else { return };
        let has_leader = |shard| {
            let mut current = self
                .reached
                .iter()
                .filter(|file| file.written.plus_millis(PROGRESS_CURRENT_MS) >= at);
            current.any(|file| {
                file.shards
                    .iter()
                    .any(|led| led.shard == shard && led.at == file.written)
            })
        };
        let assume = |shard| {
            let runs = self
                .logs
                .iter()
                .flat_map(|log| &log.runs)
                .map(|(shard, _, last)| (*shard, *last));
            let indexes = runs
                .chain(checkpoints().map(|checkpoint| (checkpoint.shard, checkpoint.position.index)))
                .chain(watermarks().map(|watermark| (watermark.shard, watermark.position.index)))
                .chain(bases().map(|base| (base.shard, base.position.index)));
            let (_, index) = indexes.filter(|(of, _)| *of == shard).max()?;
            let position = RaftPosition { term: u64::MAX, index };
            Some(BackupWatermark { shard, at, position })
        };
        let shards = progress_file::all_shards(self.shard_count).filter(|shard| !has_leader(*shard));
        self.assumed = shards.filter_map(assume).collect();
    }

    /// Start time of the oldest log object that this restore point can need.
    fn first_log_for(&self, to: Option<Timestamp>) -> Option<Timestamp> {
        let bases = self.bases.values().filter_map(|bases| {
            let mut fitting = bases.iter().rev().filter(|base| to.is_none_or(|to| base.name.at <= to));
            // Go back one more: the newest may be corrupt, and a drill starts from the previous one.
            let newest = fitting.next()?;
            Some(fitting.next().unwrap_or(newest).name.at)
        });
        bases.min().map(|oldest| oldest.minus_millis(LOG_OPEN_MAX_MS))
    }

    /// The write time of the log object by which every shard has a watermark at or after `to`. All required objects
    /// were started before then.
    fn covering_log_time(&self, to: Timestamp) -> Option<Timestamp> {
        let mut missing: BTreeSet<ShardId> = progress_file::all_shards(self.shard_count).collect();
        for log in &self.logs {
            for watermark in log.watermarks.iter().filter(|watermark| watermark.at >= to) {
                missing.remove(&watermark.shard);
            }
            if missing.is_empty() {
                return Some(log.written);
            }
        }
        None
    }
}

/// A corrupt log object without its corrupt frames; `None` if its index cannot be read.
async fn intact_part(
    store: &BlobStore,
    listed: &BlobMetadata,
    name: LogObjectName,
) -> Result<Option<LogObjectFile>, BlobStoreError> {
    let mut contents = match log::contents(store, &listed.name).await {
        Ok(contents) => contents,
        Err(error) if error.lost_object().is_some() => return Ok(None),
        Err(error) => return Err(error),
    };
    contents.spans.retain(|span| span.range().end <= listed.bytes);
    let ranges: Vec<_> = contents.spans.iter().map(log::LogEntrySpan::range).collect();
    let frames = store.ranges(&listed.name, &ranges).await?;
    let mut frames = frames.iter();
    contents.spans.retain(|span| {
        frames.next().is_some_and(|frame| {
            !matches!(
                log::decode_span(span, frame, store.root_keys()),
                Err(crate::format::BackupFormatError::Invalid(_))
            )
        })
    });
    Ok(Some(log_file(listed, name, &contents)))
}

/// Corruption that is known without reading the object. Stores reject range requests for empty objects.
fn known_damage(listed: &BlobMetadata, report: &DamageReport) -> Option<BlobStoreError> {
    match listed.bytes {
        0 => Some(BlobStoreError::damaged(&listed.name, 0, "it is empty")),
        _ => report.damage_of(listed),
    }
}

fn log_file(listed: &BlobMetadata, name: LogObjectName, contents: &LogObjectFooter) -> LogObjectFile {
    let mut runs: Vec<(ShardId, u64, u64)> = Vec::new();
    let mut spans = contents.spans.clone();
    spans.sort_by_key(|span| (span.shard, span.first));
    for span in spans {
        match runs.last_mut() {
            Some((shard, _, last)) if *shard == span.shard && span.first <= last.saturating_add(1) => {
                *last = span.last.max(*last);
            }
            _ => runs.push((span.shard, span.first, span.last)),
        }
    }
    let watermarks: BTreeMap<ShardId, BackupWatermark> = contents
        .claims
        .iter()
        .map(|watermark| (watermark.shard, *watermark))
        .collect();
    LogObjectFile {
        object: listed.name.clone(),
        name,
        bytes: listed.bytes,
        modified: listed.modified,
        written: contents.written,
        runs,
        watermarks: watermarks.into_values().collect(),
    }
}
