//! Rejects writes before the disk is full: telemetry first, administrative operations last.
//!
//! A reserve of allocated blocks is held while space is plentiful and released when the disk fills up, so that twin
//! updates, operations and deletions can continue.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use actors::device::Command;
use actors::edge::{EdgeCommand, EdgeQueue};

use crate::faults::DiskFaults;
use crate::storage::reserve::{DiskLevel, DiskReserve, DiskSpace, DiskWatermarks, FileSystemSpace};
use crate::storage::CompactionLoad;

/// Error message for rejected writes.
pub const DISK_FULL_MESSAGE: &str = "the disk is nearly full; free some space";

/// Consecutive polls without a drop in free space before the reserve is released. Releasing it earlier would let the
/// process that is filling the disk consume it too; that process may only be waiting for CPU.
const STEADY_POLLS: u16 = 16;
/// Maximum number of polls before the reserve is released anyway, because the node's own writes also change free space.
const POLLS_MAX: u16 = 500;
/// Free space required before a log write: one batch, or the lowest watermark on a small disk.
const LOG_HEADROOM: u64 = 8 << 20;
/// Appends may take one part in this many of the free space between two polls. They are written to the log and to the
/// state, and those from before the poll may not have been written yet.
const ADMISSION_DIVISOR: u64 = 4;

pub struct DiskGuard {
    dir: PathBuf,
    space: Arc<dyn DiskSpace>,
    /// Injected faults, which can simulate a full disk.
    faults: Option<Arc<dyn DiskFaults>>,
    watermarks: DiskWatermarks,
    level: AtomicU8,
    /// Bytes accepted but not yet written, as of the last poll.
    pending: AtomicU64,
    /// Bytes of appends that [`Self::admit`] has counted since the last poll.
    admitted: AtomicU64,
    /// The limit for `admitted`.
    admitted_max: AtomicU64,
    /// Free space that the next compaction may need.
    compaction_space: AtomicU64,
    /// See [`CompactionLoad::level0_space_bytes`].
    level0_space: AtomicU64,
    state: Mutex<ReserveState>,
}

struct ReserveState {
    /// `None` for a data directory that this node may not own.
    reserve: Option<DiskReserve>,
    /// Whether the reserve is currently allocated.
    allocated: bool,
    release_delay: ReleaseDelay,
}

/// Delays releasing the reserve until free space stops shrinking.
#[derive(Debug, Default)]
struct ReleaseDelay {
    /// Free bytes at the last poll.
    free: u64,
    /// Consecutive polls in which free space did not shrink.
    steady: u16,
    polls: u16,
}

impl ReleaseDelay {
    /// Records a poll and returns whether the reserve should be released.
    fn should_release(&mut self, free: u64) -> bool {
        self.steady = if free < self.free { 0 } else { self.steady + 1 };
        self.polls += 1;
        self.free = free;
        self.steady >= STEADY_POLLS || self.polls >= POLLS_MAX
    }
}

impl DiskGuard {
    /// Allocates the reserve if there is enough space.
    pub fn new(dir: PathBuf, space: Arc<dyn DiskSpace>, faults: Option<Arc<dyn DiskFaults>>) -> Self {
        let mut guard = Self::without_reserve(dir, space);
        guard.faults = faults;
        #[cfg(feature = "planted")]
        if actors::planted::is(actors::planted::Planted::NoDiskReserve) {
            guard.poll(0);
            return guard;
        }
        {
            let state = guard.state.get_mut().unwrap_or_else(PoisonError::into_inner);
            state.reserve = Some(DiskReserve::new(&guard.dir, guard.watermarks.reserve()));
            state.allocate(&guard.dir);
        }
        guard.poll(0);
        guard
    }

    /// Creates a guard without a reserve, for a node that does not write.
    pub fn read_only(dir: PathBuf) -> Self {
        let guard = Self::without_reserve(dir, Arc::new(FileSystemSpace));
        guard.poll(0);
        guard
    }

