//! An in-memory journal and store for tests.
//!
//! [`MemoryJournal`] implements both, and serves the state that it has committed. The test controls when submissions
//! commit or fail; there is no thread and no timer.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;

use crate::device::{apply, DeviceState, Event};
use crate::id::{DeviceKey, ShardId};
use crate::ports::{CallError, CallReply, DeviceStateSource, Downlink, EventJournal, Submission, Ticket};
use crate::time::{Clock, Timestamp};
use crate::wire::receipt::Receipt;

/// When submissions are committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum JournalCommitMode {
    /// Committed and answered within `submit`.
    #[default]
    Immediate,
    /// Pending until [`MemoryJournal::commit`] or [`MemoryJournal::fail_pending`] is called.
    Manual,
}

/// Journal and store of one shard, in memory.
#[derive(Default)]
pub struct MemoryJournal {
    mode: Cell<JournalCommitMode>,
    next: Cell<u64>,
    settled: Cell<u64>,
    pending: RefCell<VecDeque<Submission>>,
    states: RefCell<BTreeMap<DeviceKey, DeviceState>>,
    /// One for all tenants.
    floor: Cell<Option<crate::device::VersionFloor>>,
    /// Committed events in order, with their device.
    events: RefCell<Vec<(DeviceKey, Event)>>,
    downlinks: RefCell<Vec<Downlink>>,
    loads: Cell<u64>,
    mismatches: Cell<u64>,
    broken_disk: Cell<bool>,
}

impl MemoryJournal {
    pub fn set_mode(&self, mode: JournalCommitMode) {
        self.mode.set(mode);
    }

    /// Commits and answers the oldest `count` pending submissions.
    pub fn commit(&self, count: usize) {
        for _ in 0..count {
            let Some(item) = self.pending.borrow_mut().pop_front() else {
                return;
            };
            self.commit_one(item);
        }
    }

    pub fn commit_all(&self) {
        self.commit(usize::MAX);
    }

    /// Drops all pending submissions, as a failed proposal does; their callers receive `Unknown`.
    pub fn fail_pending(&self) {
        let lost = std::mem::take(&mut *self.pending.borrow_mut());
        self.settled.set(self.next.get());
        drop(lost);
    }

    pub fn pending(&self) -> usize {
        self.pending.borrow().len()
    }

    /// The committed state.
    pub fn state(&self, key: &DeviceKey) -> DeviceState {
        self.states.borrow().get(key).cloned().unwrap_or_default()
    }

    pub fn events(&self) -> Vec<(DeviceKey, Event)> {
        self.events.borrow().clone()
    }

    /// Downlinks of committed submissions, in order.
    pub fn downlinks(&self) -> Vec<Downlink> {
        self.downlinks.borrow().clone()
    }

    /// The number of state loads.
    pub fn loads(&self) -> u64 {
        self.loads.get()
    }

    /// The number of submissions that did not match the committed version and were not applied.
    pub fn mismatches(&self) -> u64 {
        self.mismatches.get()
    }

    /// Makes every load fail.
    pub fn break_disk(&self) {
        self.broken_disk.set(true);
    }

    fn commit_one(&self, item: Submission) {
        let index = self.settled.get() + 1;
        let written = !item.events.is_empty();
        if written && !self.apply_all(&item) {
            self.mismatches.set(self.mismatches.get() + 1);
            item.reply.send(Err(CallError::Unknown));
        } else {
            self.downlinks.borrow_mut().extend(item.downlinks);
            let receipt = written.then_some(Receipt {
                shard: ShardId(0),
                term: 1,
                index,
                seq: 0,
            });
            item.reply.send(match item.outcome {
                Ok(answer) => Ok(CallReply { answer, receipt }),
                Err(refusal) => Err(CallError::Refused(refusal)),
            });
        }
        self.settled.set(index);
    }

    /// Returns whether the item matched the committed version.
    fn apply_all(&self, item: &Submission) -> bool {
        let mut states = self.states.borrow_mut();
        let state = states.entry(item.key.clone()).or_default();
        if state.version != item.prev_version {
            return false;
        }
        for event in &item.events {
            if *event == Event::TombstonePurged {
                let mut floor = self.floor.get().unwrap_or_default();
                floor.raise(&crate::device::VersionFloor::from_state(state));
                self.floor.set(Some(floor));
            }
            apply(state, event, item.at).expect("decided events apply to the version they were decided for");
            self.events.borrow_mut().push((item.key.clone(), event.clone()));
        }
        true
    }
}

impl EventJournal for MemoryJournal {
    fn submit(&self, item: Submission) -> Ticket {
        self.next.set(self.next.get() + 1);
        self.pending.borrow_mut().push_back(item);
        if self.mode.get() == JournalCommitMode::Immediate {
            self.commit_all();
        }
        Ticket(self.next.get())
    }

    fn settled(&self) -> Ticket {
        Ticket(self.settled.get())
    }
}

impl DeviceStateSource for MemoryJournal {
    fn load(&self, key: &DeviceKey) -> io::Result<DeviceState> {
        if self.broken_disk.get() {
            return Err(io::Error::other("injected disk failure"));
        }
        self.loads.set(self.loads.get() + 1);
        Ok(self.state(key))
    }

    fn version_floor(&self, _tenant: crate::id::TenantId) -> Option<crate::device::VersionFloor> {
        self.floor.get()
    }
}

/// A clock that advances only when the test advances it.
#[derive(Default)]
pub struct ManualClock(std::sync::atomic::AtomicU64);

impl ManualClock {
    pub fn advance(&self, millis: u64) {
        self.0.fetch_add(millis, std::sync::atomic::Ordering::Relaxed);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        Timestamp(1_700_000_000_000).plus_millis(self.monotonic_ms())
    }

    fn monotonic_ms(&self) -> u64 {
        self.0.load(std::sync::atomic::Ordering::Relaxed)
    }
}
