//! The queue of operations waiting for the log writer, and the log state shared with readers.
//!
//! Limited by [`OPS_MAX`] and [`BYTES_MAX`], each of which may be exceeded by one operation per submitting thread.
//! Submitters block while the queue is full.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::thread::ThreadId;
use std::time::Duration;

use actor_types::id::ShardId;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::batch::LogMark;
use super::files::SegmentFile;
use super::index::SegmentIndex;
use super::recover::RecoveredLog;
use crate::extent::LogExtent;
use crate::{DurableCallback, LogCounters, LogOp};

/// Maximum number of queued operations: 64 for each of 1,024 shards.
pub const OPS_MAX: usize = 65_536;
/// Maximum number of queued bytes.
pub const BYTES_MAX: usize = 256 << 20;
/// Maximum number of operations per write.
pub const BATCH_OPS_MAX: usize = 4096;
/// Byte limit of one write, exceeded by at most one operation.
pub const BATCH_BYTES_MAX: usize = 8 << 20;

pub struct QueuedLogOp {
    pub op: Arc<LogOp>,
    pub done: DurableCallback,
}

#[derive(Default)]
pub struct LogQueueState {
    waiting: VecDeque<QueuedLogOp>,
    waiting_bytes: usize,
    /// Taken by the writer and not yet in the index.
    pub writing: Vec<Arc<LogOp>>,
    /// When the writer took them.
    pub writing_since: Option<Instant>,
    /// The index range of each shard once all queued operations are written.
    pub extents: BTreeMap<ShardId, LogExtent>,
    /// Index of the written entries.
    pub index: SegmentIndex,
    /// The current segments. A file removed from this map may be overwritten.
    pub files: BTreeMap<u32, Arc<dyn SegmentFile>>,
    /// The point up to which the log is durable.
    pub durable: LogMark,
    /// The reason for a permanent failure. Set once.
    pub failed: Option<String>,
    /// The writer must start a rewrite of all segments.
    pub is_rewrite_requested: bool,
    /// Segments below this number may contain erased data. They are emptied and deleted, never reused.
    pub rewrite_below: u32,
    closing: bool,
    /// The writer was woken, so the queued operations must be written without waiting for more.
    due: bool,
    pub counters: LogCounters,
}

impl LogQueueState {
    /// Operations of `shard` that are not in the index yet, in order.
    pub fn pending(&self, shard: ShardId) -> Vec<Arc<LogOp>> {
        let queued = self.waiting.iter().map(|item| &item.op);
        let all = self.writing.iter().chain(queued);
        all.filter(|op| op.shard() == shard).cloned().collect()
    }

    pub fn is_rewriting(&self) -> bool {
        self.is_rewrite_requested
            || self
                .files
                .keys()
                .next()
                .is_some_and(|oldest| *oldest < self.rewrite_below)
    }

    /// A rewrite needs writes even if no operation is queued.
    fn has_batch(&self) -> bool {
        (!self.waiting.is_empty() && (self.due || self.closing))
            || (self.is_rewriting() && !self.closing && self.failed.is_none())
    }

    fn is_full(&self) -> bool {
        self.waiting.len() >= OPS_MAX || self.waiting_bytes >= BYTES_MAX
    }
}

#[derive(Default)]
pub struct LogWriteQueue {
    state: Mutex<LogQueueState>,
    work: Condvar,
    /// Replaces `work` if the writer is a task.
    task_work: OnceLock<Notify>,
    not_full: Condvar,
    writer: OnceLock<ThreadId>,
}

