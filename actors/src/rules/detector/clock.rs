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
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ReadingClock {
    now_secs: u64,
    stored_secs: u64,
}

impl ReadingClock {
    /// Returns the number of full hours that the clock has passed.
    pub fn advance(&mut self, times: ReadingTimes) -> u8 {
        let ReadingTimes {
            taken_secs,
            stored_secs,
        } = times;
        // After a longer pause, a backlog may follow whose times lie within the pause.
        let step_min = stored_secs.saturating_sub(self.stored_secs).min(HOUR_SECS);
        let now_secs = taken_secs.map_or(stored_secs, |taken| {
            taken.max(self.now_secs + step_min).min(stored_secs)
        });
        let hours = (now_secs / HOUR_SECS).saturating_sub(self.now_secs / HOUR_SECS);
        *self = Self { now_secs, stored_secs };
        hours.try_into().unwrap_or(u8::MAX)
    }
}
