//! When a device was away on purpose, so that its own absences do not count as the server's delay.

use std::collections::VecDeque;

/// Absences remembered. An older one excuses nothing any more: latencies may become too long by it,
/// and never too short.
const PERIODS_MAX: usize = 8;

/// Absences of one device, oldest first: from, until. Real µs.
#[derive(Debug, Default)]
pub struct OfflinePeriods(VecDeque<(u64, u64)>);

impl OfflinePeriods {
    /// One begins that is planned to end at `until_us`. Who comes back at once is not away.
    pub fn start(&mut self, from_us: u64, until_us: u64) {
        if until_us <= from_us {
            return;
        }
        if self.0.len() == PERIODS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((from_us, until_us));
    }

    /// The device is back. Returns how much of the planned time was left.
    pub fn end(&mut self, now_us: u64) -> u64 {
        let Some((_, until_us)) = self.0.back_mut() else {
            return 0;
        };
        let remaining_us = until_us.saturating_sub(now_us);
        *until_us -= remaining_us;
        remaining_us
    }

    /// When a message that fell due at `due_us` is meant to be sent: so much later as the device was
    /// away since.
    pub fn intended_us(&self, due_us: u64) -> u64 {
        let since = self.0.iter().rev().take_while(|(_, until_us)| *until_us > due_us);
        let offline_us: u64 = since.map(|(from_us, until_us)| until_us - due_us.max(*from_us)).sum();
        due_us + offline_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Away from 100 to 150 and from 200 to 230. Rows: when something fell due, and when it is meant
    /// to be sent if it still waits behind both.
    #[test]
    fn only_offline_time_is_subtracted() {
        let mut periods = OfflinePeriods::default();
        periods.start(100, 150);
        assert_eq!(periods.end(150), 0);
        periods.start(200, 230);
        assert_eq!(periods.end(231), 0);
        for (due_us, intended_us) in [
            (40, 120), // waited for the server before, and still does
            (100, 180),
            (149, 180),
            (150, 180), // between the two
            (210, 230),
            (230, 230),
            (300, 300),
        ] {
            assert_eq!(periods.intended_us(due_us), intended_us, "{due_us}");
        }
    }

    /// A reconnect storm takes the connection, and the device comes back at once.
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
