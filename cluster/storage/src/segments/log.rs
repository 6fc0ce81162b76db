//! The segment-based log store, which appends the votes and entries of all shards to one log.
//!
//! It does not interpret entries or decide when they are purged.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fs, io};

use actor_types::id::ShardId;
use bytes::Bytes;
use cluster_base::faults::DiskFaults;

use super::batch::EntryLocation;
use super::files::{LogDirectory, SegmentDirectory, SegmentFile};
use super::overlay::{self, PendingOverlay};
use super::queue::{LogQueueState, LogWriteQueue};
use super::recover::{self, RecoveredLog};
use super::roll::{RelocationQueue, SEGMENT_SLACK};
use super::shredder::{SegmentDeleter, SPENT};
use super::writer::{LogFailureHandler, SegmentWriter};
use crate::corruption_detection::unreadable;
use crate::disk_space::{self, HasSpace};
use crate::encryption::{self, ValueCipher};
use crate::{sealed, DurableCallback, LogCounters, LogOp, LogRecord, LogStore, LogUsage, StorageOpenError};

#[derive(Clone)]
pub struct LogOptions {
    /// The directory was used before, so an empty one is rejected: its votes would be lost.
    pub must_exist: bool,
    /// Checksum salt. Unknown to clients, and constant for a directory.
    pub salt: u32,
    pub cipher: ValueCipher,
    /// Skips the sync of writes that only append. Exists to verify that the power failure test detects this.
    pub skip_fsync: bool,
    /// Likewise skips the sync of writes that contain only votes.
    pub skip_vote_fsync: bool,
    pub faults: Option<Arc<dyn DiskFaults>>,
    pub has_space: HasSpace,
    /// The size of the disk, which limits the size of segments.
    pub disk_bytes: u64,
    /// Idle time after which the writer probes the disk, so that a hung disk shows in [`LogStore::unsynced_age`].
    pub probe_interval: Option<Duration>,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            must_exist: false,
            salt: 0,
            cipher: ValueCipher::default(),
            skip_fsync: false,
            skip_vote_fsync: false,
            disk_bytes: u64::MAX,
            faults: None,
            has_space: disk_space::unmonitored(),
            probe_interval: None,
        }
    }
}

pub struct SegmentLog {
    queue: Arc<LogWriteQueue>,
    cipher: ValueCipher,
    salt: u32,
    segment_bytes: u64,
    faults: Option<Arc<dyn DiskFaults>>,
    writer: Mutex<Option<JoinHandle<()>>>,
    shredder: Option<SegmentDeleter>,
}

impl SegmentLog {
    /// Opens the log in `dir`, creating it if missing, and reads it completely so that corruption is detected before
    /// this replica votes. `fatal` is called at most once, from the writer thread.
    ///
    /// # Errors
    /// `Corrupt` if durable data is corrupt or missing. A write torn by a crash was never acknowledged and is dropped.
    pub fn open(dir: &Path, options: LogOptions, fatal: LogFailureHandler) -> Result<Self, StorageOpenError> {
        let disk = |source| StorageOpenError::Disk {
            dir: dir.to_owned(),
            source,
        };
        fs::create_dir_all(dir.join(SPENT)).map_err(disk)?;
        let (mut log, writer) = Self::open_in(Arc::new(LogDirectory::new(dir, options.disk_bytes)), options, fatal)?;
        log.shredder = Some(SegmentDeleter::start(dir).map_err(disk)?);
        let thread = std::thread::Builder::new()
            .name("log-writer".into())
            .spawn(move || writer.run())
            .map_err(disk)?;
        log.writer = Mutex::new(Some(thread));
        Ok(log)
    }

