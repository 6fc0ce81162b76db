//! Refuses writes before the disk is full: telemetry first, operations last.
//!
//! A reserve of real blocks is held while there is room, and given up when somebody fills the
//! disk: what it frees is what twins, operations and deletions go on with.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use actors::device::Command;

use crate::storage::fault::DiskFaults;
use crate::storage::reserve::{disk_free, disk_size, DiskLevel, Reserve, Watermarks};

/// What a refused caller is told.
pub const REFUSAL: &str = "the disk is nearly full; free some space";

/// Looks at the disk without another byte gone, before whoever fills it is taken to have stopped: until then they would
/// take the reserve's room as well. They may have to wait for the processor.
const STEADY_LOOKS: u16 = 16;
/// Looks for which the reserve is kept at all: the node's own writes make room and take it, too.
const PATIENT_LOOKS: u16 = 500;
/// What the log wants to find free before it writes: one batch, or the last mark on a small disk.
const LOG_ROOM: u64 = 8 << 20;

pub struct DiskGuard {
    dir: PathBuf,
    /// May hide what room there is.
    faults: Option<Arc<dyn DiskFaults>>,
    marks: Watermarks,
    level: AtomicU8,
    /// Bytes that will be written anyway, as of the last look.
    owed: AtomicU64,
    held: Mutex<Held>,
}

struct Held {
    /// None in a directory that may not be ours.
    reserve: Option<Reserve>,
    /// Whether it is there.
    taken: bool,
    waited: Waited,
}

/// For whoever fills the disk to stop.
#[derive(Debug, Default)]
struct Waited {
    /// Free bytes at the last look.
    free: u64,
    /// Looks on end at which they were not fewer.
    steady: u16,
    all: u16,
}

impl Waited {
    /// Whether the reserve's room would stay with this node.
    fn is_over(&mut self, free: u64) -> bool {
        self.steady = if free < self.free { 0 } else { self.steady + 1 };
        self.all += 1;
        self.free = free;
        self.steady >= STEADY_LOOKS || self.all >= PATIENT_LOOKS
    }
}

impl DiskGuard {
    /// Takes the reserve, if there is room for it.
    pub fn new(dir: PathBuf, faults: Option<Arc<dyn DiskFaults>>) -> Self {
        let mut guard = Self::of(dir);
        guard.faults = faults;
        {
            let held = guard.held.get_mut().unwrap_or_else(PoisonError::into_inner);
            held.reserve = Some(Reserve::new(&guard.dir, guard.marks.reserve()));
            held.take_back(&guard.dir);
        }
        guard.look(0);
        guard
    }

    /// Only looks, for a node that writes nothing.
    pub fn watching(dir: PathBuf) -> Self {
        let guard = Self::of(dir);
        guard.look(0);
        guard
    }

    fn of(dir: PathBuf) -> Self {
        let held = Held {
            reserve: None,
            taken: false,
            waited: Waited::default(),
        };
        Self {
            marks: disk_size(&dir).map_or_else(|_| Watermarks::default(), Watermarks::for_disk_of),
            dir,
            faults: None,
            level: AtomicU8::new(0),
            owed: AtomicU64::new(0),
            held: Mutex::new(held),
        }
    }

    pub fn level(&self) -> DiskLevel {
        match self.level.load(Ordering::Relaxed) {
            0 => DiskLevel::Ample,
            1 => DiskLevel::Low,
            2 => DiskLevel::Critical,
            _ => DiskLevel::Full,
        }
    }

    /// Asks the disk; to be called many times a second. `owed` are bytes that were accepted and will
    /// be written anyway.
    pub fn look(&self, owed: u64) {
        self.owed.store(owed, Ordering::Relaxed);
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let seen = self.free();
        let back = self.marks.low + self.marks.low / 8 + self.marks.reserve();
        if held.taken && seen.saturating_sub(owed) < self.marks.critical {
            if held.waited.is_over(seen) {
                held.give_up(&self.dir);
            }
        } else {
            held.waited = Waited::default();
            if !held.taken && seen.saturating_sub(owed) >= back {
                held.take_back(&self.dir);
            }
        }
        let free = self.free().saturating_sub(owed);
        metrics::gauge!("holdfast_disk_free_bytes").set(free as f64);
        let was = self.level();
        let mut is = self.marks.level(was, free);
        if !held.taken && held.reserve.is_some() {
            // There is room only because the reserve was given up.
            is = is.max(DiskLevel::Low);
        }
        self.level.store(is as u8, Ordering::Relaxed);
        if is != was {
            tracing::warn!(free_bytes = free, ?was, ?is, dir = %self.dir.display(), "disk level changed");
        }
    }

