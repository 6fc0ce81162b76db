//! Computes the restore points of a backup history, and the objects needed for each, from a [`BackupInventory`].
//! Performs no I/O.

use actors::id::ShardId;
use actors::time::Timestamp;
use serde::Serialize;

use super::{BackupInventory, FullBackupFile, LogObjectFile, RestoreWindow};
use crate::format::log::BackupWatermark;
use crate::progress_file;

/// Tolerated clock skew between nodes.
const CLOCK_SKEW_MAX_MS: u64 = 10_000;

/// A range of log entries missing from the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct BackupLogGap {
    pub shard: ShardId,
    pub first: u64,
    pub last: u64,
}

/// The objects to read for one restore point.
#[derive(Clone, Debug)]
pub struct RestorePlan {
    pub at: Timestamp,
    pub shards: Vec<ShardRestorePlan>,
}

#[derive(Clone, Debug)]
pub struct ShardRestorePlan {
    pub shard: ShardId,
    pub base: FullBackupFile,
    /// The log objects to replay after the full backup, in entry order.
    pub logs: Vec<String>,
    /// The last entry index to replay.
    pub until: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestorePlanError {
    #[error("no backup found at this location")]
    NoBackup,
    /// Contains the available restore windows, oldest first.
    #[error("this point in time cannot be restored: {}", describe_windows(.0))]
    OutsideWindows(Vec<RestoreWindow>),
}

fn describe_windows(windows: &[RestoreWindow]) -> String {
    match windows {
        [] => "there are no restore points, because the backup of a shard is incomplete or corrupt".to_owned(),
        windows => {
            let text = |at| node_base::rfc3339::text(at);
            let windows = windows.iter().map(|w| format!("{} to {}", text(w.from), text(w.to)));
            format!("the restore points are {}", windows.collect::<Vec<_>>().join(", and "))
        }
    }
}

/// The contiguous log that follows a full backup.
struct ContiguousLog<'a> {
    logs: Vec<&'a LogObjectFile>,
    last: u64,
    hole: Option<BackupLogGap>,
}

impl BackupInventory {
    /// The restore windows, oldest first.
    pub fn windows(&self) -> Vec<RestoreWindow> {
        let shards = progress_file::all_shards(self.shard_count).map(|shard| self.windows_of(shard));
        shards
            .reduce(|all, of_shard| intersect(&all, &of_shard))
            .unwrap_or_default()
    }

    /// Plans a restore to `to`, or to the latest restore point.
    pub fn plan(&self, to: Option<Timestamp>) -> Result<RestorePlan, RestorePlanError> {
        if self.shard_count == 0 {
            return Err(RestorePlanError::NoBackup);
        }
        let windows = self.windows();
        let at = to.or_else(|| windows.last().map(|window| window.to));
        let at = at.filter(|at| windows.iter().any(|window| window.from <= *at && *at <= window.to));
        let at = at.ok_or(RestorePlanError::OutsideWindows(windows))?;
        let shards = progress_file::all_shards(self.shard_count).map(|shard| self.plan_of(shard, at));
        let shards: Option<Vec<ShardRestorePlan>> = shards.collect();
        shards
            .map(|shards| RestorePlan { at, shards })
            .ok_or(RestorePlanError::NoBackup)
    }

    /// Plans a replay from one full backup to the shard's next, so that the results can be compared. `None` if the log
    /// has a gap or there is no next full backup.
    pub fn replay_to_next(&self, base: &FullBackupFile) -> Option<(ShardRestorePlan, FullBackupFile)> {
        let bases = self.bases.get(&base.name.shard)?;
        let next = bases
            .iter()
            .find(|next| next.name.position.index > base.name.position.index)?;
        let until = next.name.position.index;
        let reach = self.reach(base);
        let plan = || shard_plan(base, &reach, until);
        (reach.last >= until).then(|| (plan(), next.clone()))
    }

    /// Log gaps after full backups: between objects, or after the last object according to the progress files.
    pub fn log_gaps(&self) -> Vec<BackupLogGap> {
        let bases = self.bases.values().flatten();
        let mut gaps: Vec<BackupLogGap> = bases.filter_map(|base| self.gap_after(base)).collect();
        gaps.sort_by_key(|hole| (hole.shard, hole.first));
        gaps.dedup();
        gaps
    }

    /// The last entry that can be restored from this full backup.
    pub fn last_index(&self, base: &FullBackupFile) -> u64 {
        self.reach(base).last
    }

    /// Whether the store lacks entries of the shard that the progress files report as backed up.
    pub fn has_gap(&self, shard: ShardId) -> bool {
        let checkpoint = progress_file::newest(&self.reached, shard).filter(|checkpoint| checkpoint.base.is_some());
        let mut bases = self.bases.get(&shard).into_iter().flatten().rev();
        checkpoint.is_some_and(|checkpoint| !bases.any(|base| self.last_index(base) >= checkpoint.position.index))
    }

