//! The log writer thread, which turns everything queued into one write and one sync (group commit).
//!
//! There is no timer: the queue grows during a sync, so batches grow with load, and a single client's write starts
//! immediately. The first failure is permanent, because a second fsync after a failed one may report success for
//! dropped pages. The exception is a full disk, where the write is retried.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cluster_base::fatal::{FatalError, OnFatal};
use cluster_base::faults::DiskFaults;

use super::batch::{self, LogMark, SegmentBatch, SegmentChange, SegmentPosition};
use super::files::{SegmentDirectory, SegmentFile};
use super::queue::{LogWriteQueue, QueuedLogOp};
use super::roll::RelocationQueue;
use crate::disk_space::{self, HasSpace};
use crate::encryption::ValueCipher;
use crate::{LogOp, LogRecord};

/// Called with the reason when the store fails permanently. The process then exits.
pub type LogFailureHandler = Box<dyn Fn(FatalError) + Send + Sync>;

const WRITE_FAILED: &str = "log write failed";
/// Capacity of the write buffer retained between writes. Larger writes are rare.
const BUFFER_RETAINED_BYTES: usize = 1 << 20;

/// Writes the queued operations of a [`super::SegmentLog`].
pub struct SegmentWriter {
    pub(super) dir: Arc<dyn SegmentDirectory>,
    pub(super) queue: Arc<LogWriteQueue>,
    pub(super) fatal: OnFatal,
    pub(super) faults: Option<Arc<dyn DiskFaults>>,
    pub(super) has_space: HasSpace,
    pub(super) probe_interval: Option<Duration>,
    pub(super) skip_fsync: bool,
    pub(super) skip_vote_fsync: bool,
    pub(super) salt: u32,
    pub(super) cipher: ValueCipher,
    /// The current segment; `None` before the first one is created.
    pub(super) file: Option<Arc<dyn SegmentFile>>,
    /// The position of the next write and the total number of changes.
    pub(super) end: LogMark,
    /// The durable position, which the next write records in its header.
    pub(super) synced: SegmentPosition,
    /// Entries to relocate so that an old segment can be recycled.
    pub(super) to_relocate: RelocationQueue,
    pub(super) buffer: Vec<u8>,
    pub(super) has_reported_failure: bool,
}

#[derive(Default)]
pub(super) struct WriteOutcome {
    synced: bool,
    took_us: u64,
    changes: Vec<SegmentChange>,
}

impl SegmentWriter {
    /// Writes on the calling thread until the log is closed.
    pub(super) fn run(mut self) {
        let guard = FailOnPanic {
            queue: self.queue.clone(),
            fatal: self.fatal.clone(),
        };
        while let Some(items) = self.queue.take(self.probe_interval) {
            let outcome = self.execute(&items);
            self.complete(items, outcome);
        }
        self.final_sync();
        drop(guard);
    }

    /// Writes as a task until the log is closed, for a [`SegmentDirectory`] whose calls return before their I/O has
    /// completed. `io_completed` waits for the calls made so far.
    pub async fn run_async(mut self, mut io_completed: impl AsyncFnMut()) {
        while let Some(items) = self.queue.take_async(self.probe_interval).await {
            let outcome = self.execute(&items);
            io_completed().await;
            self.complete(items, outcome);
        }
        // No final sync: it would report the log as durable before the I/O has completed.
    }

    /// Writes `items`, or probes the disk if there is nothing to write.
    fn execute(&mut self, items: &[QueuedLogOp]) -> io::Result<WriteOutcome> {
        let is_idle = items.is_empty() && !self.queue.lock().is_rewriting();
        if is_idle {
            self.probe().map(|()| WriteOutcome::default())
        } else {
            self.write_when_space_available(items)
        }
    }

