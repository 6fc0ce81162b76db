//! Sets the rate at which a node sends snapshots. A fixed rate would either waste an idle machine or delay the devices
//! of a busy one, so the rate falls while the node's commits are slower than they were before the copy.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The slowest commit of each window approximates the latency that devices see at p99.
const WINDOW: Duration = Duration::from_millis(250);
/// Windows with commits and without snapshots, whose median is the baseline.
const BASELINE_WINDOWS: usize = 240;
/// A window is slow if it exceeds the baseline by this factor, plus [`JITTER`].
const SLOWDOWN_MAX: f64 = 1.4;
const JITTER: Duration = Duration::from_millis(1);
/// With these steps, the rate settles where about three windows in ten are slow.
const DECREASE: f64 = 0.8;
const INCREASE: f64 = 1.1;
/// The part of the configured rate that remains under any load, so that a copy always finishes.
const SHARE_MIN: f64 = 0.125;
/// A shorter pause between chunks belongs to the same copy.
const COPY_ENDS_AFTER: Duration = Duration::from_secs(5);

pub(super) struct SnapshotPacer {
    bytes_per_second_max: u64,
    share: f64,
    next_chunk_at: Option<Instant>,
    window_start: Instant,
    slowest: Option<Duration>,
    baseline: VecDeque<Duration>,
}

impl SnapshotPacer {
    pub fn new(bytes_per_second_max: u64, now: Instant) -> Self {
        Self {
            bytes_per_second_max,
            share: 1.0,
            next_chunk_at: None,
            window_start: now,
            slowest: None,
            baseline: VecDeque::new(),
        }
    }

    pub fn record_commit(&mut self, latency: Duration, now: Instant) {
        self.advance(now);
        self.slowest = self.slowest.max(Some(latency));
    }

    /// Returns when a chunk may be sent.
    pub fn schedule_chunk(&mut self, bytes: usize, now: Instant) -> Instant {
        self.advance(now);
        let at = self.next_chunk_at.map_or(now, |next| next.max(now));
        let rate = self.bytes_per_second_max as f64 * self.share;
        self.next_chunk_at = Some(at + Duration::from_secs_f64(bytes as f64 / rate));
        at
    }

    fn advance(&mut self, now: Instant) {
        if now < self.window_start + WINDOW {
            return;
        }
        self.window_start = now;
        let is_copying = self.next_chunk_at.is_some_and(|at| now < at + COPY_ENDS_AFTER);
        let share = match self.slowest.take() {
            None => self.share * 2.0,
            Some(slowest) if !is_copying => {
                self.baseline.truncate(BASELINE_WINDOWS - 1);
                self.baseline.push_front(slowest);
                // The next copy starts slowly.
                SHARE_MIN
            }
            Some(slowest) if self.latency_max().is_some_and(|limit| slowest > limit) => self.share * DECREASE,
            Some(_) => self.share * INCREASE,
        };
        self.share = share.clamp(SHARE_MIN, 1.0);
    }

    fn latency_max(&self) -> Option<Duration> {
        let mut sorted = Vec::from(self.baseline.clone());
        sorted.sort_unstable();
        sorted
            .get(sorted.len() / 2)
            .map(|median| median.mul_f64(SLOWDOWN_MAX) + JITTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commits take 10 ms without a copy. Returns the percentage of the configured rate that a copy reaches, if they
    /// take `latency_ms` of the current share meanwhile.
    fn percent_sent(latency_ms: impl Fn(f64) -> Option<f64>) -> u32 {
        let mut now = Instant::now();
        let mut pacer = SnapshotPacer::new(100, now);
        for _ in 0..2 * BASELINE_WINDOWS {
            now += WINDOW;
            pacer.record_commit(Duration::from_millis(10), now);
        }
        let (end, mut bytes) = (now + Duration::from_secs(500), 0);
        while now < end {
            (now, bytes) = (pacer.schedule_chunk(1, now), bytes + 1);
            if let Some(ms) = latency_ms(pacer.share) {
                pacer.record_commit(Duration::from_secs_f64(ms / 1e3), now);
            }
        }
        bytes / 500
    }

    #[test]
    fn a_copy_that_delays_no_commit_uses_the_configured_rate() {
        assert_eq!([percent_sent(|_| None), percent_sent(|_| Some(12.0))], [99, 99]);
    }

    #[test]
    fn a_copy_slows_down_for_commits_but_never_stops() {
        let percent = percent_sent(|share| Some(10.0 + 10.0 * share));
        assert!((40..=50).contains(&percent), "{percent}");
        assert_eq!(percent_sent(|_| Some(500.0)), 12);
    }
}
