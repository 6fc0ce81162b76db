//! Detects a stalled disk from the age of the oldest unsynced write. Pure: the caller supplies the age and the time.

use std::time::Duration;

/// A write, an fsync or a worker thread that takes this long has stalled.
pub const STALLED_AFTER: Duration = Duration::from_secs(5);
/// Interval for probe writes to an idle log, so that a stalled disk is detected before a client needs it.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// A stalled disk counts as recovered when no write exceeds this age for [`RECOVERED_FOR_MS`].
const RECOVERED_BELOW: Duration = Duration::from_secs(1);
/// Required healthy period, so that leadership does not return between two stalls.
const RECOVERED_FOR_MS: u64 = 3_000;

#[derive(Default)]
pub struct DiskStall {
    /// When a slow write was last seen. `None` unless stalled.
    slow_at_ms: Option<u64>,
}

impl DiskStall {
    /// Returns whether the disk counts as stalled.
    pub fn observe(&mut self, unsynced_age: Duration, now_ms: u64) -> bool {
        let limit = match self.slow_at_ms {
            Some(_) => RECOVERED_BELOW,
            None => STALLED_AFTER,
        };
        self.slow_at_ms = if unsynced_age >= limit {
            Some(now_ms)
        } else {
            self.slow_at_ms.filter(|at| now_ms < at + RECOVERED_FOR_MS)
        };
        self.slow_at_ms.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_starts_with_one_slow_write_and_ends_after_healthy_period() {
        let mut stall = DiskStall::default();
        for (now_ms, age_ms, stalled) in [
            (0, 4_999, false),
            (1_000, 5_000, true),
            (2_000, 0, true),
            (3_500, 1_000, true),
            (6_000, 10, true),
            (6_500, 10, false),
            (8_000, 2_000, false),
        ] {
            assert_eq!(
                stall.observe(Duration::from_millis(age_ms), now_ms),
                stalled,
                "{now_ms}"
            );
        }
    }
}
