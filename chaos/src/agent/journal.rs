//! The fault agent's write-ahead journal of faults and their cleanup: JSON lines, synced before each injection. A torn
//! line belongs to a fault that was never injected.
//!
//! A healed fault is recorded by overwriting its line in place, so this works on a full disk. The journal also tracks
//! faults that hold the same resource, which is restored only when the last of them ends.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::recovery::{self, PendingCleanup};
use super::run_faults::RunFaultList;
use super::FaultOwner;
use crate::fault_step::{resources_overlap, CleanupAction, ALL_PROCESSES};
use crate::process::{boot_id, ProcessHandle};
use crate::target_cluster::TargetCluster;

pub(super) const EXTENSION: &str = "journal";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum JournalLine {
    Begin {
        site: Box<TargetCluster>,
        #[serde(rename = "warden")]
        agent: (u32, u64),
        #[serde(default)]
        boot: String,
        #[serde(default)]
        who: FaultOwner,
    },
    Planned {
        fault: String,
        undo: Vec<CleanupAction>,
        /// The resources that the fault holds; see [`crate::fault_step::FaultStep::holds`].
        #[serde(default)]
        holds: Vec<String>,
        /// Part of the drill's environment, which is cleaned up last.
        #[serde(default)]
        stays: bool,
    },
    Healed {
        fault: String,
    },
}

/// A fault that has not been healed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OpenFault {
    pub cleanup: Vec<CleanupAction>,
    pub held_resources: Vec<String>,
    pub stays: bool,
    /// Number of leading cleanup actions that are its own; the rest were deferred to it by other faults.
    pub(super) own_count: usize,
    /// Offset and length of each of its journal lines.
    pub(super) lines: Vec<(u64, usize)>,
}

/// A journal open for writing. The agent holds its file lock until it exits.
pub struct FaultJournal {
    path: PathBuf,
    file: File,
    site: TargetCluster,
    owner: FaultOwner,
    open: BTreeMap<String, OpenFault>,
    /// The file is never truncated below this length, which includes the newest `Begin` line.
    length_min: u64,
    listed: RunFaultList,
}

/// The directory for this user's journals: `HOLDFAST_WARDEN_STATE`, or else the user's state directory.
pub fn state_dir() -> PathBuf {
    let of = |name: &str| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    of("HOLDFAST_WARDEN_STATE")
        .or_else(|| of("XDG_STATE_HOME").map(|dir| dir.join("holdfast/chaos")))
        .or_else(|| of("HOME").map(|dir| dir.join(".local/state/holdfast/chaos")))
        .unwrap_or_else(|| PathBuf::from("/var/tmp/holdfast-chaos"))
}

/// Locks the journal directory during a conflict check and the following write, so that two agents that start
/// concurrently see each other.
fn lock_dir(dir: &Path) -> Option<File> {
    let file = File::open(dir).ok()?;
    file.lock().ok().map(|()| file)
}

