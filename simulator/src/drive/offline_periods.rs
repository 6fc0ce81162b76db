//! Tracks the periods in which a device was deliberately offline, so that they do not count as server latency.

use std::collections::VecDeque;

/// Number of offline periods retained. Older periods are no longer subtracted, so latency may be overstated but never
/// understated.
const PERIODS_MAX: usize = 8;

/// One device's offline periods as (start, end) in real µs, oldest first.
#[derive(Debug, Default)]
pub struct OfflinePeriods(VecDeque<(u64, u64)>);

impl OfflinePeriods {
    /// Starts a period that is planned to end at `until_us`. An immediate reconnect is not recorded.
    pub fn start(&mut self, from_us: u64, until_us: u64) {
        if until_us <= from_us {
            return;
        }
        if self.0.len() == PERIODS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((from_us, until_us));
    }

    /// Ends the current period and returns how much of its planned duration remained.
    pub fn end(&mut self, now_us: u64) -> u64 {
        let Some((_, until_us)) = self.0.back_mut() else {
            return 0;
        };
        let remaining_us = until_us.saturating_sub(now_us);
        *until_us -= remaining_us;
        remaining_us
    }

    /// Returns the intended send time of a message due at `due_us`: the due time plus the time spent offline since
    /// then.
    pub fn intended_us(&self, due_us: u64) -> u64 {
        let since = self.0.iter().rev().take_while(|(_, until_us)| *until_us > due_us);
        let offline_us: u64 = since.map(|(from_us, until_us)| until_us - due_us.max(*from_us)).sum();
        due_us + offline_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The device is offline from 100 to 150 and from 200 to 230. Each case is a due time and the intended send time of
    /// a message that is still queued after both periods.
    #[test]
    fn only_offline_time_is_subtracted() {
        let mut periods = OfflinePeriods::default();
        periods.start(100, 150);
        assert_eq!(periods.end(150), 0);
        periods.start(200, 230);
        assert_eq!(periods.end(231), 0);
        for (due_us, intended_us) in [
            (40, 120), // the wait for the server before the first period still counts
            (100, 180),
            (149, 180),
            (150, 180), // between the two periods
            (210, 230),
            (230, 230),
            (300, 300),
        ] {
            assert_eq!(periods.intended_us(due_us), intended_us, "{due_us}");
        }
    }

    /// A reconnect storm closes the connection, and the device reconnects immediately.
    #[test]
    fn reconnect_storm_is_not_offline_time() {
        let mut periods = OfflinePeriods::default();
        periods.start(100, 100);
        assert_eq!((periods.end(105), periods.intended_us(40)), (0, 40));
    }

    #[test]
    fn early_reconnect_shortens_the_period() {
        let mut periods = OfflinePeriods::default();
        periods.start(100, 200);
        assert_eq!(periods.end(130), 70);
        assert_eq!([40, 110, 130].map(|due_us| periods.intended_us(due_us)), [70, 130, 130]);
    }

    #[test]
    fn retained_periods_are_bounded() {
        let mut periods = OfflinePeriods::default();
        for at in 1..=100 {
            periods.start(at * 10, at * 10 + 1);
        }
        assert_eq!(
            (periods.0.len(), periods.intended_us(0)),
            (PERIODS_MAX, PERIODS_MAX as u64)
        );
    }
}
