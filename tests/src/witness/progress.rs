//! Live counters of a running fleet, shared between its threads and the test.
//!
//! All counters except `connected` are monotonic. The checkers do not use them.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

pub struct WitnessProgress {
    pub started: Instant,
    pub connected: AtomicU64,
    pub published: AtomicU64,
    pub acknowledged: AtomicU64,
    pub twin_acknowledged: AtomicU64,
    pub refused: AtomicU64,
    /// Messages dropped because the window was full when they were due ([`super::WitnessLoad::Shed`]).
    pub dropped: AtomicU64,
    pub reconnects: AtomicU64,
    /// CONNACKs that real devices treat as permanent rejections.
    pub permanent_rejections: AtomicU64,
    /// Latencies are recorded while this is non-zero; changing the value resets the histogram.
    pub measurement: AtomicU32,
    shards: Vec<ShardAckGaps>,
}

/// Time of a shard's last acknowledgement and its longest gap since `reset_gaps`, in µs.
#[derive(Default)]
struct ShardAckGaps {
    last: AtomicU64,
    longest: AtomicU64,
}

impl WitnessProgress {
    pub(crate) fn new(shards: u16) -> Self {
        Self {
            started: Instant::now(),
            connected: AtomicU64::new(0),
            published: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            twin_acknowledged: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            reconnects: AtomicU64::new(0),
            permanent_rejections: AtomicU64::new(0),
            measurement: AtomicU32::new(0),
            shards: (0..shards).map(|_| ShardAckGaps::default()).collect(),
        }
    }

    pub fn read(counter: &AtomicU64) -> u64 {
        counter.load(Ordering::Relaxed)
    }

    pub(crate) fn add(counter: &AtomicU64, amount: u64) {
        counter.fetch_add(amount, Ordering::Relaxed);
    }

    pub(crate) fn shard_acknowledged(&self, shard: u16, now: Duration) {
        if let Some(clock) = self.shards.get(usize::from(shard)) {
            let now = micros(now);
            let before = clock.last.swap(now, Ordering::Relaxed);
            if before != 0 {
                clock.longest.fetch_max(now.saturating_sub(before), Ordering::Relaxed);
            }
        }
    }

    /// Restarts gap measurement from each shard's last acknowledgement.
    pub fn reset_gaps(&self) {
        for clock in &self.shards {
            clock.longest.store(0, Ordering::Relaxed);
        }
    }

    /// Returns the longest time without an acknowledgement for each shard, including the current gap. Accurate under
    /// closed-loop load; otherwise the resolution is the shard's message interval.
    /// `None` means that the shard has no device of this fleet.
    pub fn shard_gaps(&self) -> Vec<Option<Duration>> {
        let now = micros(self.started.elapsed());
        let gap = |clock: &ShardAckGaps| {
            let last = clock.last.load(Ordering::Relaxed);
            let open = now.saturating_sub(last);
            (last != 0).then(|| Duration::from_micros(clock.longest.load(Ordering::Relaxed).max(open)))
        };
        self.shards.iter().map(gap).collect()
    }
}

fn micros(at: Duration) -> u64 {
    u64::try_from(at.as_micros()).unwrap_or(u64::MAX).max(1)
}
