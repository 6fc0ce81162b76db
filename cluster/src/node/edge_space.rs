//! Divides the disk of an edge between its buffer and the local copies of messages, and returns the space of deleted
//! rows (`docs/internals/adr/0143`).
//!
//! Space returns by deleting whole files, because a compaction needs space before it frees any.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::time::Duration;

use actors::edge::EdgeQueue;
use actors::id::ShardId;
use actors::shell::supervisor::{StopSignal, TaskError};

use super::peers::PeerRegistry;
use crate::background::BackgroundWorker;
use crate::config::FeedLimits;
use crate::edge_admission::{DiskShare, EdgeAdmission};
use crate::feed::trimming;
use crate::keys::{KeyRange, TelemetrySpace};
use crate::raft::machine::GroupShared;
use crate::shard::outbox::OutboxReader;
use crate::shard::runtime::ShardEnv;
use crate::shard::size_limit::{SizeCutoff, TelemetrySurvey};
use crate::storage::reserve::DiskLevel;
use crate::storage::{LogStore, StateBatch, StateOp};

const TICK: Duration = Duration::from_secs(1);
/// The log, compactions and deleted rows get a quarter of the usable space, up to this.
const WORKING_BYTES_MAX: u64 = 4 << 30;
/// The smallest `edge.buffer_bytes`. Also what the history and the feed keep at least.
const LIMIT_BYTES_MIN: u64 = 64 << 10;
/// Deleted bytes after which files are removed, at most.
const DELETED_BYTES_MAX: u64 = 64 << 20;
/// Checks in a row at which the disk is nearly full before low-priority messages yield. The copies yield earlier.
const LOW_CHECKS_MAX: u32 = 4;

pub struct EdgeSpaceTask {
    pub admission: Arc<EdgeAdmission>,
    pub env: Arc<ShardEnv>,
    pub peers: Arc<PeerRegistry>,
    pub log: Arc<dyn LogStore>,
    pub worker: Arc<BackgroundWorker>,
}

#[derive(Default)]
struct SpaceProgress {
    low_checks: u32,
    /// The bytes that the log had written when the copies were last trimmed.
    trimmed_at: u64,
    /// Since files were last removed.
    deleted_bytes: u64,
    removed: Vec<KeyRange>,
}

/// The part of the usable space that messages may take. The buffer gets half of it.
fn payload_bytes(usable_bytes: u64) -> u64 {
    usable_bytes - WORKING_BYTES_MAX.min(usable_bytes / 4)
}

/// Ignores small changes, which are mostly the error of the measurement.
fn steady_limit(current: u64, measured: u64) -> u64 {
    if current.abs_diff(measured) > measured / 32 {
        measured.max(LIMIT_BYTES_MIN)
    } else {
        current
    }
}

impl EdgeSpaceTask {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let (mut progress, mut has_failed) = (SpaceProgress::default(), false);
        loop {
            let round = async {
                let checked = self.check(&mut progress).await;
                if let (false, Err(error)) = (std::mem::replace(&mut has_failed, checked.is_err()), checked) {
                    tracing::warn!(%error, "failed to make room for the edge's buffer; will retry");
                }
                crate::aligned_tick::sleep(TICK).await;
            };
            tokio::select! {
                biased;
                () = stop.stopped() => return Ok(()),
                () = round => {}
            }
        }
    }

    async fn check(&self, progress: &mut SpaceProgress) -> io::Result<()> {
        let (disk, dir) = (self.env.disk.clone(), self.env.config.data_dir.clone());
        let measure = move || {
            let stored = file_bytes(&dir.join("state")) + file_bytes(&dir.join("log"));
            (stored, payload_bytes(disk.usable_with(stored)))
        };
        let (stored_bytes, payload_bytes) = self.worker.call(measure).await?;
        let is_low = self.env.disk.level() > DiskLevel::Ample;
        progress.low_checks = if is_low { progress.low_checks + 1 } else { 0 };
        let group = self.peers.groups().into_iter().find(|it| it.shard != ShardId::CATALOG);
        let shared = group.map(|group| group.shared.clone());
        let heads = shared.as_ref().map(|it| *it.published().outbox.borrow());
        let heads = heads.unwrap_or_default();

        let current = self.admission.disk_share().buffer_bytes;
        let mut limit = steady_limit(current, payload_bytes / 2);
        if progress.low_checks > LOW_CHECKS_MAX && heads.queue(EdgeQueue::Low).pending.records > 0 {
            limit = limit.min(LIMIT_BYTES_MIN.max(current.min(heads.pending_bytes()) / 8 * 7));
        }
        self.publish(limit);

        let Some(shared) = shared else { return Ok(()) };
        let written = self.log.counters().bytes;
        let has_grown = stored_bytes > payload_bytes / 2 && written - progress.trimmed_at > payload_bytes / 64;
        if is_low || has_grown {
            progress.trimmed_at = written;
            let buffered = heads.pending_bytes() + heads.retained_bytes() + heads.extension.parked.bytes;
            let spare = payload_bytes.saturating_sub(buffered);
            let each = (spare / 4).checked_shr(progress.low_checks.saturating_sub(1));
            progress.deleted_bytes += self.trim_copies(&shared, each.unwrap_or(0)).await?;
        }
        progress.deleted_bytes += self.admission.deleted_bytes.swap(0, Relaxed);
        if is_low || progress.deleted_bytes > DELETED_BYTES_MAX.min(payload_bytes / 32) {
            shared.reclaim().await?;
            let (known, can_flush) = (std::mem::take(&mut progress.removed), self.env.disk.can_flush());
            let remove = move || remove_dead_files(&shared, &known, can_flush);
            (progress.removed, progress.deleted_bytes) = (self.worker.call(remove).await??, 0);
        }
        Ok(())
    }

    fn publish(&self, buffer_bytes: u64) {
        let disk = &self.env.disk;
        let was_limited = self.admission.is_limited_by_disk();
        self.admission.set_disk_share(DiskShare {
            buffer_bytes,
            buffer_bytes_max: payload_bytes(disk.usable_if_empty()) / 2,
            reserve_bytes: disk.pending_max() / 2,
        });
        if !was_limited && self.admission.is_limited_by_disk() {
            tracing::warn!(
                limit_bytes = buffer_bytes,
                "edge.buffer_bytes does not fit the disk; the buffer is limited to what does"
            );
        }
    }

    /// Limits the devices' history and the feeds to `bytes_max` each. Returns the bytes that the feeds have lost.
    async fn trim_copies(&self, shared: &Arc<GroupShared>, bytes_max: u64) -> io::Result<u64> {
        let (shared, clock) = (shared.clone(), self.env.clock.clone());
        let bytes_max = bytes_max.max(LIMIT_BYTES_MIN);
        let trim = move || {
            let survey = TelemetrySurvey::measure(std::slice::from_ref(&shared), bytes_max, &|| false)?;
            if let Some(SizeCutoff { until, .. }) = survey.cutoff(clock.now())? {
                let is_urgent = true;
                shared.published().size_cutoff.advance(SizeCutoff { until, is_urgent });
            }
            let limits = FeedLimits {
                age: Duration::from_secs(u32::MAX.into()),
                bytes: bytes_max,
                is_archived: false,
            };
            trimming::trim_below(&shared, (clock.now(), &clock.steps()), limits, &|_| u64::MAX)
        };
        self.worker.call(trim).await?
    }
}

