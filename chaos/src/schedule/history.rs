//! The bounded history of a schedule: `history.json`, and one directory of results for each run.

use std::fmt;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use actor_types::time::Timestamp;
use node_command::failure::{CliError, Exit};
use serde::{Deserialize, Serialize};
use simulator::run::directory::RunDir;

use crate::run::DrillVerdict;
use crate::timestamps;

const FILE: &str = "history.json";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScheduleEntry {
    /// When the drill started or was skipped, in RFC 3339 format.
    pub at: String,
    pub drill: String,
    /// The results are in `run-N`. A skip has no number.
    pub run: Option<usize>,
    pub outcome: ScheduleOutcome,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleOutcome {
    Skipped,
    Unfinished,
    #[serde(untagged)]
    Finished(DrillVerdict),
}

impl fmt::Display for ScheduleOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Skipped => f.write_str("skipped"),
            Self::Unfinished => f.write_str("unfinished"),
            Self::Finished(verdict) => verdict.fmt(f),
        }
    }
}

pub struct ScheduleHistory {
    dir: RunDir,
    keep: usize,
    /// Oldest first.
    entries: Vec<ScheduleEntry>,
    _lock: File,
}

pub fn run_dir(out: &Path, run: usize) -> PathBuf {
    out.join(format!("run-{run}"))
}

impl ScheduleHistory {
    /// # Errors
    /// The history is unreadable (74), or another scheduler is using it (75).
    pub fn open(out: &Path, keep: usize) -> Result<Self, CliError> {
        let dir = RunDir(out.to_owned());
        let failed = |error| CliError::disk(format!("failed to open {}", out.join(FILE).display()), &error);
        let lock = fs::create_dir_all(out)
            .and_then(|()| File::create(dir.file("history.lock")))
            .map_err(failed)?;
        lock.try_lock().map_err(|error| match error {
            fs::TryLockError::Error(error) => failed(error),
            fs::TryLockError::WouldBlock => {
                CliError::new(Exit::Harness, format!("another scheduler is using {}", out.display()))
                    .advise("wait for it to finish, or choose another directory with --out")
            }
        })?;
        let entries = match dir.read_json(FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(failed)?,
        };
        Ok(Self {
            dir,
            keep,
            entries,
            _lock: lock,
        })
    }

    pub fn last_start(&self) -> Option<Timestamp> {
        timestamps::parse(&self.entries.iter().rfind(|entry| entry.run.is_some())?.at)
    }

    /// Tells how long drills have been skipped, which the exit code of a skip does not.
    pub fn describe_last_run(&self) -> String {
        match self.entries.iter().rfind(|entry| entry.run.is_some()) {
            Some(entry) => format!("no drill has run since {}", entry.at),
            None => "no drill has run yet".to_owned(),
        }
    }

    /// Never the number of an existing directory, which retention would later delete.
    pub fn next_run(&self) -> usize {
        let mut run = self.entries.iter().filter_map(|entry| entry.run).max().unwrap_or(0) + 1;
        while run_dir(&self.dir.0, run).exists() {
            run += 1;
        }
        run
    }

    /// Adds or updates an entry, and deletes the oldest ones of its kind. Skips never displace results.
    pub fn record(&mut self, entry: ScheduleEntry) -> Result<(), CliError> {
        let failed = |error| CliError::disk(format!("failed to update {}", self.dir.0.display()), &error);
        let is_run = entry.run.is_some();
        self.entries.retain(|old| !is_run || old.run != entry.run);
        self.entries.push(entry);
        let same_kind = (0..self.entries.len())
            .rev()
            .filter(|index| self.entries[*index].run.is_some() == is_run);
        let expired: Vec<usize> = same_kind.skip(self.keep).collect();
        for index in expired {
            let results = self.entries.remove(index).run.map(|run| run_dir(&self.dir.0, run));
            if let Some(results) = results.filter(|results| results.exists()) {
                fs::remove_dir_all(results).map_err(failed)?;
            }
        }
        self.dir.write_json(FILE, &self.entries).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_deletes_only_the_oldest_own_results() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(run_dir(dir.path(), 1)).unwrap();
        let mut history = ScheduleHistory::open(dir.path(), 2).unwrap();
        assert!(ScheduleHistory::open(dir.path(), 2).is_err());
        for is_run in [true, true, true, false, false, false] {
            let run = is_run.then(|| history.next_run());
            if let Some(run) = run {
                fs::create_dir(run_dir(dir.path(), run)).unwrap();
            }
            let (at, drill, reason) = Default::default();
            let outcome = ScheduleOutcome::Finished(DrillVerdict::Pass);
            history
                .record(ScheduleEntry {
                    at,
                    drill,
                    run,
                    outcome,
                    reason,
                })
                .unwrap();
        }
        let stored: Vec<ScheduleEntry> = history.dir.read_json(FILE).unwrap();
        assert_eq!(
            stored.iter().map(|entry| entry.run).collect::<Vec<_>>(),
            [Some(3), Some(4), None, None]
        );
        assert_eq!(
            [1, 2, 3, 4].map(|run| run_dir(dir.path(), run).exists()),
            [true, false, true, true]
        );
    }
}
