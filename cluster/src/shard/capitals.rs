//! A Bloom filter of a shard's device ids with capitals. It spares most searches for another spelling their seeks.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;

use actors::id::DeviceKey;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::background::BackgroundWorker;
use crate::keys::parse_device;
use crate::raft::machine::GroupShared;

/// 8 KiB. With 4,000 such ids in the shard, 6 % of the searches seek.
const WORDS: usize = 1_024;

/// The state machine adds new devices, and replaces the filter when it reloads its rows.
pub struct CapitalsFilter {
    words: Vec<AtomicU64>,
    is_complete: AtomicBool,
    is_scanning: AtomicBool,
}

impl Default for CapitalsFilter {
    fn default() -> Self {
        Self {
            words: (0..WORDS).map(|_| AtomicU64::new(0)).collect(),
            is_complete: AtomicBool::new(false),
            is_scanning: AtomicBool::new(false),
        }
    }
}

impl CapitalsFilter {
    /// Adds the id if it has capitals, and returns whether it has.
    pub fn add(&self, key: &DeviceKey) -> bool {
        let has_capitals = key.device.as_str().bytes().any(|byte| byte.is_ascii_uppercase());
        if has_capitals {
            let (word, bit) = self.position(key);
            word.fetch_or(bit, Ordering::SeqCst);
        }
        has_capitals
    }

    /// Runs [`Self::complete`] on `worker`, unless it is already queued.
    pub fn complete_later(self: &Arc<Self>, shared: Arc<GroupShared>, worker: &BackgroundWorker) {
        if self.is_scanning.swap(true, Ordering::SeqCst) {
            return;
        }
        let filter = self.clone();
        let is_queued = worker.run(move || {
            if let Err(error) = filter.complete(&shared) {
                tracing::debug!(%error, "failed to scan the device ids; the next search retries");
            }
            filter.is_scanning.store(false, Ordering::SeqCst);
        });
        if !is_queued {
            self.is_scanning.store(false, Ordering::SeqCst);
        }
    }

    /// Adds the stored devices, with a scan of all their rows.
    pub fn complete(&self, shared: &GroupShared) -> io::Result<()> {
        let space = shared.space();
        let (rows, view) = (space.devices(), shared.store.view());
        view.scan(&rows.from, &rows.to, &mut |key, _| {
            if let Some(device) = parse_device(key) {
                self.add(&device);
            }
            true
        })?;
        let is_current = !shared.is_stopped() && shared.space() == space;
        self.is_complete.store(is_current, Ordering::SeqCst);
        Ok(())
    }

    pub fn is_complete(&self) -> bool {
        self.is_complete.load(Ordering::SeqCst)
    }

    /// Whether certainly no device spells this id with capitals.
    pub fn excludes(&self, key: &DeviceKey) -> bool {
        let (word, bit) = self.position(key);
        self.is_complete() && (word.load(Ordering::SeqCst) & bit) == 0
    }

    fn position(&self, key: &DeviceKey) -> (&AtomicU64, u64) {
        let lowercase = key.device.as_str().to_ascii_lowercase();
        let hash = xxh3_64_with_seed(lowercase.as_bytes(), u64::from(key.tenant.0));
        (&self.words[(hash / 64) as usize % WORDS], 1 << (hash % 64))
    }
}
