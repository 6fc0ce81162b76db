//! Collects new log entries of the shards that this node leads into a log object, and seals it once per backup
//! interval.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use actors::id::ShardId;
use actors::time::Timestamp;
use cluster::services::backup::RaftPosition;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::object::OpenLogObject;
use super::progress::ShardBackupProgress;
use super::shared::{BackupWriterShared, PendingBackupUpload};
use crate::format::log::BackupWatermark;
use crate::inventory::{survey, BackupInventory, BackupScanScope};
use crate::layout::{BackupHistory, LogObjectName};
use crate::progress_file::{self, NodeBackupProgress};

/// Interval between log reads. Entries that are not read in time may be purged.
const TICK_MS: u64 = 1_000;
/// Target bytes of entries per frame.
const FRAME_BYTES: usize = 1 << 20;
/// An idle node stores its watermarks in a log object this often, because progress files are overwritten.
const WATERMARK_INTERVAL_MS: u64 = 3600 * 1000;
/// For this long after a full backup, every watermark is written to the log.
const NEW_BASE_MS: u64 = 3_000;
/// Timeout for confirming leadership.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for reading progress from the store.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

pub struct BackupLogCollector<'a> {
    shared: &'a BackupWriterShared,
    open: OpenLogObject,
    number: u64,
    /// When the last object was sealed.
    sealed: Timestamp,
    /// Whether this node's progress file from earlier runs has been loaded.
    progress_loaded: bool,
}

impl<'a> BackupLogCollector<'a> {
    pub fn new(shared: &'a BackupWriterShared) -> Self {
        Self {
            open: OpenLogObject::new(log_name(shared, 0)),
            number: 0,
            sealed: Timestamp::default(),
            progress_loaded: false,
            shared,
        }
    }

    pub async fn run(&mut self) {
        let interval = u64::try_from(self.shared.settings.interval.as_millis())
            .unwrap_or(u64::MAX)
            .max(1);
        loop {
            // Align flushes across nodes, so that the common restore point is recent.
            let now = self.shared.groups.now().0;
            let to_flush = interval - now % interval;
            sleep(Duration::from_millis(to_flush.min(TICK_MS))).await;
            if to_flush <= TICK_MS {
                self.flush().await
            } else {
                self.sync_leadership().await;
                self.collect_entries(None).await;
            }
            self.shared.update_metrics();
        }
    }

    /// Seals the new entries with a watermark for each shard.
    pub async fn flush(&mut self) {
        self.sync_leadership().await;
        let at = self.shared.groups.now();
        let led: Vec<ShardId> = self.shared.lock().shards.keys().copied().collect();
        let groups = &self.shared.groups;
        let reached = join_all(
            led.iter()
                .map(|shard| timeout(LEADERSHIP_TIMEOUT, groups.committed_position(*shard))),
        );
        let reached: Vec<Option<RaftPosition>> = reached
            .await
            .into_iter()
            .map(|reached| reached.ok().flatten())
            .collect();
        self.collect_entries(Some(at)).await;
        for (shard, position) in led.into_iter().zip(reached) {
            let Some(position) = position else { continue };
            let mut inner = self.shared.lock();
            let progress = inner.shards.get_mut(&shard);
            // Reading the log may have failed in the meantime.
            if let Some(progress) = progress.filter(|progress| progress.position.index >= position.index) {
                progress.advance_watermark(at);
                self.open.set_watermark(BackupWatermark { shard, at, position });
            }
        }
        if self.progress_loaded {
            self.seal(at);
        }
    }

    /// Loads this node's earlier progress to publish it again, because the new leaders may not have read it yet.
    async fn load_own_progress(&mut self, history: &BackupHistory) {
        let me = [self.shared.groups.node()];
        let read = progress_file::read_for_nodes(&self.shared.store, history, &me);
        match timeout(READ_TIMEOUT, read).await {
            Ok(Ok(published)) => {
                let checkpoints = published.into_iter().flat_map(|reached| reached.shards);
                let left = checkpoints.map(|checkpoint| (checkpoint.shard, checkpoint));
                self.shared.lock().previously_led.extend(left);
                self.progress_loaded = true;
            }
            Ok(Err(error)) => self.shared.record_failure(&error),
            Err(_) => {}
        }
    }

