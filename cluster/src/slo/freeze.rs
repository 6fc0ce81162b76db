//! Estimates how long telemetry has waited in its socket while this process did not run (`docs/internals/adr/0148`).
//!
//! The messages that are read soon after a freeze were sent at even intervals since it began. Their order is unknown,
//! so each one is given another part of that time.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The time in which the node reads what has waited.
const CATCH_UP: Duration = Duration::from_secs(2);
/// By then, the messages from the time of catching up have had their responses.
const RETENTION: Duration = Duration::from_secs(60);
/// The fractional parts of its multiples are evenly spread, however many there are.
const GOLDEN_RATIO: f64 = 0.618_033_988_749_895;

#[derive(Debug, Default)]
pub struct LastFreeze {
    is_recent: AtomicBool,
    freeze: Mutex<Option<Freeze>>,
}

#[derive(Debug)]
struct Freeze {
    start: Instant,
    end: Instant,
    messages: u64,
}

impl LastFreeze {
    pub fn note(&self, start: Instant, end: Instant) {
        let mut freeze = self.freeze.lock().unwrap_or_else(PoisonError::into_inner);
        let messages = freeze.as_ref().map_or(0, |it| it.messages);
        *freeze = Some(Freeze { start, end, messages });
        self.is_recent.store(true, Relaxed);
    }

    /// The time to add to the latency of a message that was read at `read_at`. Call it once for each message.
    pub fn wait_before(&self, read_at: Instant) -> Duration {
        if !self.is_recent.load(Relaxed) {
            return Duration::ZERO;
        }
        let mut freeze = self.freeze.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(freeze) = freeze.as_mut() else {
            return Duration::ZERO;
        };
        self.is_recent.store(read_at < freeze.end + RETENTION, Relaxed);
        if !(freeze.start..freeze.end + CATCH_UP).contains(&read_at) {
            return Duration::ZERO;
        }
        freeze.messages += 1;
        let length = freeze.end.saturating_duration_since(freeze.start);
        let sent_after = (length + CATCH_UP).mul_f64((freeze.messages as f64 * GOLDEN_RATIO).fract());
        length.saturating_sub(sent_after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_of_a_freeze_are_late_unless_they_were_sent_near_its_end() {
        let (origin, secs) = (tokio::time::Instant::now().into_std(), Duration::from_secs);
        // 100 messages per second are due in a freeze of 8 s, and in the 2 s after it.
        for (read_at, threshold, expected) in [(18, 1, 700), (19, 5, 300), (18, 8, 0), (9, 0, 0), (20, 0, 0)] {
            let freeze = LastFreeze::default();
            freeze.note(origin + secs(10), origin + secs(18));
            let waits = (0..1000).map(|_| freeze.wait_before(origin + secs(read_at)));
            let late = waits.filter(|it| *it > secs(threshold)).count();
            assert!(late.abs_diff(expected) <= expected / 50, "{late} instead of {expected}");
        }
    }
}
