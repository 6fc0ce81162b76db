//! The time of the `routine` detector, which follows the readings' own times as far as they can be true.

use serde::{Deserialize, Serialize};

const HOUR_SECS: u64 = 3_600;

/// In seconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadingTimes {
    pub taken_secs: Option<u64>,
    pub stored_secs: u64,
}

/// Never passes the storage time, so a device clock that jumps or runs fast can only use up the lag of a backlog. Keeps
/// the pace of the storage time if the device clock is slower, stands still or goes back.
///
/// Without own times, a burst of values fills the pause before it at the device's mean interval.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ReadingClock {
    now_secs: u64,
    stored_secs: u64,
    /// The time that the values so far cover.
    covered_secs: u64,
    /// The mean interval of the values before the current burst.
    interval_secs: u64,
}

impl ReadingClock {
    /// Returns the number of full hours that the clock has passed. `count` is the number of earlier values.
    pub fn advance(&mut self, times: ReadingTimes, count: u64) -> u8 {
        if count == 0 {
            self.stored_secs = times.stored_secs;
        }
        let step = times.stored_secs.saturating_sub(self.stored_secs);
        let starts_burst = step > 0 && step >= self.interval_secs / 2;
        if starts_burst {
            // The first values were a backlog too. It counts as long as the pause after it.
            if self.covered_secs < count {
                self.covered_secs += step;
            }
            self.interval_secs = self.covered_secs / count;
        }
        // After a longer pause, a backlog may follow whose times lie within the pause.
        let step_min = step.min(HOUR_SECS);
        let estimate = match times.taken_secs {
            Some(taken) => taken.max(self.now_secs + step_min),
            None if starts_burst || count == 0 => self.stored_secs + self.interval_secs.max(step_min),
            None => self.now_secs + self.interval_secs.max(step_min),
        };
        let now_secs = estimate.min(times.stored_secs);
        let hours = (now_secs / HOUR_SECS).saturating_sub(self.now_secs / HOUR_SECS);
        (self.now_secs, self.stored_secs) = (now_secs, times.stored_secs);
        self.covered_secs += step;
        hours.try_into().unwrap_or(u8::MAX)
    }
}
