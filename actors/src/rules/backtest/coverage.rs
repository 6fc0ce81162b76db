//! The time that a device's readings cover, by which a backtest's alarms are converted to a daily rate.

use std::collections::BTreeMap;

use crate::time::Timestamp;

const DAY_MS: u64 = 86_400_000;
/// A longer pause between two readings is taken for a clock that was not set.
const PAUSE_MS_MAX: u64 = 30 * DAY_MS;

/// Accepts times in any order.
#[derive(Default)]
pub(super) struct TimeCoverage {
    /// The earliest and the latest time of each day.
    days: BTreeMap<u64, (u64, u64)>,
}

impl TimeCoverage {
    pub fn add(&mut self, Timestamp(ms): Timestamp) {
        let day = self.days.entry(ms / DAY_MS).or_insert((ms, ms));
        *day = (day.0.min(ms), day.1.max(ms));
    }

    /// `None` without readings.
    pub fn millis(&self) -> Option<u64> {
        let (mut total, mut previous) = (0, self.days.values().next()?.0);
        for &(first, last) in self.days.values() {
            let start = if first - previous > PAUSE_MS_MAX {
                first
            } else {
                previous
            };
            total += last - start;
            previous = last;
        }
        Some(total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_unset_clocks_do_not_change_the_coverage() {
        let cases: [(&[u64], Option<u64>); 5] = [
            (&[], None),
            (&[9_000], Some(0)),
            (&[9_000, 9_010, 9_048], Some(48)),
            (&[9_048, 9_000, 9_010], Some(48)),
            (&[0, 1, 9_000, 9_048], Some(49)),
        ];
        for (hours, expected) in cases {
            let mut coverage = TimeCoverage::default();
            for hour in hours {
                coverage.add(Timestamp(hour * 3_600_000));
            }
            assert_eq!(coverage.millis().map(|ms| ms / 3_600_000), expected, "{hours:?}");
        }
    }
}