impl LogWriteQueue {
    pub fn new(recovered: RecoveredLog) -> Self {
        let state = LogQueueState {
            extents: recovered.index.extents(),
            index: recovered.index,
            durable: recovered.end,
            ..LogQueueState::default()
        };
        Self {
            state: Mutex::new(state),
            ..Self::default()
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, LogQueueState> {
        self.state.lock().expect("lock is not poisoned")
    }

    pub fn on_writer_thread(&self) -> bool {
        self.writer.get() == Some(&std::thread::current().id())
    }

    /// Queues an operation, or returns `done` if the store is closed. The writer is not woken until [`Self::wake`].
    pub fn push(&self, op: LogOp, done: DurableCallback) -> Result<(), DurableCallback> {
        let mut state = self.lock();
        // The writer thread drains the queue, so it must never block on it.
        if !self.on_writer_thread() {
            while state.is_full() && !state.closing {
                state.due = true;
                self.work.notify_one();
                state = self.not_full.wait(state).expect("lock is not poisoned");
            }
        }
        if state.closing {
            return Err(done);
        }
        if state.failed.is_none() {
            state.failed = state.extents.entry(op.shard()).or_default().apply(&op).err();
        }
        state.counters.submitted += 1;
        state.waiting_bytes += op.payload_bytes();
        state.waiting.push_back(QueuedLogOp { op: Arc::new(op), done });
        Ok(())
    }

    /// Wakes the writer to write the queued operations.
    pub fn wake(&self) {
        let mut state = self.lock();
        if state.waiting.is_empty() || std::mem::replace(&mut state.due, true) {
            return;
        }
        drop(state);
        self.notify_writer();
    }

    pub fn request_rewrite(&self) {
        self.lock().is_rewrite_requested = true;
        self.notify_writer();
    }

    /// Like [`Self::request_rewrite`], but keeps the newest file.
    pub fn request_shrink(&self) {
        let mut state = self.lock();
        state.rewrite_below = state.files.keys().copied().fold(state.rewrite_below, u32::max);
        drop(state);
        self.notify_writer();
    }

    fn notify_writer(&self) {
        match self.task_work.get() {
            Some(work) => work.notify_one(),
            None => self.work.notify_one(),
        }
    }

    /// Blocks until there is a batch of operations to write. Returns `None` once the store is closed and drained, and
    /// a possibly empty batch if `idle_timeout` has elapsed.
    pub fn take(&self, idle_timeout: Option<Duration>) -> Option<Vec<QueuedLogOp>> {
        self.writer.get_or_init(|| std::thread::current().id());
        let mut state = self.lock();
        while !state.has_batch() {
            if state.closing {
                return None;
            }
            let Some(timeout) = idle_timeout else {
                state = self.work.wait(state).expect("lock is not poisoned");
                continue;
            };
            let woken = self.work.wait_timeout(state, timeout);
            let (guard, wait) = woken.expect("lock is not poisoned");
            state = guard;
            if wait.timed_out() && !state.due && !state.closing {
                return Some(self.take_idle_batch(state));
            }
        }
        Some(self.take_batch(state))
    }

    /// Like [`Self::take`], for a writer that is a task.
    pub async fn take_async(&self, idle_timeout: Option<Duration>) -> Option<Vec<QueuedLogOp>> {
        self.writer.get_or_init(|| std::thread::current().id());
        let work = self.task_work.get_or_init(Notify::new);
        let mut is_idle = false;
        loop {
            {
                let state = self.lock();
                if state.has_batch() {
                    return Some(self.take_batch(state));
                }
                if state.closing {
                    return None;
                }
                if is_idle {
                    return Some(self.take_idle_batch(state));
                }
            }
            match idle_timeout {
                Some(timeout) => is_idle = tokio::time::timeout(timeout, work.notified()).await.is_err(),
                None => work.notified().await,
            }
        }
    }

    /// Empty, so that the writer probes the disk, unless a queued operation causes a sync anyway.
    fn take_idle_batch(&self, mut state: MutexGuard<'_, LogQueueState>) -> Vec<QueuedLogOp> {
        if state.waiting.iter().any(|item| item.op.needs_sync()) {
            return self.take_batch(state);
        }
        state.writing_since = Some(Instant::now());
        Vec::new()
    }

    fn take_batch(&self, mut state: MutexGuard<'_, LogQueueState>) -> Vec<QueuedLogOp> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_OPS_MAX && bytes < BATCH_BYTES_MAX {
            let Some(item) = state.waiting.pop_front() else { break };
            bytes += item.op.payload_bytes();
            batch.push(item);
        }
        state.waiting_bytes -= bytes;
        // Remaining operations are written next without another wake-up.
        state.due = !state.waiting.is_empty();
        state.writing = batch.iter().map(|item| item.op.clone()).collect();
        state.writing_since = Some(Instant::now());
        drop(state);
        self.not_full.notify_all();
        batch
    }

    /// Closes the queue and returns the operations that will not be written.
    pub fn abandon(&self) -> VecDeque<QueuedLogOp> {
        self.close();
        std::mem::take(&mut self.lock().waiting)
    }

    pub fn is_closing(&self) -> bool {
        self.lock().closing
    }

    pub fn close(&self) {
        self.lock().closing = true;
        self.notify_writer();
        self.not_full.notify_all();
    }
}