    /// Like [`Self::open`], but starts no thread: the caller must run the writer.
    pub fn open_in(
        dir: Arc<dyn SegmentDirectory>,
        options: LogOptions,
        fatal: LogFailureHandler,
    ) -> Result<(Self, SegmentWriter), StorageOpenError> {
        let disk = |source| StorageOpenError::Disk {
            dir: dir.path().to_owned(),
            source,
        };
        let found = recover::recover(&*dir, options.salt)?;
        if found.is_none() && options.must_exist {
            return Err(StorageOpenError::Corrupt {
                dir: dir.path().to_owned(),
                reason: "its files are missing".into(),
            });
        }
        let is_new = found.is_none();
        let mut writer = writer(dir.clone(), &options, found.unwrap_or_default(), fatal).map_err(disk)?;
        if is_new {
            writer.roll().map_err(disk)?;
        }
        let log = Self {
            queue: writer.queue.clone(),
            segment_bytes: dir.segment_bytes() as u64,
            salt: options.salt,
            cipher: options.cipher.clone(),
            faults: options.faults,
            writer: Mutex::default(),
            shredder: None,
        };
        Ok((log, writer))
    }
}

fn writer(
    dir: Arc<dyn SegmentDirectory>,
    options: &LogOptions,
    found: RecoveredLog,
    fatal: LogFailureHandler,
) -> io::Result<SegmentWriter> {
    let end = found.end;
    let queue = LogWriteQueue::new(found);
    let mut last = None;
    for segment in dir.segments()? {
        let file = dir.open(segment)?;
        last = Some(file.clone());
        queue.lock().files.insert(segment, file);
    }
    Ok(SegmentWriter {
        dir,
        queue: Arc::new(queue),
        fatal: fatal.into(),
        faults: options.faults.clone(),
        has_space: options.has_space.clone(),
        probe_interval: options.probe_interval,
        skip_fsync: options.skip_fsync,
        skip_vote_fsync: options.skip_vote_fsync,
        salt: options.salt,
        cipher: options.cipher.clone(),
        file: last,
        end,
        synced: end.up_to,
        to_relocate: RelocationQueue::new(),
        buffer: Vec::new(),
        has_reported_failure: false,
    })
}

impl LogStore for SegmentLog {
    fn submit(&self, op: LogOp, done: DurableCallback) {
        self.queue(op, done);
        self.wake();
    }

    fn queue(&self, op: LogOp, done: DurableCallback) {
        if let Err(done) = self.queue.push(op, done) {
            done(Err(io::Error::other("the log store is closed")));
        }
    }

    fn wake(&self) {
        self.queue.wake();
    }

    fn entries(&self, shard: ShardId, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        self.before_read()?;
        loop {
            let state = self.queue.lock();
            ensure_not_failed(&state.failed)?;
            let Some((first, last)) = state.extents.get(&shard).and_then(|extent| extent.present) else {
                return Ok(Vec::new());
            };
            let range = range.start.max(first)..range.end.min(last.saturating_add(1));
            if range.is_empty() {
                return Ok(Vec::new());
            }
            let overlay = PendingOverlay::of(&state.pending(shard));
            let written = range.start..range.end.min(overlay.first_index()).max(range.start);
            let located = LocatedEntries::of(&state, shard, written, bytes_max);
            drop(state);
            let read = located.read(shard, &self.cipher);
            // A segment that was recycled during the read may contain anything; retry in that case.
            if located.segments_exist(&self.queue.lock()) {
                return overlay::collect(read?, &overlay, shard, range, bytes_max);
            }
        }
    }

    fn last_index(&self, shard: ShardId) -> io::Result<Option<u64>> {
        let state = self.queue.lock();
        ensure_not_failed(&state.failed)?;
        let present = state.extents.get(&shard).and_then(|extent| extent.present);
        Ok(present.map(|(_, last)| last))
    }

    fn record(&self, shard: ShardId, record: LogRecord) -> io::Result<Option<Bytes>> {
        self.before_read()?;
        let state = self.queue.lock();
        ensure_not_failed(&state.failed)?;
        let pending = overlay::pending_record(&state.pending(shard), record);
        Ok(pending.unwrap_or_else(|| state.index.record(shard, record)))
    }

    fn check_files(&self) -> io::Result<()> {
        self.before_read()?;
        loop {
            let (files, durable) = {
                let state = self.queue.lock();
                (state.files.clone(), state.durable.up_to)
            };
            let checked = recover::check(&files, durable, self.salt);
            let oldest = |files: &BTreeMap<u32, Arc<dyn SegmentFile>>| files.keys().next().copied();
            // The oldest segment may be recycled during the check; retry in that case.
            if checked.is_ok() || oldest(&files) == oldest(&self.queue.lock().files) {
                return checked;
            }
        }
    }

