//! A node's simulated disk: the log's files, the state store, and a directory for the small files that are always
//! synced when they are written.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::Arc;
use std::{fs, io};

use actors::edge::EdgeQueue;
use actors::id::{host_of, REJOIN_ID_STEP};
use cluster::keys;
use cluster::state_kinds::RowKind;
use cluster::storage::memory::MemoryState;
use cluster::storage::reserve::DiskSpace;
use cluster::storage::{StateBatch, StateOp, StateStore};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::Rng;

use super::log_files::LogFiles;
use super::time::sleep_ms;

/// Small, because the node allocates a fortieth of it as a real file.
const DISK_BYTES: u64 = 16 << 20;
/// Never used up, because a write to a full disk blocks its thread. It is below the watermark at which a node stops
/// accepting anything but deletions.
const FREE_BYTES_MIN: u64 = DISK_BYTES / 50;
/// What a tight disk has beside the room for its state: the node's watermark, and space for the log.
const OVERHEAD_BYTES: u64 = 3 << 20;
/// RocksDB flushes a memtable of this size by itself.
const MEMTABLE_BYTES: u64 = DISK_BYTES / 64;
/// Interval at which an operation checks whether a hung disk has recovered.
const HUNG_POLL_MS: u64 = 20;

/// The faults that currently affect a disk.
#[derive(Default)]
pub struct DiskCondition {
    pub added_latency_ms: AtomicU64,
    pub is_hung: AtomicBool,
    pub is_full: AtomicBool,
    used_bytes: AtomicU64,
}

impl DiskCondition {
    /// Waits for an operation that takes `latency_ms` on a healthy disk.
    pub async fn wait(&self, latency_ms: u64) {
        sleep_ms(latency_ms + self.added_latency_ms.load(Relaxed)).await;
        self.wait_while_hung().await;
    }

    pub async fn wait_while_hung(&self) {
        while self.is_hung.load(Relaxed) {
            sleep_ms(HUNG_POLL_MS).await;
        }
    }
}

/// The disk as one process uses it. The next process gets a copy, so the destructors of a killed process cannot write
/// to it.
#[derive(Clone)]
pub struct Disk {
    pub dir: PathBuf,
    pub log: LogFiles,
    pub state: Arc<MemoryState>,
    pub condition: Arc<DiskCondition>,
    node: u64,
    generation: u32,
}

impl Disk {
    pub fn new(node: u64, segment_bytes: usize) -> Self {
        let dir = directory(node, 0);
        fs::create_dir(&dir).expect("the working directory is writable");
        Self {
            dir,
            log: LogFiles::new(segment_bytes),
            state: Arc::default(),
            condition: Arc::default(),
            node,
            generation: 0,
        }
    }

    /// A new disk for the same machine. `number` must be unique on it.
    pub fn replacement(&self, number: u32, segment_bytes: usize) -> Self {
        Self::new(host_of(self.node) + REJOIN_ID_STEP * u64::from(number), segment_bytes)
    }

    /// A copy of a disk that no process uses.
    pub fn backup(&self, rng: &mut SmallRng) -> Self {
        let node = self.node + REJOIN_ID_STEP;
        copy_directory(&self.dir, &directory(node, 0)).expect("the working directory is writable");
        Self {
            dir: directory(node, 0),
            log: self.log.after_crash(false, rng),
            state: copy_state(&self.state).expect("the state is not corrupt"),
            condition: self.condition.clone(),
            node,
            generation: 0,
        }
    }

    /// Updates the free space. With `state_bytes_max`, other files take all the space that such a state does not need.
    pub fn measure(&self, state_bytes_max: Option<u64>) {
        if self.state.unflushed_bytes() >= MEMTABLE_BYTES && !self.condition.is_hung.load(Relaxed) {
            self.state.flush_some(usize::MAX);
        }
        let others = state_bytes_max.map_or(0, |bytes| DISK_BYTES.saturating_sub(bytes + OVERHEAD_BYTES));
        self.condition
            .used_bytes
            .store(others + self.state.stored_bytes() + self.log.stored_bytes(), Relaxed);
    }

    /// Loses a row of buffered telemetry, if the state has one. The damaged identity file starts the repair.
    pub fn damage_edge(&self, rng: &mut SmallRng) -> io::Result<()> {
        let queues = [EdgeQueue::High, EdgeQueue::Normal, EdgeQueue::Low].map(|queue| queue as u8);
        let mut rows = Vec::new();
        self.state.view().scan(&[], &[u8::MAX], &mut |key, _| {
            let queue = keys::after_kind(key, RowKind::OutboxRecords).and_then(|rest| rest.first());
            if queue.is_some_and(|queue| queues.contains(queue)) {
                rows.push(key.to_vec());
            }
            true
        })?;
        let lost = rows.choose(rng).map(|key| StateOp::Delete { key: key.clone() });
        self.state.write(StateBatch {
            ops: lost.into_iter().collect(),
        })?;
        self.state.flush()?;
        fs::write(self.dir.join("identity"), [0xa5; 64])
    }

    /// Returns the disk as the next process finds it, if the current one ends now.
    pub fn after_crash(&self, is_power_cut: bool, rng: &mut SmallRng) -> Self {
        let (node, generation) = (self.node, self.generation + 1);
        let dir = directory(node, generation);
        copy_directory(&self.dir, &dir).expect("the working directory is writable");
        // The state store has no write-ahead log, but may have flushed some batches in the background.
        if rng.random_bool(0.5) {
            self.state
                .flush_some(rng.random_range(0..=self.state.unflushed_batches()));
        }
        self.state.crash();
        Self {
            dir,
            log: self.log.after_crash(is_power_cut, rng),
            state: copy_state(&self.state).expect("the state is not corrupt"),
            condition: self.condition.clone(),
            node,
            generation,
        }
    }
}

impl DiskSpace for Disk {
    fn size(&self, _: &Path) -> io::Result<u64> {
        Ok(DISK_BYTES)
    }

    fn free(&self, _: &Path) -> io::Result<u64> {
        if self.condition.is_full.load(Relaxed) {
            return Ok(FREE_BYTES_MIN);
        }
        Ok(DISK_BYTES
            .saturating_sub(self.condition.used_bytes.load(Relaxed))
            .max(FREE_BYTES_MIN))
    }
}

/// Relative, so that no message or trace depends on the working directory.
fn directory(node: u64, generation: u32) -> PathBuf {
    format!("node-{node}.{generation}").into()
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &target)?
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

fn copy_state(state: &MemoryState) -> io::Result<Arc<MemoryState>> {
    let mut batch = StateBatch::default();
    state.view().scan(&[], &[u8::MAX], &mut |key, value| {
        let (key, value) = (key.to_vec(), value.to_vec());
        batch.ops.push(StateOp::Put { key, value });
        true
    })?;
    let copy = MemoryState::new();
    copy.write(batch)?;
    copy.flush()?;
    Ok(Arc::new(copy))
}
