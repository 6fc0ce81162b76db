//! Measures the telemetry of a node's replicas, and finds the time up to which it must be deleted to meet the size
//! limit (`docs/internals/adr/0115`).
//!
//! Both use the same views, so the result does not depend on how far trimming or compaction has come.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actors::id::ShardId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::packs;
use super::telemetry_sizes::{scan_devices, MeasuredReplica};
use crate::raft::machine::GroupShared;

/// A cutoff frees one part in this many of the limit, because each trim costs a state load and a log entry.
const STEP_DIVISOR: u64 = 16;
/// A cutoff must not apply to old messages that arrive much later, such as those of a tenant that moves here.
const CUTOFF_LIFETIME: Duration = Duration::from_secs(3600);
/// Maximum number of distinct times in a [`BytesByTime`].
const BUCKETS_MAX: usize = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeCutoff {
    /// Messages stored at or before this time are deleted.
    pub until: Timestamp,
    /// The limit is exceeded by more than a step, so trims are not spread over time.
    pub is_urgent: bool,
}

/// The latest cutoff that any replica of a shard has requested.
#[derive(Default)]
pub struct RequestedCutoff(Mutex<Option<(SizeCutoff, Instant)>>);

impl RequestedCutoff {
    pub fn advance(&self, cutoff: SizeCutoff) {
        let now = Instant::now();
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if current.is_none_or(|(known, ends)| ends <= now || known.until <= cutoff.until) {
            *current = Some((cutoff, now + CUTOFF_LIFETIME));
        }
    }

    pub fn get(&self) -> Option<SizeCutoff> {
        let (cutoff, ends) = (*self.0.lock().unwrap_or_else(PoisonError::into_inner))?;
        (Instant::now() < ends).then_some(cutoff)
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RetainedTelemetry {
    pub payload_bytes: u64,
    /// Bytes stored since the previous survey.
    pub added_bytes: u64,
    /// An upper bound of the bytes that are not counted yet.
    pub buffered_bytes: u64,
    pub oldest_at: Option<Timestamp>,
}

impl RetainedTelemetry {
    /// The time in which the free space, but at least one step, fills, if the previous survey was `interval` ago.
    pub fn time_to_fill(&self, bytes_max: u64, interval: Duration) -> Duration {
        let room = bytes_max
            .saturating_sub(self.payload_bytes + self.buffered_bytes)
            .max(bytes_max / STEP_DIVISOR);
        Duration::try_from_secs_f64(
            interval.as_secs_f64() * room as f64 / (self.added_bytes + self.buffered_bytes) as f64,
        )
        .unwrap_or(Duration::MAX)
    }
}

/// Reads the telemetry of several replicas. Its methods block.
pub struct TelemetrySurvey<'a> {
    retained: RetainedTelemetry,
    /// Empty unless the limit may be exceeded, because views keep compactions from returning space.
    replicas: Vec<MeasuredReplica>,
    bytes_max: u64,
    /// Once this returns `true`, the methods fail with `Interrupted`.
    is_cancelled: &'a dyn Fn() -> bool,
}

impl<'a> TelemetrySurvey<'a> {
    /// Skips stopped replicas. Buffered changes are written and counted only if the limit may be exceeded.
    pub fn measure(
        replicas: &[Arc<GroupShared>],
        bytes_max: u64,
        is_cancelled: &'a dyn Fn() -> bool,
    ) -> io::Result<Self> {
        let running = || replicas.iter().filter(|shared| !shared.is_stopped());
        let read = |with_buffered: bool| -> io::Result<Self> {
            let (mut retained, mut measured) = (RetainedTelemetry::default(), Vec::new());
            for shared in running() {
                let written = if with_buffered { shared.write_back() } else { Ok(()) };
                let replica = written.and_then(|()| MeasuredReplica::read(shared, is_cancelled));
                // It may have stopped in between.
                if !shared.is_stopped() {
                    let replica = replica?;
                    retained.payload_bytes += replica.payload_bytes;
                    retained.added_bytes += replica.added_bytes;
                    retained.oldest_at = retained.oldest_at.into_iter().chain(replica.oldest_at).min();
                    measured.extend(with_buffered.then_some(replica));
                }
            }
            Ok(Self {
                retained,
                replicas: measured,
                bytes_max,
                is_cancelled,
            })
        };
        let mut stored = read(false)?;
        let buffered_bytes: usize = running().map(|shared| shared.buffered_bytes()).sum();
        if stored.retained().payload_bytes + buffered_bytes as u64 <= bytes_max {
            stored.retained.buffered_bytes = buffered_bytes as u64;
            return Ok(stored);
        }
        let mut current = read(true)?;
        current.retained.added_bytes += stored.retained.added_bytes;
        Ok(current)
    }