    fn gap_after(&self, base: &FullBackupFile) -> Option<BackupLogGap> {
        let (shard, reach) = (base.name.shard, self.reach(base));
        reach.hole.or_else(|| {
            let reported = progress_file::newest(&self.reached, shard)?.position.index;
            let later = self.bases.get(&shard)?.iter().map(|next| next.name.position.index);
            let last = later.filter(|index| *index > reach.last).fold(reported, u64::min);
            let first = reach.last + 1;
            (first <= last).then_some(BackupLogGap { shard, first, last })
        })
    }

    fn windows_of(&self, shard: ShardId) -> Vec<RestoreWindow> {
        let mut windows: Vec<RestoreWindow> = Vec::new();
        for base in self.bases.get(&shard).into_iter().flatten() {
            let reach = self.reach(base);
            let Some(to) = self.watermarks(base, &reach).map(|watermark| watermark.at).max() else {
                continue;
            };
            let from = base.name.at;
            match windows.last_mut() {
                Some(before) if from <= before.to => before.to = before.to.max(to),
                _ => windows.push(RestoreWindow { from, to }),
            }
        }
        windows
    }

    fn plan_of(&self, shard: ShardId, at: Timestamp) -> Option<ShardRestorePlan> {
        let bases = self.bases.get(&shard)?.iter().rev();
        bases.filter(|base| base.name.at <= at).find_map(|base| {
            let reach = self.reach(base);
            // Entries after the first watermark at or after `at` were not acknowledged before `at`.
            let candidates = self.watermarks(base, &reach).filter(|watermark| watermark.at >= at);
            let until = candidates.map(|watermark| watermark.position.index).min()?;
            Some(shard_plan(base, &reach, until))
        })
    }

    /// The watermarks covered by a full backup and its contiguous log.
    fn watermarks<'a>(
        &'a self,
        base: &'a FullBackupFile,
        reach: &'a ContiguousLog<'_>,
    ) -> impl Iterator<Item = BackupWatermark> + 'a {
        let from_logs = self.logs.iter().flat_map(|log| &log.watermarks).copied();
        let checkpoints = self.reached.iter().flat_map(|reached| &reached.shards);
        let from_nodes = checkpoints.filter_map(|checkpoint| {
            Some(BackupWatermark {
                shard: checkpoint.shard,
                at: checkpoint.watermark?,
                position: checkpoint.position,
            })
        });
        let FullBackupFile { name, .. } = base;
        from_logs
            .chain(from_nodes)
            .chain(self.assumed.iter().copied())
            .filter(move |watermark| {
                let position = watermark.position;
                watermark.shard == name.shard
                    && watermark.at >= name.at
                    && position.term >= name.position.term
                    && (name.position.index..=reach.last).contains(&position.index)
            })
    }

    fn reach(&self, base: &FullBackupFile) -> ContiguousLog<'_> {
        let FullBackupFile { name, .. } = base;
        // Logs written before the full backup add nothing. After a repair that discarded entries, they may even contain
        // different entries at the same index.
        let logs = self.logs.iter();
        let logs = logs.filter(|log| log.written.plus_millis(CLOCK_SKEW_MAX_MS) >= name.at);
        let mut runs: Vec<(u64, u64, &LogObjectFile)> = logs
            .flat_map(|log| log.runs.iter().map(move |run| (run, log)))
            .filter(|((shard, _, last), _)| *shard == name.shard && *last > name.position.index)
            .map(|((_, first, last), log)| (*first, *last, log))
            .collect();
        runs.sort_by_key(|(first, last, log)| (*first, *last, log.name));
        let mut reach = ContiguousLog {
            logs: Vec::new(),
            last: name.position.index,
            hole: None,
        };
        for (first, last, log) in runs {
            if first > reach.last.saturating_add(1) {
                reach.hole = Some(BackupLogGap {
                    shard: name.shard,
                    first: reach.last + 1,
                    last: first - 1,
                });
                break;
            }
            if last > reach.last {
                reach.last = last;
                reach.logs.push(log);
            }
        }
        reach
    }
}

fn shard_plan(base: &FullBackupFile, reach: &ContiguousLog<'_>, until: u64) -> ShardRestorePlan {
    let shard = base.name.shard;
    let needed = |log: &&&LogObjectFile| {
        let mut firsts = log.runs.iter().filter(|run| run.0 == shard).map(|run| run.1);
        firsts.any(|first| first <= until)
    };
    let mut logs: Vec<String> = Vec::new();
    if until > base.name.position.index {
        for log in reach.logs.iter().filter(needed) {
            if logs.last() != Some(&log.object) {
                logs.push(log.object.clone());
            }
        }
    }
    ShardRestorePlan {
        shard,
        base: base.clone(),
        logs,
        until,
    }
}

/// The intersection of two window lists.
fn intersect(one: &[RestoreWindow], other: &[RestoreWindow]) -> Vec<RestoreWindow> {
    let mut found = Vec::new();
    for a in one {
        for b in other {
            let (from, to) = (a.from.max(b.from), a.to.min(b.to));
            if from <= to {
                found.push(RestoreWindow { from, to });
            }
        }
    }
    found
}
