//! Aggregates numeric values into time buckets for charts and the CLI.
//!
//! This module performs no I/O. Each bucket retains its minimum and maximum, so that spikes stay visible at any
//! resolution.

use actors::sums::RunningStats;
use actors::time::Timestamp;

/// Maximum points per series.
pub const POINTS_MAX: u64 = 5_000;
/// Round bucket widths, used when only a point count is requested.
const STEPS_MS: [u64; 22] = [
    1,
    10,
    100,
    1_000,
    5_000,
    10_000,
    15_000,
    30_000,
    60_000,
    2 * 60_000,
    5 * 60_000,
    10 * 60_000,
    15 * 60_000,
    30 * 60_000,
    3_600_000,
    2 * 3_600_000,
    3 * 3_600_000,
    6 * 3_600_000,
    12 * 3_600_000,
    86_400_000,
    7 * 86_400_000,
    28 * 86_400_000,
];

/// How to fill buckets without data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GapFill {
    /// Omit the point.
    #[default]
    None,
    /// Repeat the previous value.
    Previous,
    /// Interpolate between the neighboring points.
    Linear,
}

impl GapFill {
    pub fn named(name: &str) -> Option<Self> {
        Some(match name {
            "none" => Self::None,
            "previous" => Self::Previous,
            "linear" => Self::Linear,
            _ => return None,
        })
    }
}

/// A time range divided into equal buckets. They are aligned to the Unix epoch, so that different queries agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketPlan {
    pub from: Timestamp,
    /// Exclusive.
    pub to: Timestamp,
    pub step_ms: u64,
}

impl BucketPlan {
    /// Uses buckets of `step_ms`. `None` if there would be none, or more than [`POINTS_MAX`].
    pub fn by_step(from: Timestamp, to: Timestamp, step_ms: u64) -> Option<Self> {
        let plan = Self { from, to, step_ms };
        let is_valid = step_ms > 0 && from < to && plan.count() <= POINTS_MAX;
        is_valid.then_some(plan)
    }

    /// Chooses a bucket width that yields at most `points` points.
    pub fn by_points(from: Timestamp, to: Timestamp, points: u64) -> Option<Self> {
        let plan = |step_ms: &u64| Self::by_step(from, to, *step_ms).filter(|plan| plan.count() <= points);
        let round = STEPS_MS.iter().find_map(plan);
        round.or_else(|| plan(&(to.0.checked_sub(from.0)? / points.max(2) * 2 + 1)))
    }

    fn count(&self) -> u64 {
        (self.to.0 - 1) / self.step_ms - self.from.0 / self.step_ms + 1
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// Start of the bucket.
    pub at: Timestamp,
    pub of: RunningStats,
    /// Whether the point fills a bucket without data.
    pub is_filled: bool,
}

impl Point {
    fn filled(at: Timestamp, value: f64) -> Self {
        Self {
            at,
            of: RunningStats::of(at, value),
            is_filled: true,
        }
    }

    /// Number of values in the bucket; 0 if it was [filled](GapFill).
    pub fn count(&self) -> u64 {
        if self.is_filled {
            0
        } else {
            self.of.count
        }
    }
}

/// Accumulates the values of one series.
#[derive(Clone, Debug)]
pub struct SeriesAggregator {
    plan: BucketPlan,
    read_to: Timestamp,
    points: Vec<Point>,
}

impl SeriesAggregator {
    /// Values from the end of `plan` until `read_to` (exclusive) count in the last bucket.
    pub fn new(plan: BucketPlan, read_to: Timestamp) -> Self {
        Self {
            plan,
            read_to,
            points: Vec::new(),
        }
    }

    /// Values may come in any order.
    pub fn add(&mut self, at: Timestamp, value: f64) {
        if !value.is_finite() || at < self.plan.from || at >= self.read_to {
            return;
        }
        let start = Timestamp(at.0.min(self.plan.to.0 - 1) / self.plan.step_ms * self.plan.step_ms);
        let of = RunningStats::of(at, value);
        match self.points.binary_search_by_key(&start, |point| point.at) {
            Ok(index) => self.points[index].of = self.points[index].of.merge_unordered(&of),
            Err(index) => self.points.insert(
                index,
                Point {
                    at: start,
                    of,
                    is_filled: false,
                },
            ),
        }
    }