impl FaultJournal {
    /// Creates a journal.
    ///
    /// # Errors
    /// Fails on an I/O error, or with `ResourceBusy` if another drill or injection is using this cluster.
    pub fn create(dir: &Path, site: &TargetCluster, who: &FaultOwner) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let me = ProcessHandle::from_pid(std::process::id()).map_err(io::Error::other)?;
        let path = dir.join(format!("warden-{}-{}.{EXTENSION}", me.pid, me.started_ticks()));
        let _dir_lock = lock_dir(dir);
        if let Some(reason) = recovery::cluster_conflict(dir, site, who) {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, reason));
        }
        // The journal contains the operator token.
        let file = OpenOptions::new()
            .create_new(true)
            .read(true)
            .write(true)
            .mode(0o600)
            .open(&path)?;
        file.try_lock()?;
        let mut journal = Self {
            path,
            file,
            site: site.clone(),
            owner: who.clone(),
            open: BTreeMap::new(),
            length_min: 0,
            listed: RunFaultList::default(),
        };
        let written = journal.site(site).and_then(|()| File::open(dir)?.sync_all());
        if let Err(error) = written {
            let _ = journal.remove();
            return Err(error);
        }
        Ok(journal)
    }

    /// Resumes the journal of a dead agent. The caller holds its lock.
    pub(super) fn resume(leftover: PendingCleanup, file: File) -> Self {
        Self {
            listed: RunFaultList::resume(&leftover.site, leftover.open.iter()),
            path: leftover.journal,
            file,
            site: leftover.site,
            owner: leftover.owner,
            open: leftover.open,
            length_min: u64::MAX,
        }
    }

    /// Records the cluster that cleanup applies to from now on.
    pub fn site(&mut self, site: &TargetCluster) -> io::Result<()> {
        let me = ProcessHandle::from_pid(std::process::id()).map_err(io::Error::other)?;
        self.site = site.clone();
        let line = JournalLine::Begin {
            site: Box::new(site.clone()),
            agent: (me.pid, me.started_ticks()),
            boot: boot_id(),
            who: self.owner.clone(),
        };
        let (at, length) = self.put(&line)?;
        self.length_min = at + length as u64;
        Ok(())
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The unhealed faults, by name.
    pub fn open(&self) -> &BTreeMap<String, OpenFault> {
        &self.open
    }

    /// Records a fault's cleanup before its injection.
    ///
    /// # Errors
    /// Fails on an I/O error, or with `ResourceBusy` if another fault holds the same resource. The fault must then not
    /// be injected.
    pub fn record_planned(&mut self, fault: &str, mut entry: OpenFault) -> io::Result<()> {
        let dir = self.path.parent().unwrap_or(Path::new(".")).to_owned();
        let _dir_lock = lock_dir(&dir);
        if let Some(reason) = recovery::resource_conflict(&dir, &self.path, &self.site, &entry) {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, reason));
        }
        if let Some(reason) = self.power_cut_conflict(&entry) {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, reason));
        }
        entry.lines = vec![self.put(&JournalLine::Planned {
            fault: fault.to_owned(),
            undo: entry.cleanup.clone(),
            holds: entry.held_resources.clone(),
            stays: entry.stays,
        })?];
        entry.own_count = entry.cleanup.len();
        self.open.insert(fault.to_owned(), entry);
        Ok(())
    }

    /// Updates the test run's list of faults. The result disconnects when the cluster has the list.
    pub(super) fn list_in_test_run(&mut self) -> Option<std::sync::mpsc::Receiver<()>> {
        self.listed.update(&self.site, self.open.iter())
    }

    /// Healing a power cut restarts all nodes, so it conflicts with any other fault that holds a node's process.
    fn power_cut_conflict(&self, planned: &OpenFault) -> Option<String> {
        let is_power = |open: &OpenFault| open.held_resources.iter().any(|resource| resource == ALL_PROCESSES);
        let is_process = |open: &OpenFault| {
            open.held_resources
                .iter()
                .any(|resource| resources_overlap(resource, ALL_PROCESSES))
        };
        let conflicts =
            |open: &OpenFault| (is_power(planned) && is_process(open)) || (is_power(open) && is_process(planned));
        let (name, _) = self.open.iter().find(|(_, open)| conflicts(open))?;
        Some(format!(
            "conflicts with the active fault {name}: healing either would end the other"
        ))
    }

    /// Returns the cleanup actions to run now for a fault. `was_injected`: whether the fault itself changed anything.
    /// Actions that would also end another fault are deferred to that fault, and journaled before this returns.
    pub fn release(&mut self, fault: &str, was_injected: bool) -> Vec<CleanupAction> {
        let Some(open) = self.open.get_mut(fault) else {
            return Vec::new();
        };
        // No further cleanup may be deferred to this fault.
        open.held_resources.clear();
        let cleanup = open.cleanup[if was_injected { 0 } else { open.own_count }..].to_vec();
        let (mut now, mut deferred) = (Vec::new(), BTreeMap::<String, Vec<CleanupAction>>::new());
        for step in cleanup {
            let ends = step.restored_resources(&self.site);
            let held = |open: &OpenFault| {
                open.held_resources
                    .iter()
                    .any(|resource| ends.iter().any(|end| resources_overlap(resource, end)))
            };
            let mut others = self.open.iter().filter(|(name, _)| *name != fault);
            match others.find(|(_, other)| held(other)) {
                Some((successor, _)) => deferred.entry(successor.clone()).or_default().push(step),
                None => now.push(step),
            }
        }
        for (successor, steps) in deferred {
            if let Err(steps) = self.defer_to(&successor, steps) {
                now.extend(steps);
            }
        }
        now
    }

    /// Defers cleanup actions to another fault. Returns them if they cannot be journaled, because running them early is
    /// better than losing them.
    fn defer_to(&mut self, successor: &str, mut steps: Vec<CleanupAction>) -> Result<(), Vec<CleanupAction>> {
        let Some(open) = self.open.get(successor) else {
            return Err(steps);
        };
        steps.retain(|step| !open.cleanup.contains(step));
        if steps.is_empty() {
            return Ok(());
        }
        let line = JournalLine::Planned {
            fault: successor.to_owned(),
            undo: steps.clone(),
            holds: open.held_resources.clone(),
            stays: open.stays,
        };
        let Ok(at) = self.put(&line) else { return Err(steps) };
        if let Some(open) = self.open.get_mut(successor) {
            open.cleanup.extend(steps);
            open.lines.push(at);
        }
        Ok(())
    }

    /// Records that a fault was healed.
    ///
    /// # Errors
    /// Fails on an I/O error. After a crash, the cleanup would then run again, which is harmless.
    pub fn record_healed(&mut self, fault: &str) -> io::Result<()> {
        let Some(open) = self.open.remove(fault) else {
            return Ok(());
        };
        self.list_in_test_run();
        let mut healed_line = serde_json::to_vec(&JournalLine::Healed {
            fault: fault.to_owned(),
        })?;
        for (at, length) in open.lines {
            // Overwriting in place needs no new space, so it works on a full disk.
            healed_line.resize(length.saturating_sub(1).max(healed_line.len()), b' ');
            self.file.write_all_at(&healed_line, at)?;
        }
        // Remove the healed lines at the end, so that the journal of a long-running agent stays small.
        let open_lines = self.open.values().flat_map(|open| &open.lines);
        let needed = open_lines
            .map(|(at, length)| at + *length as u64)
            .fold(self.length_min, u64::max);
        if needed < self.file.metadata()?.len() {
            self.file.set_len(needed)?;
        }
        self.file.sync_data()
    }

    /// Appends and syncs a line, and returns its offset and length.
    fn put(&mut self, line: &JournalLine) -> io::Result<(u64, usize)> {
        let mut bytes = serde_json::to_vec(line).map_err(io::Error::other)?;
        bytes.push(b'\n');
        let length = self.file.metadata()?.len();
        let written = self
            .file
            .write_all_at(&bytes, length)
            .and_then(|()| self.file.sync_data());
        if written.is_err() {
            // Truncate the partial line, so that the next line starts at the same offset.
            let _ = self.file.set_len(length);
        }
        written.map(|()| (length, bytes.len()))
    }

    /// Deletes the journal once no cleanup remains.
    pub fn remove(self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }
}

#[cfg(test)]
#[path = "journal_tests.rs"]
pub(super) mod tests;
