//! Running statistics over a sequence of numbers, without storing the numbers. Used for time series and rule windows.
//!
//! The computation is pure and identical on every replica. Two summaries can be merged into one.

mod trend;

use crate::time::Timestamp;

/// Statistics of at least one number. See `trend` for the storage format.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RunningStats {
    pub count: u64,
    pub avg: f64,
    pub min: f64,
    pub max: f64,
    pub first: f64,
    pub last: f64,
    /// The second-to-last value.
    pub previous: Option<f64>,
    trend: Option<trend::TrendMoments>,
    /// Sum of squared deviations from the mean.
    spread: f64,
    pub first_at: Timestamp,
    pub last_at: Timestamp,
}

impl RunningStats {
    pub fn of(at: Timestamp, value: f64) -> Self {
        Self {
            count: 1,
            avg: value,
            min: value,
            max: value,
            first: value,
            last: value,
            previous: None,
            trend: None,
            spread: 0.0,
            first_at: at,
            last_at: at,
        }
    }

    /// For a window in which `value` has held without being reported. Its count is 0, and it must not be merged.
    pub fn unchanged(at: Timestamp, value: f64) -> Self {
        Self {
            count: 0,
            ..Self::of(at, value)
        }
    }

    /// Statistics of `value` repeated `count` times; `None` if `count` is 0.
    pub fn repeated(at: Timestamp, value: f64, count: u64) -> Option<Self> {
        (count > 0).then(|| Self {
            count,
            previous: (count > 1).then_some(value),
            ..Self::of(at, value)
        })
    }

    /// Merges with the statistics of values that came later.
    #[must_use]
    pub fn followed_by(&self, later: &Self) -> Self {
        let count = self.count + later.count;
        let (weight, delta) = (later.count as f64 / count as f64, later.avg - self.avg);
        Self {
            count,
            // The incremental mean does not lose precision as the count grows.
            avg: self.avg + delta * weight,
            min: self.min.min(later.min),
            max: self.max.max(later.max),
            first: self.first,
            last: later.last,
            previous: later.previous.or(Some(self.last)),
            trend: self.merged_trend(later),
            spread: self.spread + later.spread + delta * delta * weight * self.count as f64,
            first_at: self.first_at,
            last_at: later.last_at,
        }
    }

    /// Merges with the statistics of values whose time range may overlap this one.
    #[must_use]
    pub fn merge_unordered(&self, other: &Self) -> Self {
        let (first, last) = if self.last_at <= other.last_at {
            (self, other)
        } else {
            (other, self)
        };
        let earliest = if self.first_at <= other.first_at { self } else { other };
        Self {
            first: earliest.first,
            first_at: earliest.first_at,
            ..first.followed_by(last)
        }
    }

    /// The sum. It is exact for integers, regardless of their order.
    pub fn sum(&self) -> f64 {
        let sum = self.avg * self.count as f64;
        let is_integer = (sum - sum.round()).abs() < sum.abs().min(1e6) * 1e-12;
        if is_integer {
            sum.round()
        } else {
            sum
        }
    }

    /// The population standard deviation.
    pub fn stddev(&self) -> f64 {
        (self.spread / self.count as f64).sqrt()
    }

    /// The change per second from the first to the last value. `None` if they have the same timestamp.
    pub fn rate(&self) -> Option<f64> {
        let elapsed_ms = self.last_at.0.saturating_sub(self.first_at.0);
        (elapsed_ms > 0).then(|| (self.last - self.first) * 1000.0 / elapsed_ms as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(values: &[f64]) -> Option<RunningStats> {
        let each = (1u64..).zip(values);
        let each = each.map(|(at, value)| RunningStats::of(Timestamp(at * 1000), *value));
        each.reduce(|before, next| before.followed_by(&next))
    }

    #[test]
    fn sum_of_integers_is_exact() {
        for count in 1..200 {
            let values: Vec<f64> = (0..count).map(|at| f64::from(at % 3 == 1)).collect();
            assert_eq!(all(&values).map(|sums| sums.sum()), Some(values.iter().sum()));
        }
    }

    #[test]
    fn merged_parts_equal_the_total() {
        let values = [2.0, 4.0, 4.0, 4.0, 5.0, 5.0, 7.0, 9.0];
        let total = all(&values).expect("the input is not empty");
        assert_eq!(
            (total.count, total.avg, total.stddev(), total.sum()),
            (8, 5.0, 2.0, 40.0)
        );
        assert_eq!((total.min, total.max, total.first, total.last), (2.0, 9.0, 2.0, 9.0));
        assert_eq!((total.previous, total.rate()), (Some(7.0), Some(1.0)));
        for cut in 1..values.len() {
            let (before, mut after) = (all(&values[..cut]).unwrap(), all(&values[cut..]).unwrap());
            after.last_at = total.last_at;
            let both = before.followed_by(&after);
            assert!(
                (both.avg - 5.0).abs() < 1e-12 && (both.stddev() - 2.0).abs() < 1e-12,
                "{cut}"
            );
            assert_eq!((both.previous, both.rate()), (total.previous, total.rate()), "{cut}");
        }
    }

    #[test]
    fn unordered_merge_takes_earliest_first_and_latest_last() {
        let long = RunningStats::of(Timestamp(1), 1.0).followed_by(&RunningStats::of(Timestamp(9), 9.0));
        let within = RunningStats::of(Timestamp(3), 3.0).followed_by(&RunningStats::of(Timestamp(5), 5.0));
        for both in [long.merge_unordered(&within), within.merge_unordered(&long)] {
            assert_eq!((both.count, both.sum(), both.first, both.last), (4, 18.0, 1.0, 9.0));
            assert_eq!((both.first_at, both.last_at), (Timestamp(1), Timestamp(9)));
        }
    }

    #[test]
    fn one_value_has_no_rate() {
        let one = RunningStats::of(Timestamp(5), 3.0);
        assert_eq!((one.rate(), one.previous, one.stddev()), (None, None, 0.0));
    }
}