    /// Updates the set of led shards, and finds the position to resume from for new ones.
    async fn sync_leadership(&mut self) {
        let shared = self.shared;
        let (groups, now) = (&shared.groups, shared.groups.now());
        let Some(history) = groups.history() else { return };
        if !self.progress_loaded {
            self.load_own_progress(&history).await;
        }
        if !self.progress_loaded {
            return;
        }
        let led = groups.led_shards();
        let known: Vec<ShardId> = self.shared.lock().shards.keys().copied().collect();
        for shard in known.into_iter().filter(|shard| !led.contains(shard)) {
            // The next leader may lack these entries. A removed replica has none to read.
            while !self.open.is_full() && self.collect_batch(shard).unwrap_or(false) {}
        }
        let new: BTreeSet<ShardId> = {
            let mut inner = self.shared.lock();
            inner.retain_led(&led, now);
            led.into_iter()
                .filter(|shard| !inner.shards.contains_key(shard))
                .collect()
        };
        if new.is_empty() {
            return;
        }
        // Until the store responds, the entries stay in the Raft log.
        let mut known = match timeout(READ_TIMEOUT, progress_file::read_all(&self.shared.store, &history)).await {
            Ok(Ok(known)) => known,
            Ok(Err(error)) => return self.shared.record_failure(&error),
            Err(_) => return,
        };
        known.push(NodeBackupProgress {
            shards: self.shared.lock().previously_led.values().copied().collect(),
            ..NodeBackupProgress::default()
        });
        // Without a progress file, the objects show where the backed up log ends.
        let mut stored = BackupInventory::default();
        if new.iter().any(|shard| progress_file::newest(&known, *shard).is_none()) {
            if let Ok(Ok(found)) = timeout(
                READ_TIMEOUT,
                survey(&shared.store, &history, BackupScanScope::RestorePoint(None)),
            )
            .await
            {
                stored = found;
            }
        }
        for shard in new {
            let Ok(Some(position)) = timeout(LEADERSHIP_TIMEOUT, groups.committed_position(shard)).await else {
                continue;
            };
            let checkpoint = progress_file::newest(&known, shard);
            // A position beyond the end of the log refers to entries that a repair discarded.
            let checkpoint = checkpoint.filter(|checkpoint| {
                let reached = checkpoint.position;
                reached.index <= position.index && reached.term <= position.term
            });
            let base = stored.bases.get(&shard).and_then(|bases| bases.last());
            let end = base.map(|base| RaftPosition {
                index: stored.last_index(base),
                ..base.name.position
            });
            let start = end.filter(|end| end.index < position.index && end.term <= position.term);
            let begin = || ShardBackupProgress::begin(start.unwrap_or(position));
            let progress = checkpoint.map_or_else(begin, |checkpoint| ShardBackupProgress::resume(&checkpoint));
            let mut inner = self.shared.lock();
            inner.previously_led.remove(&shard);
            inner.shards.insert(shard, progress);
        }
    }

    async fn collect_entries(&mut self, watermark_at: Option<Timestamp>) {
        let shards: Vec<ShardId> = self.shared.lock().shards.keys().copied().collect();
        for shard in shards {
            loop {
                match self.collect_batch(shard) {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(error) => {
                        tracing::warn!(%shard, %error, "failed to read the log for the backup");
                        break;
                    }
                }
                if self.open.is_full() {
                    self.seal(watermark_at.unwrap_or_else(|| self.shared.groups.now()));
                }
                tokio::task::yield_now().await;
            }
        }
    }

    /// Reads one batch of entries. Returns whether there may be more.
    fn collect_batch(&mut self, shard: ShardId) -> io::Result<bool> {
        let Some(mut progress) = self.shared.lock().shards.get(&shard).copied() else {
            return Ok(false);
        };
        let entries = self
            .shared
            .groups
            .entries(shard, progress.position.index, FRAME_BYTES)?;
        let Some((first, last)) = entries.first().zip(entries.last()) else {
            return Ok(false);
        };
        if first.index > progress.position.index + 1 {
            tracing::info!(%shard, first = first.index, "the log was purged before it was backed up; writing a new full backup");
            progress.skip(first.index);
        }
        let position = RaftPosition {
            term: last.term,
            index: last.index,
        };
        match self.open.append(shard, &entries, self.shared.groups.encryption_keys()) {
            Ok(bytes) => progress.advance(position, bytes),
            Err(error) => {
                tracing::error!(%shard, %error, "failed to encode log entries for the backup; writing a new full backup");
                progress.advance(position, 0);
                progress.skip(position.index + 1);
            }
        }
        // Safe: only this thread changes progress, and there was no await since the read.
        self.shared.lock().shards.insert(shard, progress);
        Ok(true)
    }

    fn seal(&mut self, now: Timestamp) {
        let groups = &self.shared.groups;
        let me = (groups.node(), groups.boot());
        // The progress file is overwritten, so a full backup needs a watermark in the log to stay restorable after a gap.
        let checkpoints = self.shared.lock().checkpoints(now);
        let mut bases = checkpoints.iter().filter_map(|checkpoint| checkpoint.base);
        let has_new_base = bases.any(|base| base.at.plus_millis(NEW_BASE_MS) >= self.sealed);
        let are_due = has_new_base || now.0.saturating_sub(self.sealed.0) >= WATERMARK_INTERVAL_MS;
        let log = if self.open.has_unsealed_entries() || are_due && self.open.has_watermarks() {
            match self.open.seal(me, now) {
                Ok(log) => {
                    self.sealed = now;
                    Some(log)
                }
                Err(error) => {
                    tracing::error!(%error, "failed to encode a backup log object");
                    None
                }
            }
        } else {
            None
        };
        let reached = NodeBackupProgress {
            node: me.0,
            boot: me.1,
            written: now,
            shard_count: groups.shard_count(),
            shards: checkpoints,
        };
        self.shared.send(PendingBackupUpload { log, reached });
        // Use the same time as the seal, which determined whether a newer version follows.
        if self.open.is_empty() || self.open.should_rotate(now) {
            self.number += 1;
            self.open = OpenLogObject::new(log_name(self.shared, self.number));
        }
    }
}

fn log_name(shared: &BackupWriterShared, number: u64) -> LogObjectName {
    LogObjectName {
        started: shared.groups.now(),
        node: shared.groups.node(),
        boot: shared.groups.boot(),
        number,
    }
}
