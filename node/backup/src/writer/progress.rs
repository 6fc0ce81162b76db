//! How far the groups of this node are backed up, and which of them need a new base.

use std::collections::BTreeMap;

use actors::id::ShardId;
use actors::time::Timestamp;
use cluster::backup::RaftPosition;

use crate::progress_file::{FullBackupRef, ShardBackupCheckpoint};

/// A log that is longer than this part of its base makes a restore slow.
const LOG_SIZE_DIVISOR: u64 = 4;
const LOG_BYTES_MIN: u64 = 16 << 20;
/// Bases are made anew so many times in the time that is kept.
const FULL_BACKUPS_PER_RETENTION: u64 = 5;
/// After a base that was not written.
const RETRY_MS: u64 = 30_000;

/// One shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardBackupProgress {
    /// The last entry that was taken into a log object.
    pub position: RaftPosition,
    /// Everything that was acknowledged until then can be restored, once all objects are sent …
    watermark: Option<Timestamp>,
    /// … and by what lies in the depot already.
    sent: Option<Timestamp>,
    /// Since when the log has no gap behind the last base.
    complete_since: Option<Timestamp>,
    /// Entries before this one may be missing.
    lost_before: u64,
    base: Option<FullBackupRef>,
    /// Bytes of the log behind the base.
    log_bytes: u64,
    /// Not before then, by the machine's own count.
    retry_at_ms: u64,
    /// The log behind the base has too many objects.
    base_requested: bool,
}

/// Why a base is made; the more urgent ones first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FullBackupReason {
    First,
    Incomplete,
    Requested,
    LongLog,
    Old,
}

impl ShardBackupProgress {
    /// Nothing is known of the shard: its backup begins here.
    pub fn begin(position: RaftPosition) -> Self {
        Self {
            position,
            ..Self::default()
        }
    }

    /// Goes on behind what another node has reached, or this one before it was restarted.
    pub fn resume(checkpoint: &ShardBackupCheckpoint) -> Self {
        Self {
            position: checkpoint.position,
            watermark: checkpoint.vouched,
            sent: checkpoint.vouched,
            complete_since: checkpoint.whole,
            lost_before: match checkpoint.whole {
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

    /// Everything that was acknowledged until `at` lies at or before the position.
    pub fn advance_watermark(&mut self, at: Timestamp) {
        if self.complete_since.is_some_and(|complete_since| at >= complete_since) {
            self.watermark = Some(at);
        }
    }

    /// Entries before this index, which were never taken, will not come to the depot.
    pub fn skip(&mut self, before: u64) {
        let is_in_base = self.base.is_some_and(|base| before <= base.position.index + 1);
        if !is_in_base && before > self.lost_before {
            self.lost_before = before;
            self.complete_since = None;
        }
    }

    /// Entries before this index, which waited to be sent, will not come to the depot.
    pub fn lose(&mut self, before: u64) {
        self.skip(before);
        if self.complete_since.is_none() {
            self.watermark = self.sent;
        }
    }

    /// The depot vouches for this now.
    pub fn sent(&mut self, watermark: Option<Timestamp>) {
        self.sent = watermark;
    }

    /// A base lies in the depot. `log_bytes`: those that were there when it was begun.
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
            vouched: self.watermark,
            whole: self.complete_since,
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

/// When a base is made.
#[derive(Clone, Copy, Debug)]
pub struct FullBackupCriteria {
    /// Somebody wants bases from then on.
    pub requested_at: Option<Timestamp>,
    pub now: Timestamp,
    pub now_ms: u64,
    pub retention_ms: u64,
}

/// The shards that need a base, the most urgent first.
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
        assert_eq!(due_reason(progress, None, 2_000), None, "the log is counted anew");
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
            progress.checkpoint(shard, Timestamp(9_999)).vouched.map(|at| at.0)
        };
        assert_eq!(watermark_after(&mut progress, 900), None);
        progress.record_full_backup(base(8, 1_000, 1), 0);
        assert_eq!(
            watermark_after(&mut progress, 950),
            None,
            "the claim is older than the base"
        );
        assert_eq!(watermark_after(&mut progress, 1_100), Some(1_100));
        progress.sent(Some(Timestamp(1_100)));
        progress.skip(9);
        assert_eq!(
            watermark_after(&mut progress, 1_150),
            Some(1_150),
            "the base holds what was lost"
        );

        progress.lose(12);
        assert_eq!(
            watermark_after(&mut progress, 1_200),
            Some(1_100),
            "what was sent still counts"
        );
        assert_eq!(due_reason(progress, None, 1_200), Some(FullBackupReason::Incomplete));
        let next = ShardBackupProgress::resume(&progress.checkpoint(shard, Timestamp(1_200)));
        assert_eq!(
            due_reason(next, None, 1_200),
            Some(FullBackupReason::Incomplete),
            "another leader knows it too"
        );
        progress.record_full_backup(base(10, 1_300, 1), 0);
        assert_eq!(
            watermark_after(&mut progress, 1_400),
            Some(1_100),
            "this base was begun before the loss"
        );
        progress.record_full_backup(base(11, 1_500, 1), 0);
        assert_eq!(watermark_after(&mut progress, 1_600), Some(1_600));
    }
}