    fn start_rewrite(&self) {
        self.queue.request_rewrite();
    }

    fn is_rewriting(&self) -> bool {
        let state = self.queue.lock();
        let (is_rewriting, below) = (state.is_rewriting(), state.rewrite_below);
        drop(state);
        is_rewriting
            || self
                .shredder
                .as_ref()
                .is_some_and(|shredder| shredder.has_segment_below(below))
    }

    fn usage(&self) -> LogUsage {
        let state = self.queue.lock();
        let filled = state.index.live().div_ceil(self.segment_bytes);
        LogUsage {
            bytes: state.index.bytes_by_shard(),
            has_excess_files: state.files.len() as u64 > SEGMENT_SLACK + 4 * filled,
            has_spare_files: state.files.len() as u64 > SEGMENT_SLACK + 3 * filled / 2,
        }
    }

    fn shrink(&self) {
        self.queue.request_shrink();
    }

    fn durable_changes(&self) -> u64 {
        self.queue.lock().durable.changes
    }

    fn unsynced_age(&self) -> Duration {
        let since = self.queue.lock().writing_since;
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn counters(&self) -> LogCounters {
        self.queue.lock().counters
    }

    fn properties(&self) -> Vec<(&'static str, String)> {
        let state = self.queue.lock();
        let segments: Vec<_> = state
            .files
            .keys()
            .map(|segment| (segment, state.index.live_in(*segment)))
            .collect();
        vec![
            ("live entry bytes per segment", format!("{segments:?}")),
            ("durable up to", format!("{:?}", state.durable)),
        ]
    }

    fn close(&self) {
        self.queue.close();
        // A completion that drops the last handle runs on the writer thread, which cannot join itself.
        if self.queue.on_writer_thread() {
            return;
        }
        let thread = self.writer.lock().expect("lock is not poisoned").take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the log writer panicked");
        }
    }
}

impl SegmentLog {
    fn before_read(&self) -> io::Result<()> {
        let faults = self.faults.as_ref();
        faults.map_or(Ok(()), |faults| faults.before_read()).map_err(unreadable)
    }
}

impl Drop for SegmentLog {
    fn drop(&mut self) {
        self.close();
    }
}

/// Locations of written entries, with their segment files.
struct LocatedEntries(Vec<(u64, EntryLocation, Arc<dyn SegmentFile>)>);

impl LocatedEntries {
    fn of(state: &LogQueueState, shard: ShardId, range: Range<u64>, bytes_max: usize) -> Self {
        let locations = state.index.locations(shard, range, bytes_max).into_iter();
        let found = locations
            .filter_map(|(index, location)| Some((index, location, state.files.get(&location.at.segment)?.clone())));
        Self(found.collect())
    }

    fn read(&self, shard: ShardId, cipher: &ValueCipher) -> io::Result<Vec<(u64, Bytes)>> {
        let read = self.0.iter().map(|(index, location, file)| {
            let mut sealed = vec![0; location.len as usize];
            file.read_at(&mut sealed, location.at.offset.into())
                .map_err(unreadable)?;
            match cipher.decode(&super::batch::entry_context(shard, *index), &sealed) {
                Ok(Cow::Owned(entry)) => Ok((*index, entry.into())),
                Ok(Cow::Borrowed(_)) => Ok((*index, Bytes::from(sealed).slice(sealed::OVERHEAD..))),
                Err(error) if encryption::is_missing_key(&error) => Err(error),
                Err(error) => Err(overlay::corrupt_entry(shard, *index, &error)),
            }
        });
        read.collect()
    }

    fn segments_exist(&self, state: &LogQueueState) -> bool {
        self.0
            .iter()
            .all(|(_, location, _)| state.files.contains_key(&location.at.segment))
    }
}

fn ensure_not_failed(failed: &Option<String>) -> io::Result<()> {
    match failed {
        Some(reason) => Err(io::Error::other(reason.clone())),
        None => Ok(()),
    }
}
