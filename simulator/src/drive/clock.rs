//! The run clock: real time in µs since the start of the run, consistent across all of its threads and processes.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

#[derive(Clone, Copy, Debug)]
pub struct RunClock {
    start: Instant,
    begin_unix_us: u64,
    compression: f64,
}

impl RunClock {
    /// Creates a clock for a run that starts (or started) at `begin_unix_us`, in µs since the Unix epoch.
    pub fn new(begin_unix_us: u64, compression: f64) -> Self {
        let (now, unix) = (Instant::now(), unix_us());
        let start = match begin_unix_us.checked_sub(unix) {
            Some(ahead) => now + Duration::from_micros(ahead),
            None => now
                .checked_sub(Duration::from_micros(unix - begin_unix_us))
                .unwrap_or(now),
        };
        Self {
            start,
            begin_unix_us,
            compression,
        }
    }

    /// The start of the run, in ms since the Unix epoch.
    pub fn start_unix_ms(&self) -> i64 {
        i64::try_from(self.begin_unix_us / 1_000).unwrap_or(i64::MAX)
    }

    /// Returns 0 before the start of the run.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Converts real time to scenario time.
    pub fn scenario_us(&self, real_us: u64) -> u64 {
        (real_us as f64 * self.compression) as u64
    }

    /// Converts scenario time to real time. `u64::MAX` (never) is preserved.
    pub fn real_us(&self, scenario_us: u64) -> u64 {
        match scenario_us {
            u64::MAX => u64::MAX,
            at => (at as f64 / self.compression) as u64,
        }
    }
}

/// The current time in µs since the Unix epoch.
pub fn unix_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}
