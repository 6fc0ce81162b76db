//! The least-squares line through the values of a [`RunningStats`], and the encoding that makes it optional.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::RunningStats;
use crate::time::Timestamp;

/// Centred moments, which keep their precision at any offset of times and values. Times are in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct TrendMoments {
    /// Relative to `last_at`.
    mean_time: f64,
    time_spread: f64,
    covariance: f64,
}

fn seconds_between(from: Timestamp, to: Timestamp) -> f64 {
    (to.0 as f64 - from.0 as f64) / 1000.0
}

impl RunningStats {
    /// Like [`Self::of`], but supports [`Self::predict_linear`]. Requires [`crate::level::Level::INSIGHT`].
    pub fn with_trend(at: Timestamp, value: f64) -> Self {
        Self {
            trend: Some(TrendMoments::default()),
            ..Self::of(at, value)
        }
    }

    /// The value of the line `ahead_ms` after the last value. `None` unless there are values of two different times.
    pub fn predict_linear(&self, ahead_ms: u64) -> Option<f64> {
        let trend = self.trend.filter(|trend| trend.time_spread > 0.0)?;
        Some(self.avg + trend.covariance / trend.time_spread * (ahead_ms as f64 / 1000.0 - trend.mean_time))
    }

    /// Makes predictions count from `at` instead of the last value. The result must not be merged.
    pub fn predict_from(&mut self, at: Timestamp) {
        if let Some(trend) = &mut self.trend {
            trend.mean_time -= seconds_between(self.last_at, at);
        }
    }

    pub(super) fn merged_trend(&self, later: &Self) -> Option<TrendMoments> {
        let (first, second) = self.trend.zip(later.trend)?;
        let mean_time = first.mean_time - seconds_between(self.last_at, later.last_at);
        let (weight, delta) = (
            later.count as f64 / (self.count + later.count) as f64,
            second.mean_time - mean_time,
        );
        let factor = delta * weight * self.count as f64;
        Some(TrendMoments {
            mean_time: mean_time + delta * weight,
            time_spread: first.time_spread + second.time_spread + factor * delta,
            covariance: first.covariance + second.covariance + factor * (later.avg - self.avg),
        })
    }
}

/// Extends the tag of the optional second-to-last value, so statistics without a trend are encoded as at level 1.
#[derive(Serialize, Deserialize)]
enum StoredPrevious {
    None,
    Some(f64),
    WithTrend(Option<f64>, TrendMoments),
}

impl Serialize for RunningStats {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            count,
            avg,
            min,
            max,
            first,
            last,
            previous,
            trend,
            spread,
            first_at,
            last_at,
        } = *self;
        let previous = match trend {
            Some(trend) => StoredPrevious::WithTrend(previous, trend),
            None => previous.map_or(StoredPrevious::None, StoredPrevious::Some),
        };
        (count, avg, min, max, first, last, previous, spread, first_at, last_at).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RunningStats {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (count, avg, min, max, first, last, previous, spread, first_at, last_at) =
            Deserialize::deserialize(deserializer)?;
        let (previous, trend) = match previous {
            StoredPrevious::None => (None, None),
            StoredPrevious::Some(previous) => (Some(previous), None),
            StoredPrevious::WithTrend(previous, trend) => (previous, Some(trend)),
        };
        Ok(Self {
            count,
            avg,
            min,
            max,
            first,
            last,
            previous,
            trend,
            spread,
            first_at,
            last_at,
        })
    }
}