    /// Whether the log may write: an entry that was accepted, a vote. Makes room if it can.
    pub fn has_room(&self) -> bool {
        let wanted = LOG_ROOM.min(self.marks.full);
        if self.free() >= wanted {
            return true;
        }
        self.look(self.owed.load(Ordering::Relaxed));
        self.free() >= wanted
    }

    /// Whether the disk would stay ample with so many bytes more.
    pub fn has_room_for(&self, bytes: u64) -> bool {
        let taken = self.owed.load(Ordering::Relaxed).saturating_add(bytes);
        let left = self.free().saturating_sub(taken);
        self.level() == DiskLevel::Ample && self.marks.level(DiskLevel::Ample, left) == DiskLevel::Ample
    }

    /// Whether what is owed could be written now.
    pub fn can_flush(&self) -> bool {
        self.free() >= self.owed.load(Ordering::Relaxed)
    }

    /// What may be owed before it is flushed: no more than the reserve makes room for.
    pub fn owed_max(&self) -> u64 {
        self.marks.reserve()
    }

    fn free(&self) -> u64 {
        if self.faults.as_ref().is_some_and(|faults| faults.takes_the_room()) {
            return 0;
        }
        disk_free(&self.dir).unwrap_or(0)
    }

    /// Whether a command may still be written.
    pub fn admits(&self, command: &Command) -> bool {
        let level = self.level();
        if level == DiskLevel::Full && matches!(command, Command::Audited { .. }) {
            // Even a read is written down, and one that cannot be is not made.
            return false;
        }
        let command = command.plain();
        match level {
            DiskLevel::Ample => true,
            DiskLevel::Low => !is_telemetry(command),
            DiskLevel::Critical => matches!(
                command,
                Command::ReadDevice
                    | Command::ReadTwin
                    | Command::DeleteDevice { .. }
                    | Command::CloseSession { .. }
                    | Command::ExpireSession
                    | Command::TrimTelemetry { .. }
                    | Command::ReadMessages
                    | Command::TakeMessages { .. }
                    | Command::SettleMessages { .. }
                    | Command::PurgeMessages { .. }
                    | Command::DropDeadLetters { .. }
                    | Command::Rejections(actors::device::RejectionCommand::Read)
                    | Command::TendMessages
                    | Command::ReadCredentials
                    | Command::SetCredentials { .. }
            ),
            DiskLevel::Full => matches!(
                command,
                Command::ReadDevice | Command::ReadTwin | Command::ReadCredentials
            ),
        }
    }
}

impl Held {
    fn give_up(&mut self, dir: &Path) {
        (self.taken, self.waited) = (false, Waited::default());
        let released = self.reserve.as_ref().map_or(Ok(()), Reserve::release);
        match released {
            Ok(()) => tracing::warn!(dir = %dir.display(), "the disk is filling up: reserve given up"),
            Err(error) => tracing::error!(%error, "the disk reserve could not be given up"),
        }
    }

    fn take_back(&mut self, dir: &Path) {
        let Some(reserve) = &self.reserve else { return };
        match reserve.take() {
            Ok(()) => {
                self.taken = true;
                tracing::info!(dir = %dir.display(), "disk reserve taken");
            }
            Err(error) => tracing::warn!(%error, dir = %dir.display(), "no room for the disk reserve"),
        }
    }
}

/// What is refused first when something runs out.
pub fn is_telemetry(command: &Command) -> bool {
    matches!(command, Command::RecordTelemetry { .. } | Command::RecordBatch { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many looks the reserve is given up, and what was free then.
    fn given_up(free: impl Iterator<Item = u64>) -> Option<(usize, u64)> {
        let mut waited = Waited::default();
        free.enumerate().find(|(_, free)| waited.is_over(*free))
    }

    #[test]
    fn the_reserve_outlasts_whoever_fills_the_disk() {
        let pausing = (0..40).rev().flat_map(|free| [free; 10]).chain([0; 100]);
        let (_, free) = given_up(pausing).unwrap();
        assert_eq!(free, 0, "not while somebody takes a break");
        assert_eq!(given_up([7; 100].into_iter()), Some((usize::from(STEADY_LOOKS) - 1, 7)));
        let unsteady = (0..10_000).map(|look| 100 - look % 10);
        assert_eq!(given_up(unsteady).unwrap().0 + 1, usize::from(PATIENT_LOOKS));
    }
}