    fn without_reserve(dir: PathBuf, space: Arc<dyn DiskSpace>) -> Self {
        let state = ReserveState {
            reserve: None,
            allocated: false,
            release_delay: ReleaseDelay::default(),
        };
        Self {
            watermarks: space
                .size(&dir)
                .map_or_else(|_| DiskWatermarks::default(), DiskWatermarks::for_disk_of),
            dir,
            space,
            faults: None,
            level: AtomicU8::new(0),
            pending: AtomicU64::new(0),
            admitted: AtomicU64::new(0),
            admitted_max: AtomicU64::new(u64::MAX),
            compaction_space: AtomicU64::new(0),
            level0_space: AtomicU64::new(0),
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

    pub fn set_compaction_space(&self, load: CompactionLoad) {
        self.compaction_space.store(load.space_bytes, Ordering::Relaxed);
        self.level0_space.store(load.level0_space_bytes, Ordering::Relaxed);
    }

    /// Telemetry is rejected while a compaction still fits, because only a compaction frees the space of deleted data.
    fn current_watermarks(&self) -> DiskWatermarks {
        let needed = self.watermarks.critical + self.compaction_space.load(Ordering::Relaxed);
        DiskWatermarks {
            low: self.watermarks.low.max(needed),
            ..self.watermarks
        }
    }

    /// Whether space is low even without the room for a compaction. Only then are snapshots rejected.
    pub fn is_below_fixed_watermark(&self) -> bool {
        let free = || self.free().saturating_sub(self.pending.load(Ordering::Relaxed));
        self.level() > DiskLevel::Ample && self.watermarks.level(DiskLevel::Low, free()) > DiskLevel::Ample
    }

    /// Whether a compaction fits even if it frees nothing.
    pub fn can_rewrite(&self) -> bool {
        let needed = self.pending.load(Ordering::Relaxed) + self.compaction_space.load(Ordering::Relaxed);
        self.free() >= needed + self.watermarks.full
    }

    /// Whether a compaction of deleted data, whose output is smaller than its input, is likely to fit.
    pub fn can_compact(&self) -> bool {
        self.can_compact_beside(0)
    }

    fn can_compact_beside(&self, bytes: u64) -> bool {
        let needed = self.pending.load(Ordering::Relaxed)
            + self.compaction_space.load(Ordering::Relaxed).min(self.watermarks.low) / 2;
        self.free() >= needed + bytes + self.watermarks.full
    }

    /// Whether the compactions that would remove deleted data no longer fit.
    pub fn is_exhausted(&self) -> bool {
        match self.level() {
            DiskLevel::Ample => false,
            DiskLevel::Low => {
                // The space of a released reserve is for the recovery.
                let is_released = !self.state.lock().unwrap_or_else(PoisonError::into_inner).allocated;
                let level0 = self.pending.load(Ordering::Relaxed) + self.level0_space.load(Ordering::Relaxed);
                self.free() < level0 + self.watermarks.full
                    || !self.can_compact_beside(if is_released { self.watermarks.reserve() } else { 0 })
            }
            DiskLevel::Critical | DiskLevel::Full => true,
        }
    }

    /// Whether entries of this size fit into the log and the state, and leave room to purge the log or discard a replica.
    pub fn can_replicate(&self, bytes: u64) -> bool {
        self.free() >= self.pending.load(Ordering::Relaxed) + 2 * bytes + 3 * self.watermarks.full
    }

    /// Counts an append, unless the level is too old to decide on it. A busy node polls late, and the backlog of its
    /// leaders would meanwhile fill the disk beyond recovery. The first append after a poll is always counted.
    pub fn admit(&self, bytes: u64) -> bool {
        let before = self.admitted.fetch_add(bytes, Ordering::Relaxed);
        before == 0 || before.saturating_add(bytes) <= self.admitted_max.load(Ordering::Relaxed)
    }

    /// Checks free space and updates the level. Call many times per second. `pending` is the number of bytes accepted
    /// but not yet written.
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
        let admitted_max = free.saturating_sub(self.watermarks.critical) / ADMISSION_DIVISOR;
        self.admitted_max.store(admitted_max, Ordering::Relaxed);
        self.admitted.store(0, Ordering::Relaxed);
        let was = self.level();
        let mut is = self.current_watermarks().level(was, free);
        if !state.allocated && state.reserve.is_some() {
            // Space is only available because the reserve was released.
            is = is.max(DiskLevel::Low);
        }
        self.level.store(is as u8, Ordering::Relaxed);
        if is != was {
            tracing::warn!(free_bytes = free, ?was, ?is, dir = %self.dir.display(), "disk level changed");
        }
    }

    /// Whether there is space to write an accepted log entry or a vote. May release the reserve.
    pub fn can_write_log(&self) -> bool {
        let required = LOG_HEADROOM.min(self.watermarks.full);
        if self.free() >= required {
            return true;
        }
        self.poll(self.pending.load(Ordering::Relaxed));
        self.free() >= required
    }

    /// Whether the level would remain `Ample` after writing `bytes` more.
    pub fn has_space_for(&self, bytes: u64) -> bool {
        let taken = self.pending.load(Ordering::Relaxed).saturating_add(bytes);
        let left = self.free().saturating_sub(taken);
        self.level() == DiskLevel::Ample && self.current_watermarks().level(DiskLevel::Ample, left) == DiskLevel::Ample
    }

    /// The bytes that can be written before the level leaves `Ample`.
    pub fn headroom(&self) -> u64 {
        let reserved = self.pending.load(Ordering::Relaxed) + self.current_watermarks().low;
        self.free().saturating_sub(reserved)
    }

    /// The bytes that the stores can grow to before the level leaves `Ample`, if they now have `stored_bytes`.
    pub fn usable_with(&self, stored_bytes: u64) -> u64 {
        (self.free() + stored_bytes).saturating_sub(self.watermarks.low)
    }

    /// Like [`Self::usable_with`], for a disk without other files.
    pub fn usable_if_empty(&self) -> u64 {
        self.size()
            .saturating_sub(self.watermarks.low + self.watermarks.reserve())
    }

    /// Whether an edge can store state and high-priority messages. The last space is left to sessions and rules.
    pub fn admits_high_priority(&self) -> bool {
        match self.level() {
            DiskLevel::Ample | DiskLevel::Low => true,
            DiskLevel::Critical => self.free() > self.pending.load(Ordering::Relaxed) + self.watermarks.critical / 2,
            DiskLevel::Full => false,
        }
    }

    /// The size of the disk in bytes, or the maximum if it is unknown.
    pub fn size(&self) -> u64 {
        self.space.size(&self.dir).unwrap_or(u64::MAX)
    }

    /// Whether the pending bytes fit on the disk.
    pub fn can_flush(&self) -> bool {
        self.free() >= self.pending.load(Ordering::Relaxed)
    }

    /// Pending bytes at which a flush is required: the size of the reserve.
    pub fn pending_max(&self) -> u64 {
        self.watermarks.reserve()
    }

    fn free(&self) -> u64 {
        if self.faults.as_ref().is_some_and(|faults| faults.simulates_full_disk()) {
            return 0;
        }
        self.space.free(&self.dir).unwrap_or(0)
    }

    /// Whether the current disk level permits the command.
    pub fn admits(&self, command: &Command) -> bool {
        let level = self.level();
        if level == DiskLevel::Full && matches!(command, Command::Audited { .. }) {
            // Audited reads also write a record, so they must be rejected too.
            return false;
        }
        let command = command.without_audit();
        match level {
            DiskLevel::Ample => true,
            DiskLevel::Low => !is_telemetry(command),
            _ if matches!(command, Command::Edge(command) if **command == EdgeCommand::Read) => true,
            // Revocations must still reach an edge.
            DiskLevel::Critical if matches!(command, Command::Edge(_)) => !is_telemetry(command),
            DiskLevel::Critical => matches!(
                command,
                Command::ReadDevice
                    | Command::ReadTwin
                    | Command::DeleteDevice { .. }
                    | Command::RetireTestDevice(_)
                    | Command::CloseSession { .. }
                    | Command::ExpireSession
                    | Command::ExactlyOnce(_)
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
            Ok(()) => tracing::warn!(dir = %dir.display(), "disk is nearly full; released the disk reserve"),
            Err(error) => tracing::error!(%error, "failed to release the disk reserve"),
        }
    }

    fn allocate(&mut self, dir: &Path) {
        let Some(reserve) = &self.reserve else { return };
        match reserve.allocate() {
            Ok(()) => {
                self.allocated = true;
                tracing::info!(dir = %dir.display(), "disk reserve allocated");
            }
            Err(error) => tracing::warn!(%error, dir = %dir.display(), "failed to allocate the disk reserve"),
        }
    }
}

/// Whether the command writes telemetry, which is rejected first when resources run low.
pub fn is_telemetry(command: &Command) -> bool {
    let command = command.without_audit();
    matches!(command, Command::RecordTelemetry { .. } | Command::RecordBatch { .. })
        || matches!(command, Command::Edge(command) if command.upload().is_some_and(|it| it.queue != EdgeQueue::State))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The poll index at which the reserve is released, and the free space at that point.
    fn released_at(free: impl Iterator<Item = u64>) -> Option<(usize, u64)> {
        let mut release_delay = ReleaseDelay::default();
        free.enumerate().find(|(_, free)| release_delay.should_release(*free))
    }

    struct SmallDisk;

    impl DiskSpace for SmallDisk {
        fn size(&self, _: &std::path::Path) -> std::io::Result<u64> {
            Ok(400 << 20)
        }

        fn free(&self, _: &std::path::Path) -> std::io::Result<u64> {
            Ok(50 << 20)
        }
    }

    #[test]
    fn appends_between_two_polls_take_a_part_of_the_free_space() {
        let guard = DiskGuard::without_reserve(PathBuf::new(), Arc::new(SmallDisk));
        guard.poll(0);
        assert_eq!([4 << 20; 3].map(|bytes| guard.admit(bytes)), [true, true, false]);
        guard.poll(0);
        assert!(guard.admit(30 << 20), "a large append must not be starved");
    }

    #[test]
    fn reserve_is_released_after_free_space_stabilizes() {
        let pausing = (0..40).rev().flat_map(|free| [free; 10]).chain([0; 100]);
        let (_, free) = released_at(pausing).unwrap();
        assert_eq!(free, 0, "a pause in disk consumption must not release the reserve");
        assert_eq!(
            released_at([7; 100].into_iter()),
            Some((usize::from(STEADY_POLLS) - 1, 7))
        );
        let unsteady = (0..10_000).map(|poll| 100 - poll % 10);
        assert_eq!(released_at(unsteady).unwrap().0 + 1, usize::from(POLLS_MAX));
    }
}
