//! Tracks the backup progress of this node's shards and decides which need a new full backup.

use std::collections::BTreeMap;

use actors::id::ShardId;
use actors::time::Timestamp;
use cluster::services::backup::RaftPosition;

use crate::progress_file::{FullBackupRef, ShardBackupCheckpoint};

/// A log larger than the full backup's size divided by this makes restores slow.
const LOG_SIZE_DIVISOR: u64 = 4;
const LOG_BYTES_MIN: u64 = 16 << 20;
/// Number of full backups per retention period.
const FULL_BACKUPS_PER_RETENTION: u64 = 5;
/// Retry delay after a failed full backup.
const RETRY_MS: u64 = 30_000;

/// The backup progress of one shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardBackupProgress {
    /// The last entry appended to a log object.
    pub position: RaftPosition,
    /// All writes acknowledged before this time are restorable once pending uploads finish.
    watermark: Option<Timestamp>,
    /// The same watermark, counting only uploaded objects.
    sent: Option<Timestamp>,
    /// Time since which the log is complete after the last full backup.
    complete_since: Option<Timestamp>,
    /// Entries before this one may be missing.
    lost_before: u64,
    base: Option<FullBackupRef>,
    /// Bytes of log since the full backup.
    log_bytes: u64,
    /// Earliest retry time, on the local monotonic clock.
    retry_at_ms: u64,
    /// Set when too many log objects follow the full backup.
    base_requested: bool,
}

/// The reason for a full backup, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FullBackupReason {
    First,
    Incomplete,
    Requested,
    LongLog,
    Old,
}

impl ShardBackupProgress {
    /// Starts tracking a shard that has no earlier progress.
    pub fn begin(position: RaftPosition) -> Self {
        Self {
            position,
            ..Self::default()
        }
    }

    /// Resumes from the progress of another node, or of this node before a restart.
    pub fn resume(checkpoint: &ShardBackupCheckpoint) -> Self {
        Self {
            position: checkpoint.position,
            watermark: checkpoint.watermark,
            sent: checkpoint.watermark,
            complete_since: checkpoint.complete_since,
            lost_before: match checkpoint.complete_since {
                Some(_) => 0,
                None => checkpoint.position.index + 1,
            },
            base: checkpoint.base,
            log_bytes: checkpoint.log_bytes,
            retry_at_ms: 0,
            base_requested: false,
        }
    }

    pub fn advance(&mut self, position: RaftPosition, bytes: u64) {
        self.position = position;
        self.log_bytes += bytes;
    }

    /// Records that `position` covers all writes acknowledged before `at`.
    pub fn advance_watermark(&mut self, at: Timestamp) {
        if self.complete_since.is_some_and(|complete_since| at >= complete_since) {
            self.watermark = Some(at);
        }
    }

    /// Records that uncollected entries before index `before` will not be backed up.
    pub fn skip(&mut self, before: u64) {
        let is_in_base = self.base.is_some_and(|base| before <= base.position.index + 1);
        if !is_in_base && before > self.lost_before {
            self.lost_before = before;
            self.complete_since = None;
        }
    }

    /// Records that pending entries before index `before` will not be uploaded.
    pub fn lose(&mut self, before: u64) {
        self.skip(before);
        if self.complete_since.is_none() {
            self.watermark = self.sent;
        }
    }

    /// Records the watermark that was published to the store.
    pub fn sent(&mut self, watermark: Option<Timestamp>) {
        self.sent = watermark;
    }

    /// Records an uploaded full backup. `log_bytes` is the log size when it was started.
    pub fn record_full_backup(&mut self, base: FullBackupRef, log_bytes: u64) {
        self.base = Some(base);
        self.base_requested = false;
        self.log_bytes = self.log_bytes.saturating_sub(log_bytes);
        if self.complete_since.is_none() && base.position.index + 1 >= self.lost_before {
            self.complete_since = Some(base.at);
        }
    }

    pub fn schedule_retry(&mut self, now_ms: u64) {
        self.retry_at_ms = now_ms + RETRY_MS;
    }

    pub fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    /// The newest full backup, unless the log after it is known to have a gap.
    pub fn complete_full_backup(&self) -> Option<FullBackupRef> {
        self.complete_since.and(self.base)
    }

    /// The store has lost the full backup or a part of the log after it.
    pub fn invalidate(&mut self) {
        self.lost_before = self.position.index + 1;
        self.complete_since = None;
    }

    pub fn request_full_backup(&mut self) {
        self.base_requested = true;
    }

    pub fn checkpoint(&self, shard: ShardId, now: Timestamp) -> ShardBackupCheckpoint {
        ShardBackupCheckpoint {
            shard,
            position: self.position,
            at: now,
            watermark: self.watermark,
            complete_since: self.complete_since,
            base: self.base,
            log_bytes: self.log_bytes,
        }
    }

