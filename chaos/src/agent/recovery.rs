//! Reads the journals of other fault agents, to detect conflicts on a cluster and to finish the cleanup of an agent
//! that was killed.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::journal::{FaultJournal, JournalLine, OpenFault, EXTENSION};
use super::{heal_log, FaultOwner, HealReport, HealTrigger};
use crate::fault_step::{resources_overlap, CleanupAction};
use crate::process::{boot_id, ProcessHandle};
use crate::target_cluster::TargetCluster;

/// Number of attempts per cleanup action.
const CLEANUP_ATTEMPTS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// No further attempt starts after this time. An attempt to start a node can itself take minutes.
const RETRY_TIME: Duration = Duration::from_secs(60);
/// Maximum wait for another process that is running the same cleanup.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);

/// The unhealed faults of one journal.
#[derive(Clone, Debug)]
pub struct PendingCleanup {
    pub journal: PathBuf,
    pub site: TargetCluster,
    pub owner: FaultOwner,
    /// The agent, if it is still running and will clean up itself.
    pub agent: Option<ProcessHandle>,
    /// The host has rebooted since, so faults that existed only in memory are gone.
    pub is_from_earlier_boot: bool,
    pub open: BTreeMap<String, OpenFault>,
}

/// Reads all journals in `dir`, oldest first, including those of running agents.
pub fn pending_cleanups(dir: &Path) -> io::Result<Vec<PendingCleanup>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
    paths.sort();
    Ok(paths.iter().filter_map(|path| read(path)).collect())
}

pub(super) fn read(path: &Path) -> Option<PendingCleanup> {
    let bytes = fs::read(path).ok()?;
    let (mut header, mut at) = (None, 0);
    let mut open = BTreeMap::<String, OpenFault>::new();
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        let span = (at, line.len());
        at += line.len() as u64;
        match serde_json::from_slice(line) {
            Ok(JournalLine::Begin {
                site,
                agent,
                boot,
                who: owner,
            }) => header = Some((*site, agent, boot, owner)),
            Ok(JournalLine::Planned {
                fault,
                undo: cleanup,
                holds,
                stays,
            }) => {
                let open = open.entry(fault).or_default();
                (open.held_resources, open.stays) = (holds, stays);
                open.cleanup.extend(cleanup);
                open.lines.push(span);
            }
            Ok(JournalLine::Healed { fault }) => drop(open.remove(&fault)),
            // A torn line: its fault was never injected.
            Err(_) => {}
        }
    }
    let (site, (pid, started), journal_boot_id, owner) = header?;
    let is_from_earlier_boot = !journal_boot_id.is_empty() && journal_boot_id != boot_id();
    Some(PendingCleanup {
        journal: path.to_owned(),
        site,
        owner,
        agent: Some(ProcessHandle::from_parts(pid, started)).filter(|agent| !is_from_earlier_boot && agent.is_alive()),
        is_from_earlier_boot,
        open,
    })
}

impl PendingCleanup {
    /// Whether another process holds the journal's lock.
    pub fn is_locked(&self) -> bool {
        let file = OpenOptions::new().read(true).write(true).open(&self.journal);
        file.is_ok_and(|file| matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)))
    }
}

/// Describes the conflict if another agent is using this cluster and either one requires exclusive use.
pub fn cluster_conflict(dir: &Path, site: &TargetCluster, owner: &FaultOwner) -> Option<String> {
    let others = pending_cleanups(dir).unwrap_or_default();
    let mut others = others
        .into_iter()
        .filter(|other| other.agent.is_some() && other.site.is_same(site));
    let other = others.find(|other| owner.alone || other.owner.alone)?;
    Some(format!(
        "{} is already running on {}; inspect it with `holdfast chaos status` or stop it with `holdfast chaos heal`",
        other.owner,
        other.site.location()
    ))
}

/// Describes the conflict if another agent's fault holds the same resource on this cluster, so that one cleanup would
/// end both faults.
pub(super) fn resource_conflict(dir: &Path, own: &Path, site: &TargetCluster, planned: &OpenFault) -> Option<String> {
    let others = pending_cleanups(dir).unwrap_or_default();
    let others = others
        .iter()
        .filter(|other| other.journal != own && other.agent.is_some() && other.site.is_same(site));
    let ends = |open: &OpenFault| -> Vec<String> {
        open.cleanup
            .iter()
            .flat_map(|step| step.restored_resources(site))
            .collect()
    };
    let overlap = |a: &[String], b: &[String]| a.iter().find(|a| b.iter().any(|b| resources_overlap(a, b))).cloned();
    for other in others {
        for open in other.open.values() {
            let both = overlap(&planned.held_resources, &open.held_resources)
                .or_else(|| overlap(&open.held_resources, &ends(planned)))
                .or_else(|| overlap(&planned.held_resources, &ends(open)));
            if let Some(resource) = both {
                return Some(format!(
                    "{resource} is already affected by {}; inspect it with `holdfast chaos status`",
                    other.owner
                ));
            }
        }
    }
    None
}