    pub fn shards(&self) -> Vec<ShardId> {
        self.replicas.iter().map(|replica| replica.space.shard).collect()
    }

    pub fn retained(&self) -> RetainedTelemetry {
        self.retained
    }

    /// Returns the earliest cutoff that leaves a step of free space, if the limit is exceeded.
    pub fn cutoff(&self, now: Timestamp) -> io::Result<Option<SizeCutoff>> {
        let retained = self.retained();
        let excess = retained.payload_bytes.saturating_sub(self.bytes_max);
        let Some(oldest_at) = retained.oldest_at.filter(|_| excess > 0) else {
            return Ok(None);
        };
        let step = self.bytes_max / STEP_DIVISOR;
        let needed = excess + step;
        // At a constant rate, the first window suffices.
        let share = 1.25 * needed as f64 / retained.payload_bytes as f64;
        let mut window_ms = (now.0.saturating_sub(oldest_at.0) as f64 * share) as u64 + 1;
        loop {
            let end = oldest_at.plus_millis(window_ms).min(now);
            let found = self.oldest_bytes(needed, end)?;
            if found.is_complete() || end == now {
                return Ok(found.is_complete().then_some(SizeCutoff {
                    until: found.end,
                    is_urgent: excess > step,
                }));
            }
            window_ms *= 2;
        }
    }

    fn oldest_bytes(&self, needed: u64, end: Timestamp) -> io::Result<BytesByTime> {
        let mut found = BytesByTime::new(needed, end);
        for MeasuredReplica { space, view, .. } in &self.replicas {
            scan_devices(*space, &**view, self.is_cancelled, |key, state| {
                let head = &state.telemetry;
                if head.oldest_at.is_none_or(|at| at > found.end) {
                    return Ok(());
                }
                packs::messages(&**view, *space, &key, head.first_seq, &mut |message| {
                    found.add(message.enqueued_at, message.telemetry.body.len() as u64) && !(self.is_cancelled)()
                })
            })?;
        }
        Ok(found)
    }
}

/// A histogram of the oldest `needed` bytes among messages that are added in any order.
struct BytesByTime {
    needed: u64,
    /// Later messages are not needed.
    end: Timestamp,
    /// By the last millisecond of each bucket.
    buckets: BTreeMap<u64, u64>,
    /// The width of a bucket in milliseconds, which is a power of two, minus one.
    mask: u64,
    total: u64,
}

impl BytesByTime {
    fn new(needed: u64, end: Timestamp) -> Self {
        Self {
            needed,
            end,
            buckets: BTreeMap::new(),
            mask: 0,
            total: 0,
        }
    }

    fn is_complete(&self) -> bool {
        self.total >= self.needed
    }

    /// Returns `false` if the message is too new to matter.
    fn add(&mut self, at: Timestamp, bytes: u64) -> bool {
        if at > self.end {
            return false;
        }
        *self.buckets.entry(at.0 | self.mask).or_default() += bytes;
        self.total += bytes;
        while self.buckets.len() > BUCKETS_MAX {
            self.mask = self.mask * 2 + 1;
            for (time, sum) in std::mem::take(&mut self.buckets) {
                *self.buckets.entry(time | self.mask).or_default() += sum;
            }
        }
        while self.is_complete() {
            let Some(newest) = self.buckets.last_entry() else { break };
            self.end = self.end.min(Timestamp(*newest.key()));
            if self.total - *newest.get() < self.needed {
                break;
            }
            self.total -= newest.remove();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_check_precedes_a_large_excess() {
        for (payload_bytes, added_bytes, secs) in
            [(600, 100, 100), (1_590, 100, 10), (9_000, 500, 2), (600, 0, u64::MAX)]
        {
            let retained = RetainedTelemetry {
                payload_bytes,
                added_bytes,
                ..RetainedTelemetry::default()
            };
            assert_eq!(retained.time_to_fill(1_600, Duration::from_secs(10)).as_secs(), secs);
        }
    }

    #[test]
    fn the_histogram_is_precise_with_bounded_memory() {
        let mut found = BytesByTime::new(100_000, Timestamp(u64::MAX));
        for number in 0..150_000 {
            found.add(Timestamp(number * 7 % 150_000), 1);
        }
        assert!((99_999..100_004).contains(&found.end.0), "{:?}", found.end);
        assert!(found.buckets.len() <= BUCKETS_MAX);
    }
}