    /// Publishes the outcome of a write and calls its completions.
    fn complete(&mut self, items: Vec<QueuedLogOp>, outcome: io::Result<WriteOutcome>) {
        let fatal_error = outcome
            .as_ref()
            .err()
            .map(|error| FatalError::from_error(WRITE_FAILED, error));
        let failure = self.publish(&items, outcome);
        if let (Some(fatal), false) = (fatal_error, self.has_reported_failure) {
            self.has_reported_failure = true;
            (self.fatal)(fatal);
        }
        for item in items {
            (item.done)(
                failure
                    .as_ref()
                    .map_or(Ok(()), |reason| Err(io::Error::other(reason.clone()))),
            );
        }
    }

    /// Rewrites the last byte of the log with its own value and syncs it. That reaches the device, which an fsync
    /// without dirty pages need not, and leaves the file as it was. A failure is final, as for any write.
    fn probe(&self) -> io::Result<()> {
        let last = u64::from(self.end.up_to.offset).checked_sub(1);
        let (Some(file), Some(offset)) = (&self.file, last) else {
            return Ok(());
        };
        let has_failed = self.queue.lock().failed.is_some();
        let mut byte = [0];
        // A full disk is reported as its own health issue, and the scrub reports unreadable sectors.
        if has_failed || !(self.has_space)() || file.read_at(&mut byte, offset).is_err() {
            return Ok(());
        }
        let faults = self.faults.as_ref().filter(|faults| faults.is_active());
        let rewrite = || -> io::Result<()> {
            faults.map_or(Ok(()), |faults| faults.before_write())?;
            file.write_at(&byte, offset)?;
            faults.map_or(Ok(()), |faults| faults.before_sync())?;
            file.sync().map_err(disk_space::permanent)
        };
        match rewrite() {
            Err(error) if disk_space::is_full(&error) => Ok(()),
            outcome => outcome,
        }
    }

    /// Syncs the commit hints, which were written without a sync, so that the whole log counts as durable at shutdown.
    fn final_sync(&mut self) {
        let Some(file) = self.file.as_ref().filter(|_| self.queue.lock().failed.is_none()) else {
            return;
        };
        match file.sync() {
            Ok(()) => self.queue.lock().durable = self.end,
            Err(error) => tracing::warn!(%error, "failed to sync the log's last commit hints"),
        }
    }

    /// Publishes a write to readers and updates the counters. Returns the failure reason if the store has failed.
    fn publish(&self, items: &[QueuedLogOp], outcome: io::Result<WriteOutcome>) -> Option<String> {
        let mut state = self.queue.lock();
        state.writing.clear();
        state.writing_since = None;
        match outcome {
            Ok(written) if state.failed.is_none() => {
                state.counters.fsyncs += u64::from(written.synced);
                state.counters.ops += items.len() as u64;
                state.counters.bytes += items.iter().map(|item| item.op.payload_bytes() as u64).sum::<u64>();
                state.counters.sync_us += written.took_us;
                written.changes.into_iter().for_each(|change| state.index.apply(change));
                assert!(
                    state.counters.ops <= state.counters.submitted,
                    "a log operation was written twice"
                );
                if written.synced {
                    assert!(
                        state.durable.changes <= self.end.changes,
                        "the durable end of the log moved back"
                    );
                    state.durable = self.end;
                }
            }
            Ok(_) => {}
            Err(error) if state.failed.is_none() => state.failed = Some(format!("{WRITE_FAILED}: {error}")),
            Err(_) => {}
        }
        state.failed.clone()
    }

    fn write_when_space_available(&mut self, items: &[QueuedLogOp]) -> io::Result<WriteOutcome> {
        let mut waiting = disk_space::DiskFullWait::new("log");
        loop {
            while !(self.has_space)() && !self.queue.is_closing() {
                waiting.pause();
            }
            match self.write(items) {
                Err(error) if disk_space::is_full(&error) && !self.queue.is_closing() => waiting.pause(),
                outcome => return outcome,
            }
        }
    }

