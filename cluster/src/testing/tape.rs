//! In-memory stores that record every write in order, so that a test can examine every possible crash point.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use actors::id::ShardId;
use bytes::Bytes;

use crate::storage::memory::{MemoryLog, MemoryState};
use crate::storage::{DurableCallback, LogCounters, LogOp, LogRecord, LogStore, StateBatch, StateStore, StateView};

#[derive(Clone, Debug)]
pub enum StoreEvent {
    State(StateBatch),
    /// The first `batches` batches are durable.
    Flushed {
        batches: usize,
    },
    Log(LogOp),
}

#[derive(Default)]
pub struct WriteRecorder {
    events: Mutex<Vec<StoreEvent>>,
}

impl WriteRecorder {
    pub fn events(&self) -> Vec<StoreEvent> {
        self.events.lock().unwrap().clone()
    }

    pub fn len(&self) -> usize {
        self.events.lock().unwrap().len()
    }
}

#[derive(Default)]
pub struct RecordingState {
    pub inner: MemoryState,
    pub recorder: Arc<WriteRecorder>,
    /// A test holds this lock to block flushes.
    pub flush_gate: Mutex<()>,
}

impl StateStore for RecordingState {
    fn write(&self, batch: StateBatch) -> io::Result<()> {
        let mut events = self.recorder.events.lock().unwrap();
        self.inner.write(batch.clone())?;
        events.push(StoreEvent::State(batch));
        Ok(())
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        StateStore::get(&self.inner, key)
    }

    fn view(&self) -> Box<dyn StateView> {
        self.inner.view()
    }

    fn flush(&self) -> io::Result<()> {
        let batches = {
            let events = self.recorder.events.lock().unwrap();
            events
                .iter()
                .filter(|event| matches!(event, StoreEvent::State(_)))
                .count()
        };
        let gate = self.flush_gate.lock().unwrap();
        self.inner.flush()?;
        drop(gate);
        self.recorder
            .events
            .lock()
            .unwrap()
            .push(StoreEvent::Flushed { batches });
        Ok(())
    }

    fn unflushed_bytes(&self) -> u64 {
        self.inner.unflushed_bytes()
    }
}

pub struct RecordingLog {
    pub inner: MemoryLog,
    pub recorder: Arc<WriteRecorder>,
}

impl RecordingLog {
    pub fn new(recorder: Arc<WriteRecorder>) -> Self {
        let inner = MemoryLog::new();
        Self { inner, recorder }
    }
}

impl LogStore for RecordingLog {
    fn submit(&self, op: LogOp, done: DurableCallback) {
        self.recorder.events.lock().unwrap().push(StoreEvent::Log(op.clone()));
        self.inner.submit(op, done);
    }
    fn entries(&self, shard: ShardId, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        self.inner.entries(shard, range, bytes_max)
    }
    fn last_index(&self, shard: ShardId) -> io::Result<Option<u64>> {
        self.inner.last_index(shard)
    }
    fn record(&self, shard: ShardId, record: LogRecord) -> io::Result<Option<Bytes>> {
        self.inner.record(shard, record)
    }
    fn durable_changes(&self) -> u64 {
        self.inner.durable_changes()
    }
    fn counters(&self) -> LogCounters {
        self.inner.counters()
    }
    fn close(&self) {
        self.inner.close();
    }
}

/// A node's stores after a power failure.
pub struct CrashImage {
    pub state: Arc<MemoryState>,
    pub log: Arc<MemoryLog>,
    /// Number of events recorded before the crash.
    pub at: usize,
    /// Number of state batches that had reached the disk.
    pub batches: usize,
}

/// Yields every crash state of a recorded run: after each event, with the minimum and maximum state that could be on
/// disk. `is_selected` filters the crash points.
pub fn crash_images<'a>(
    events: &'a [StoreEvent],
    is_selected: impl Fn(usize) -> bool + 'a,
) -> impl Iterator<Item = CrashImage> + 'a {
    let mut progress = Vec::with_capacity(events.len());
    let (mut written, mut flushed) = (0, 0);
    for event in events {
        match event {
            StoreEvent::State(_) => written += 1,
            StoreEvent::Flushed { batches } => flushed = flushed.max(*batches),
            StoreEvent::Log(_) => {}
        }
        progress.push((flushed, written));
    }
    let crash_points = progress.into_iter().enumerate();
    crash_points
        .filter(move |(at, _)| is_selected(*at))
        .flat_map(move |(at, (flushed, written))| {
            let mut surviving = vec![flushed, written];
            surviving.dedup();
            surviving
                .into_iter()
                .map(move |batches| crash_image(events, at + 1, batches))
        })
}

fn crash_image(events: &[StoreEvent], at: usize, batches: usize) -> CrashImage {
    let (state, log) = (MemoryState::new(), MemoryLog::new());
    let mut left = batches;
    for event in &events[..at] {
        match event {
            StoreEvent::State(batch) if left > 0 => {
                left -= 1;
                state.write(batch.clone()).unwrap();
            }
            StoreEvent::Log(op) => log.submit(op.clone(), Box::new(|done| done.unwrap())),
            _ => {}
        }
    }
    state.flush().unwrap();
    CrashImage {
        state: Arc::new(state),
        log: Arc::new(log),
        at,
        batches,
    }
}

/// The entries of a recorded log as they were last appended, purged or not.
pub fn appended(events: &[StoreEvent]) -> BTreeMap<u64, Bytes> {
    let mut entries = BTreeMap::new();
    for event in events {
        match event {
            StoreEvent::Log(LogOp::Append {
                first_index,
                entries: new,
                ..
            }) => entries.extend((*first_index..).zip(new.iter().cloned())),
            StoreEvent::Log(LogOp::Truncate { last_kept, .. }) => {
                let from = last_kept.map_or(0, |surviving| surviving + 1);
                entries.split_off(&from);
            }
            _ => {}
        }
    }
    entries
}
