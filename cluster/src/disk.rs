//! Refuses writes before the disk is full: telemetry first, operations last.
//!
//! A reserve of real blocks is held while there is room, and given up when somebody fills the
//! disk: what it frees is what twins, operations and deletions go on with.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use actors::device::Command;

use crate::storage::fault::DiskFaults;
use crate::storage::reserve::{disk_free, disk_size, DiskLevel, DiskReserve, DiskWatermarks};

/// What a refused caller is told.
pub const DISK_FULL_MESSAGE: &str = "the disk is nearly full; free some space";

/// Looks at the disk without another byte gone, before whoever fills it is taken to have stopped: until then they would
/// take the reserve's room as well. They may have to wait for the processor.
const STEADY_POLLS: u16 = 16;
/// Looks for which the reserve is kept at all: the node's own writes make room and take it, too.
const POLLS_MAX: u16 = 500;
/// What the log wants to find free before it writes: one batch, or the last mark on a small disk.
const LOG_HEADROOM: u64 = 8 << 20;

pub struct DiskGuard {
    dir: PathBuf,
    /// May hide what room there is.
    faults: Option<Arc<dyn DiskFaults>>,
    watermarks: DiskWatermarks,
    level: AtomicU8,
    /// Bytes that will be written anyway, as of the last look.
    pending: AtomicU64,
    state: Mutex<ReserveState>,
}

struct ReserveState {
    /// None in a directory that may not be ours.
    reserve: Option<DiskReserve>,
    /// Whether it is there.
    allocated: bool,
    release_delay: ReleaseDelay,
}

/// For whoever fills the disk to stop.
#[derive(Debug, Default)]
struct ReleaseDelay {
    /// Free bytes at the last look.
    free: u64,
    /// Looks on end at which they were not fewer.
    steady: u16,
    polls: u16,
}

impl ReleaseDelay {
    /// Whether the reserve's room would stay with this node.
    fn should_release(&mut self, free: u64) -> bool {
        self.steady = if free < self.free { 0 } else { self.steady + 1 };
        self.polls += 1;
        self.free = free;
        self.steady >= STEADY_POLLS || self.polls >= POLLS_MAX
    }
}

impl DiskGuard {
    /// Takes the reserve, if there is room for it.
    pub fn new(dir: PathBuf, faults: Option<Arc<dyn DiskFaults>>) -> Self {
        let mut guard = Self::without_reserve(dir);
        guard.faults = faults;
        {
            let state = guard.state.get_mut().unwrap_or_else(PoisonError::into_inner);
            state.reserve = Some(DiskReserve::new(&guard.dir, guard.watermarks.reserve()));
            state.allocate(&guard.dir);
        }
        guard.poll(0);
        guard
    }

    /// Only looks, for a node that writes nothing.
    pub fn read_only(dir: PathBuf) -> Self {
        let guard = Self::without_reserve(dir);
        guard.poll(0);
        guard
    }

    fn without_reserve(dir: PathBuf) -> Self {
        let state = ReserveState {
            reserve: None,
            allocated: false,
            release_delay: ReleaseDelay::default(),
        };
        Self {
            watermarks: disk_size(&dir).map_or_else(|_| DiskWatermarks::default(), DiskWatermarks::for_disk_of),
            dir,
            faults: None,
            level: AtomicU8::new(0),
            pending: AtomicU64::new(0),
            state: Mutex::new(state),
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
    pub fn poll(&self, pending: u64) {
        self.pending.store(pending, Ordering::Relaxed);
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let observed_free = self.free();
        let reallocate_at = self.watermarks.low + self.watermarks.low / 8 + self.watermarks.reserve();
        if state.allocated && observed_free.saturating_sub(pending) < self.watermarks.critical {
            if state.release_delay.should_release(observed_free) {
                state.release(&self.dir);
            }
        } else {
            state.release_delay = ReleaseDelay::default();
            if !state.allocated && observed_free.saturating_sub(pending) >= reallocate_at {
                state.allocate(&self.dir);
            }
        }
        let free = self.free().saturating_sub(pending);
        metrics::gauge!("holdfast_disk_free_bytes").set(free as f64);
        let was = self.level();
        let mut is = self.watermarks.level(was, free);
        if !state.allocated && state.reserve.is_some() {
            // There is room only because the reserve was given up.
            is = is.max(DiskLevel::Low);
        }
        self.level.store(is as u8, Ordering::Relaxed);
        if is != was {
            tracing::warn!(free_bytes = free, ?was, ?is, dir = %self.dir.display(), "disk level changed");
        }
    }

    /// Whether the log may write: an entry that was accepted, a vote. Makes room if it can.
    pub fn can_write_log(&self) -> bool {
        let required = LOG_HEADROOM.min(self.watermarks.full);
        if self.free() >= required {
            return true;
        }
        self.poll(self.pending.load(Ordering::Relaxed));
        self.free() >= required
    }

    /// Whether the disk would stay ample with so many bytes more.
    pub fn has_space_for(&self, bytes: u64) -> bool {
        let taken = self.pending.load(Ordering::Relaxed).saturating_add(bytes);
        let left = self.free().saturating_sub(taken);
        self.level() == DiskLevel::Ample && self.watermarks.level(DiskLevel::Ample, left) == DiskLevel::Ample
    }

    /// Whether what is owed could be written now.
    pub fn can_flush(&self) -> bool {
        self.free() >= self.pending.load(Ordering::Relaxed)
    }

    /// What may be owed before it is flushed: no more than the reserve makes room for.
    pub fn pending_max(&self) -> u64 {
        self.watermarks.reserve()
    }

    fn free(&self) -> u64 {
        if self.faults.as_ref().is_some_and(|faults| faults.simulates_full_disk()) {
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
        let command = command.without_audit();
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
                    | Command::MaintainMessages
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

impl ReserveState {
    fn release(&mut self, dir: &Path) {
        (self.allocated, self.release_delay) = (false, ReleaseDelay::default());
        let released = self.reserve.as_ref().map_or(Ok(()), DiskReserve::release);
        match released {
            Ok(()) => tracing::warn!(dir = %dir.display(), "the disk is filling up: reserve given up"),
            Err(error) => tracing::error!(%error, "the disk reserve could not be given up"),
        }
    }

    fn allocate(&mut self, dir: &Path) {
        let Some(reserve) = &self.reserve else { return };
        match reserve.allocate() {
            Ok(()) => {
                self.allocated = true;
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
    fn released_at(free: impl Iterator<Item = u64>) -> Option<(usize, u64)> {
        let mut release_delay = ReleaseDelay::default();
        free.enumerate().find(|(_, free)| release_delay.should_release(*free))
    }

    #[test]
    fn reserve_is_released_after_free_space_stabilizes() {
        let pausing = (0..40).rev().flat_map(|free| [free; 10]).chain([0; 100]);
        let (_, free) = released_at(pausing).unwrap();
        assert_eq!(free, 0, "not while somebody takes a break");
        assert_eq!(
            released_at([7; 100].into_iter()),
            Some((usize::from(STEADY_POLLS) - 1, 7))
        );
        let unsteady = (0..10_000).map(|poll| 100 - poll % 10);
        assert_eq!(released_at(unsteady).unwrap().0 + 1, usize::from(POLLS_MAX));
    }
}