    fn write(&mut self, items: &[QueuedLogOp]) -> io::Result<WriteOutcome> {
        if let Some(reason) = self.queue.lock().failed.clone() {
            return Err(io::Error::other(reason));
        }
        self.advance_rewrite()?;
        let required = batch::BATCH_OVERHEAD_MAX
            + items
                .iter()
                .map(|item| batch::encoded_size_max(&item.op))
                .sum::<usize>();
        if self.end.up_to.offset as usize + required > self.dir.segment_bytes() {
            self.roll()?;
        }
        let mut batch = SegmentBatch::new(std::mem::take(&mut self.buffer), self.end.up_to);
        // Relocate first, because the queued operations may truncate or purge the same entries.
        let has_relocated = self.relocate_entries(&mut batch)?;
        for item in items {
            batch.push(&item.op, &self.cipher);
        }
        if batch.is_empty() {
            return Ok(WriteOutcome::default());
        }
        let sync = has_relocated || items.iter().any(|item| self.needs_sync(&item.op));
        self.put(batch, sync)
    }

    /// Appends a batch to the current segment.
    pub(super) fn put(&mut self, batch: SegmentBatch, sync: bool) -> io::Result<WriteOutcome> {
        assert!(self.synced <= self.end.up_to, "a write would overwrite synced log data");
        let mark = LogMark {
            up_to: self.synced,
            changes: self.end.changes,
        };
        let (mut bytes, changes) = batch.finish(mark, self.salt);
        let file = self
            .file
            .as_ref()
            .expect("the first segment is created before any write");
        let watch = Stopwatch::start();
        let faults = self.faults.as_ref().filter(|faults| faults.is_active());
        if let Some(faults) = faults {
            faults.before_write()?;
        }
        file.write_at(&bytes, self.end.up_to.offset.into())?;
        if sync {
            if let Some(faults) = faults {
                faults.before_sync()?;
            }
            file.sync().map_err(disk_space::permanent)?;
        }
        let took_us = watch.micros();
        self.end.up_to.offset += bytes.len() as u32;
        self.end.changes += changes.len() as u64;
        if sync {
            let seconds = took_us as f64 / 1e6;
            metrics::histogram!("holdfast_log_sync_seconds").record(seconds);
            metrics::histogram!("holdfast_stage_seconds", "stage" => "fsync").record(seconds);
            self.synced = self.end.up_to;
        }
        bytes.clear();
        bytes.shrink_to(BUFFER_RETAINED_BYTES);
        self.buffer = bytes;
        Ok(WriteOutcome {
            synced: sync,
            took_us,
            changes,
        })
    }

    fn needs_sync(&self, op: &LogOp) -> bool {
        #[cfg(feature = "planted")]
        if matches!(op, LogOp::Append { .. }) && actor_types::planted::is(actor_types::planted::Planted::AckBeforeFsync)
        {
            return false;
        }
        let skipped = match op {
            LogOp::Append { .. } => self.skip_fsync,
            LogOp::Put {
                record: LogRecord::Vote,
                ..
            } => self.skip_vote_fsync,
            _ => false,
        };
        op.needs_sync() && !skipped
    }
}

/// Fails the store if a completion panics. Otherwise every later submitter would wait forever.
struct FailOnPanic {
    queue: Arc<LogWriteQueue>,
    fatal: OnFatal,
}

impl Drop for FailOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.queue
                .lock()
                .failed
                .get_or_insert_with(|| "the log writer panicked".into());
            // Drop the callbacks without calling them, so that no caller gets a result or waits forever.
            drop(self.queue.abandon());
            (self.fatal)(FatalError::transient("the log writer panicked"));
        }
    }
}

/// Times disk writes for metrics only, so it does not need the injected clock.
struct Stopwatch(std::time::Instant);

impl Stopwatch {
    #[allow(clippy::disallowed_methods)]
    fn start() -> Self {
        Self(std::time::Instant::now())
    }

    fn micros(&self) -> u64 {
        u64::try_from(self.0.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}
