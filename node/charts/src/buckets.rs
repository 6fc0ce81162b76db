//! Divides a time range into buckets. Those of whole days start at local midnight, and shorter ones count from 1970.

use std::ops::Range;

use actors::time_zone::TimeZone;

pub const POINTS_MAX: usize = 1_000;
pub const DAY_MS: i64 = 86_400_000;
const STEPS_SECS: [i64; 12] = [1, 5, 10, 30, 60, 300, 600, 1_800, 3_600, 10_800, 21_600, 43_200];
/// Buckets of several days count from 2000-01-03, a Monday, as in SQL's `time_bucket`.
const ORIGIN_DAY: i64 = 10_959;

pub struct ChartBuckets {
    pub step_ms: i64,
    pub zone: TimeZone,
    /// Ascending, and not empty. The first can precede the range.
    pub starts: Vec<i64>,
}

impl ChartBuckets {
    /// `None` if there would be more than [`POINTS_MAX`].
    pub fn by_step(range: Range<i64>, step_ms: i64, zone: TimeZone) -> Option<Self> {
        ((range.end - range.start) / step_ms <= POINTS_MAX as i64).then(|| Self::new(range, step_ms, zone))
    }

    /// Chooses the narrowest round width. An unaligned range has one more bucket than `points`.
    pub fn by_points(range: Range<i64>, points: usize, zone: TimeZone) -> Self {
        let least_ms = (range.end - range.start).unsigned_abs().div_ceil(points.max(1) as u64);
        let mut steps = STEPS_SECS.into_iter().map(|secs| secs * 1_000);
        let days = least_ms.div_ceil(DAY_MS as u64) as i64;
        let step_ms = steps.find(|step| *step >= least_ms as i64).unwrap_or(days * DAY_MS);
        Self::new(range, step_ms, zone)
    }

    pub fn is_daily(&self) -> bool {
        self.step_ms % DAY_MS == 0
    }

    /// Whether no rollup bucket of this width spans two of the buckets.
    pub fn is_aligned_to(&self, width_ms: i64) -> bool {
        self.starts.iter().all(|start| start % width_ms == 0) && self.step_ms % width_ms == 0
    }

    /// Times outside the range belong to the first or the last bucket.
    pub fn index_of(&self, time: i64) -> usize {
        self.starts.partition_point(|start| *start <= time).saturating_sub(1)
    }

    fn new(range: Range<i64>, step_ms: i64, zone: TimeZone) -> Self {
        let is_within = |start: &i64| *start < range.end;
        let mut starts: Vec<i64> = if step_ms % DAY_MS == 0 {
            let (rules, days) = (zone.rules(), step_ms / DAY_MS);
            let day =
                (range.start + i64::from(rules.to_offset(instant(range.start)).seconds()) * 1_000).div_euclid(DAY_MS);
            let first = day - (day - ORIGIN_DAY).rem_euclid(days);
            let starts = (0..).map(|number| midnight(first + number * days, &rules));
            starts.take_while(is_within).collect()
        } else {
            let starts = (range.start / step_ms..).map(|number| number * step_ms);
            starts.take_while(is_within).collect()
        };
        // A zone can skip a day.
        starts.dedup();
        if starts.is_empty() {
            starts.push(range.start);
        }
        Self { step_ms, zone, starts }
    }
}

fn instant(ms: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::UNIX_EPOCH)
}

/// The first instant of a local day, which is counted from 1970.
fn midnight(day: i64, rules: &jiff::tz::TimeZone) -> i64 {
    let local = jiff::tz::TimeZone::UTC.to_datetime(instant(day * DAY_MS));
    rules
        .to_timestamp(local)
        .map_or(day * DAY_MS, jiff::Timestamp::as_millisecond)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(text: &str) -> i64 {
        text.parse::<jiff::Timestamp>().unwrap().as_millisecond()
    }

    #[test]
    fn days_start_at_local_midnight() {
        for (zone, expected) in [
            ("Europe/Berlin", ["2026-03-28T23:00Z", "2026-03-29T22:00Z"]),
            ("Europe/Berlin", ["2026-10-24T22:00Z", "2026-10-25T23:00Z"]),
            ("Asia/Kolkata", ["2026-03-28T18:30Z", "2026-03-29T18:30Z"]),
            ("Asia/Kathmandu", ["2026-03-28T18:15Z", "2026-03-29T18:15Z"]),
            // The second day has no 00:00.
            ("America/Santiago", ["2026-09-05T04:00Z", "2026-09-06T04:00Z"]),
        ] {
            let expected = expected.map(ms);
            let buckets = ChartBuckets::by_step(expected[0] + 1..expected[1] + 1, DAY_MS, zone.parse().unwrap());
            let buckets = buckets.unwrap();
            assert_eq!(buckets.starts, expected, "{zone}");
            assert_eq!(
                [expected[1] - 1, expected[1]].map(|time| buckets.index_of(time)),
                [0, 1]
            );
            assert_eq!(buckets.is_aligned_to(3_600_000), !zone.starts_with("Asia"), "{zone}");
        }
    }

    #[test]
    fn the_width_is_round_and_the_buckets_cover_the_range() {
        let start = ms("2026-03-28T12:34:56Z");
        for (length, step) in [
            (1, 1_000),
            (DAY_MS, 600_000),
            (7 * DAY_MS, 3_600_000),
            (365 * DAY_MS, 2 * DAY_MS),
        ] {
            let buckets = ChartBuckets::by_points(start..start + length, 200, TimeZone::UTC);
            let last = *buckets.starts.last().unwrap();
            assert_eq!(buckets.step_ms, step);
            assert!(buckets.starts[0] <= start && last + step >= start + length);
        }
        assert!(ChartBuckets::by_step(0..DAY_MS, 1_000, TimeZone::UTC).is_none());
    }
}