    pub fn points(self, fill: GapFill) -> Vec<Point> {
        if fill == GapFill::None {
            return self.points;
        }
        let step = self.plan.step_ms;
        let mut all: Vec<Point> = Vec::new();
        for point in self.points {
            if let Some(before) = all.last().copied() {
                let (gap, mut at) = (point.at.0 - before.at.0, before.at.0 + step);
                while at < point.at.0 {
                    let fraction = (at - before.at.0) as f64 / gap as f64;
                    let value = match fill {
                        GapFill::Linear => before.of.avg + (point.of.avg - before.of.avg) * fraction,
                        _ => before.of.last,
                    };
                    all.push(Point::filled(Timestamp(at), value));
                    at += step;
                }
            }
            all.push(point);
        }
        // After the last value, only `Previous` can fill; there is no point to interpolate to.
        if let Some(last) = all.last().copied().filter(|_| fill == GapFill::Previous) {
            let mut at = last.at.0 + step;
            while at < self.plan.to.0 {
                all.push(Point::filled(Timestamp(at), last.of.last));
                at += step;
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(values: &[(u64, f64)]) -> SeriesAggregator {
        let plan = BucketPlan::by_step(Timestamp(1_000), Timestamp(6_000), 1_000).expect("lawful");
        let mut series = SeriesAggregator::new(plan, plan.to);
        for (at, value) in values {
            series.add(Timestamp(*at), *value);
        }
        series
    }

    #[test]
    fn bucket_retains_min_and_max() {
        let points =
            series(&[(999, 9.0), (1_000, 2.0), (1_500, -4.0), (1_999, 5.0), (6_000, 9.0)]).points(GapFill::None);
        let [Point { at, of, .. }] = points[..] else {
            panic!("{points:?}")
        };
        assert_eq!(
            (at, of.count, of.avg, of.first, of.last),
            (Timestamp(1_000), 3, 1.0, 2.0, 5.0)
        );
        assert_eq!((of.min, of.max), (-4.0, 5.0));
    }

    #[test]
    fn values_just_after_the_end_count_in_the_last_bucket() {
        let plan = BucketPlan::by_step(Timestamp(1_000), Timestamp(3_000), 1_000).expect("a valid plan");
        let mut series = SeriesAggregator::new(plan, Timestamp(4_000));
        for (at, value) in [(3_999, 3.0), (3_000, 2.0), (2_500, 1.0), (4_000, 9.0)] {
            series.add(Timestamp(at), value);
        }
        let points = series.points(GapFill::Previous);
        let [Point { at, of, .. }] = points[..] else {
            panic!("{points:?}")
        };
        assert_eq!((at, of.count, of.first, of.last), (Timestamp(2_000), 3, 1.0, 3.0));
    }

    #[test]
    fn values_may_come_in_any_order() {
        let points =
            series(&[(3_500, 4.0), (1_900, 2.0), (1_100, 1.0), (3_000, 3.0), (1_500, 9.0)]).points(GapFill::None);
        let found: Vec<_> = points
            .iter()
            .map(|point| (point.at.0, point.of.first, point.of.last))
            .collect();
        assert_eq!(found, [(1_000, 1.0, 2.0), (3_000, 3.0, 4.0)]);
    }

    #[test]
    fn gaps_are_filled_by_mode() {
        let filled_points = |fill| {
            let points = series(&[(1_000, 1.0), (1_100, 3.0), (4_000, 8.0)]).points(fill);
            let filled_points = points
                .iter()
                .map(|point| (point.at.0 / 1_000, point.of.avg, point.count()));
            filled_points.collect::<Vec<_>>()
        };
        assert_eq!(filled_points(GapFill::None), [(1, 2.0, 2), (4, 8.0, 1)]);
        assert_eq!(
            filled_points(GapFill::Previous),
            [(1, 2.0, 2), (2, 3.0, 0), (3, 3.0, 0), (4, 8.0, 1), (5, 8.0, 0)]
        );
        assert_eq!(
            filled_points(GapFill::Linear),
            [(1, 2.0, 2), (2, 4.0, 0), (3, 6.0, 0), (4, 8.0, 1)]
        );
    }

    #[test]
    fn bucket_widths_are_round_and_respect_point_limit() {
        let day = 86_400_000;
        let step =
            |from, to, points| BucketPlan::by_points(Timestamp(from), Timestamp(to), points).map(|plan| plan.step_ms);
        assert_eq!(step(0, day, 500), Some(5 * 60_000));
        assert_eq!(step(day, 2 * day, 24), Some(3_600_000));
        assert_eq!(step(day, 2 * day, 1), Some(day));
        for (from, to, points) in [
            (7, 8, 1),
            (123, 40 * 365 * day, 100),
            (59_999, 60_001, 2),
            (1, 3 * day, 3),
        ] {
            let plan = BucketPlan::by_points(Timestamp(from), Timestamp(to), points).expect("a plan exists");
            assert!(plan.count() <= points, "{plan:?}");
        }
        assert_eq!(BucketPlan::by_points(Timestamp(5), Timestamp(5), 10), None);
        assert_eq!(
            BucketPlan::by_step(Timestamp(0), Timestamp(day), 1),
            None,
            "too many points"
        );
        assert_eq!(BucketPlan::by_step(Timestamp(0), Timestamp(day), 0), None);
    }
}