/// Runs each cleanup action with retries. Returns the errors, if any.
pub(super) fn run_cleanup(cleanup: &[CleanupAction], site: &TargetCluster) -> Option<String> {
    let (mut problems, started) = (Vec::new(), Instant::now());
    for step in cleanup {
        let mut last = String::new();
        // The attempts for a pod are slices of one wait.
        let may_retry = || started.elapsed() < RETRY_TIME || matches!(step, CleanupAction::Pod { .. });
        let mut attempts = (0..CLEANUP_ATTEMPTS).take_while(|attempt| *attempt == 0 || may_retry());
        let done = attempts.any(|attempt| {
            if attempt > 0 {
                std::thread::sleep(RETRY_DELAY);
            }
            step.run(site).map_err(|error| last = error.to_string()).is_ok()
        });
        if !done {
            problems.push(last);
        }
    }
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// Waits for the journal's lock, which is free once its agent has exited and no other process is cleaning up. Returns
/// `None` if the journal was deleted because nothing is left.
fn acquire_journal(path: &Path) -> io::Result<Option<File>> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        let file = match OpenOptions::new().read(true).write(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let still_exists =
            || fs::metadata(path).is_ok_and(|now| file.metadata().is_ok_and(|own| own.ino() == now.ino()));
        match file.try_lock() {
            Ok(()) if still_exists() => return Ok(Some(file)),
            Ok(()) => return Ok(None),
            Err(fs::TryLockError::Error(error)) => return Err(error),
            Err(fs::TryLockError::WouldBlock) if Instant::now() >= deadline => {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "timed out waiting for another process to finish the cleanup",
                ))
            }
            Err(fs::TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}

/// Runs the cleanup left by a killed agent, newest fault first, and deletes the journal when nothing is left. If
/// several processes try, one runs it and the others wait. With `with_environment`, also tears down the drill's
/// environment, such as its own cluster.
///
/// # Errors
/// Fails if the journal cannot be read or another process holds it for too long.
pub fn finish(path: &Path, with_environment: bool) -> io::Result<Vec<HealReport>> {
    let Some(file) = acquire_journal(path)? else {
        return Ok(Vec::new());
    };
    let Some(pending) = read(path) else {
        return Ok(Vec::new());
    };
    let (is_from_earlier_boot, site, owner) = (
        pending.is_from_earlier_boot,
        pending.site.clone(),
        pending.owner.clone(),
    );
    let mut journal = FaultJournal::resume(pending, file);
    let mut faults: Vec<(bool, u64, String)> = journal
        .open()
        .iter()
        .map(|(name, open)| (!open.stays, open.lines.first().map_or(0, |line| line.0), name.clone()))
        .filter(|(is_transient, ..)| *is_transient || with_environment)
        .collect();
    // Newest faults first, and the environment last.
    faults.sort_unstable();
    if site.managed.is_some() {
        // The node starts last, because another fault, such as a full disk, may prevent its start.
        let is_start = |action: &CleanupAction| matches!(action, CleanupAction::Start { .. });
        faults.sort_by_key(|(_, _, fault)| !journal.open()[fault].cleanup.iter().any(is_start));
    }
    let mut all = Vec::new();
    for (_, _, fault) in faults.into_iter().rev() {
        let mut cleanup = journal
            .open()
            .get(&fault)
            .map_or(Vec::new(), |open| open.cleanup.clone());
        cleanup.retain(|step| !is_from_earlier_boot || step.is_needed_after_reboot());
        let problem = run_cleanup(&cleanup, &site);
        if problem.is_none() {
            let _ = journal.record_healed(&fault);
        }
        let healed = HealReport {
            fault,
            by: HealTrigger::Journal,
            problem,
            hits: None,
        };
        heal_log::append(path, &site, &owner, &healed);
        all.push(healed);
    }
    if journal.open().is_empty() {
        journal.remove()?;
    }
    Ok(all)
}