/// The space of the files in `dir`. A file that is deleted meanwhile counts as empty.
fn file_bytes(dir: &Path) -> u64 {
    let entries = dir.read_dir().into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| match entry.metadata().ok()? {
        metadata if metadata.is_dir() => Some(file_bytes(&entry.path())),
        metadata => Some(metadata.blocks() * 512),
    });
    sizes.sum()
}

/// Removes the files within the dead ranges that are not `known`, and returns all dead ranges.
fn remove_dead_files(shared: &GroupShared, known: &[KeyRange], can_flush: bool) -> io::Result<Vec<KeyRange>> {
    let ranges = dead_ranges(shared)?;
    let new: Vec<&KeyRange> = ranges.iter().filter(|range| !known.contains(range)).collect();
    let delete = || {
        let ops = new.iter().map(|range| StateOp::DeleteRange {
            from: range.from.clone(),
            to: range.to.clone(),
        });
        shared.write(StateBatch { ops: ops.collect() })
    };
    if !new.is_empty() {
        // A removed file may contain the tombstone of rows in a remaining one.
        delete()?;
        new.iter().try_for_each(|range| shared.store.delete_files(range))?;
        delete()?;
        if can_flush {
            shared.store.flush()?;
        }
    }
    Ok(ranges)
}

/// The ranges in which all rows are deleted and none will be written again.
fn dead_ranges(shared: &GroupShared) -> io::Result<Vec<KeyRange>> {
    let (space, view) = shared.pinned()?;
    let mut ranges = Vec::new();
    for feed in trimming::feeds(&*view, space)? {
        let oldest = trimming::oldest(&*view, space, feed)?;
        let [records, _] = space.feed_below(feed, oldest);
        if let Some((owner, _)) = TelemetrySpace::of_feed_row(&records.from) {
            let (from, to) = (owner.packs_of(0).from, owner.packs_of(oldest).from);
            let mut first_live = None;
            view.scan_stored(&from, &to, &mut |key, _| {
                first_live = Some(key.to_vec());
                false
            })?;
            let to = first_live.unwrap_or(to);
            ranges.push(KeyRange { from, to });
        }
        ranges.push(records);
    }
    ranges.extend(OutboxReader::new((space, view))?.dead_ranges()?);
    ranges.retain(|range| range.from < range.to);
    Ok(ranges)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::reserve::DiskWatermarks;

    #[test]
    fn the_documented_disk_holds_the_buffer() {
        for buffer_gib in [1_u64, 8, 100, 4_000] {
            let size = (2 * buffer_gib + 10) << 30;
            let usable = size - DiskWatermarks::for_disk_of(size).low;
            assert!(payload_bytes(usable) / 2 >= buffer_gib << 30, "{buffer_gib} GiB");
        }
    }

    #[test]
    fn the_limit_follows_large_changes_only() {
        for (current, measured, expected) in [
            (u64::MAX, 100 << 20, 100 << 20),
            (100 << 20, 99 << 20, 100 << 20),
            (100 << 20, 90 << 20, 90 << 20),
            (100 << 20, 0, LIMIT_BYTES_MIN),
        ] {
            assert_eq!(steady_limit(current, measured), expected);
        }
    }
}