    fn due(&self, requested_at: Option<Timestamp>, now: Timestamp, retention_ms: u64) -> Option<FullBackupReason> {
        let Some(base) = self.base else {
            return Some(FullBackupReason::First);
        };
        let log_bytes_max = (base.bytes / LOG_SIZE_DIVISOR).max(LOG_BYTES_MIN);
        if self.complete_since.is_none() {
            Some(FullBackupReason::Incomplete)
        } else if requested_at.is_some_and(|requested_at| base.at < requested_at) {
            Some(FullBackupReason::Requested)
        } else if self.log_bytes > log_bytes_max || self.base_requested {
            Some(FullBackupReason::LongLog)
        } else {
            (now.0.saturating_sub(base.at.0) > retention_ms / FULL_BACKUPS_PER_RETENTION)
                .then_some(FullBackupReason::Old)
        }
    }
}

/// Inputs for scheduling full backups.
#[derive(Clone, Copy, Debug)]
pub struct FullBackupCriteria {
    /// Full backups older than this time must be replaced, by request.
    pub requested_at: Option<Timestamp>,
    pub now: Timestamp,
    pub now_ms: u64,
    pub retention_ms: u64,
}

/// The shards that need a full backup, most urgent first.
pub fn due(
    shards: &BTreeMap<ShardId, ShardBackupProgress>,
    criteria: FullBackupCriteria,
) -> Vec<(FullBackupReason, ShardId)> {
    let FullBackupCriteria {
        requested_at,
        now,
        now_ms,
        retention_ms,
    } = criteria;
    let due = shards.iter().filter_map(|(shard, progress)| {
        let due = progress.due(requested_at, now, retention_ms)?;
        (progress.retry_at_ms <= now_ms).then_some((due, *shard))
    });
    let mut due: Vec<(FullBackupReason, ShardId)> = due.collect();
    due.sort();
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    fn base(index: u64, at: u64, bytes: u64) -> FullBackupRef {
        FullBackupRef {
            position: RaftPosition { term: 1, index },
            at: Timestamp(at),
            bytes,
        }
    }

    fn at(index: u64) -> RaftPosition {
        RaftPosition { term: 1, index }
    }

    fn due_reason(progress: ShardBackupProgress, requested_at: Option<u64>, now: u64) -> Option<FullBackupReason> {
        let shards = BTreeMap::from([(ShardId(0), progress)]);
        let criteria = FullBackupCriteria {
            requested_at: requested_at.map(Timestamp),
            now: Timestamp(now),
            now_ms: 0,
            retention_ms: 35 * DAY_MS,
        };
        due(&shards, criteria).first().map(|(due, _)| *due)
    }

    #[test]
    fn full_backup_is_scheduled_when_due() {
        let mut progress = ShardBackupProgress::begin(at(5));
        assert_eq!(due_reason(progress, None, 0), Some(FullBackupReason::First));
        progress.record_full_backup(base(8, 1_000, 400 << 20), 0);
        assert_eq!(due_reason(progress, None, 1_000), None);
        assert_eq!(due_reason(progress, Some(1_000), 1_000), None);
        assert_eq!(
            due_reason(progress, Some(1_001), 1_001),
            Some(FullBackupReason::Requested)
        );
        progress.advance(at(9), 100 << 20);
        assert_eq!(due_reason(progress, None, 1_000), None);
        progress.advance(at(10), 1);
        assert_eq!(due_reason(progress, None, 1_000), Some(FullBackupReason::LongLog));
        progress.record_full_backup(base(10, 2_000, 1 << 20), 100 << 20);
        assert_eq!(due_reason(progress, None, 2_000), None, "the log size was reset");
        assert_eq!(
            due_reason(progress, None, 2_001 + 7 * DAY_MS),
            Some(FullBackupReason::Old)
        );
    }

    #[test]
    fn watermark_stalls_after_gap_until_next_full_backup() {
        let shard = ShardId(0);
        let mut progress = ShardBackupProgress::begin(at(5));
        let watermark_after = |progress: &mut ShardBackupProgress, at| {
            progress.advance_watermark(Timestamp(at));
            progress.checkpoint(shard, Timestamp(9_999)).watermark.map(|at| at.0)
        };
        assert_eq!(watermark_after(&mut progress, 900), None);
        progress.record_full_backup(base(8, 1_000, 1), 0);
        assert_eq!(
            watermark_after(&mut progress, 950),
            None,
            "the watermark is older than the full backup"
        );
        assert_eq!(watermark_after(&mut progress, 1_100), Some(1_100));
        progress.sent(Some(Timestamp(1_100)));
        progress.skip(9);
        assert_eq!(
            watermark_after(&mut progress, 1_150),
            Some(1_150),
            "the full backup covers the lost entries"
        );

        progress.lose(12);
        assert_eq!(
            watermark_after(&mut progress, 1_200),
            Some(1_100),
            "the published watermark is still valid"
        );
        assert_eq!(due_reason(progress, None, 1_200), Some(FullBackupReason::Incomplete));
        let next = ShardBackupProgress::resume(&progress.checkpoint(shard, Timestamp(1_200)));
        assert_eq!(
            due_reason(next, None, 1_200),
            Some(FullBackupReason::Incomplete),
            "the next leader also sees the gap"
        );
        progress.record_full_backup(base(10, 1_300, 1), 0);
        assert_eq!(
            watermark_after(&mut progress, 1_400),
            Some(1_100),
            "this full backup started before the loss"
        );
        progress.record_full_backup(base(11, 1_500, 1), 0);
        assert_eq!(watermark_after(&mut progress, 1_600), Some(1_600));
    }
}
