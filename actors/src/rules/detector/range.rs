//! The `range` detector: how far a value, or its moving average, lies outside the range of its history
//! (`docs/internals/adr/0103`).

use serde::{Deserialize, Serialize};

use super::score::{HeldScore, CHANGE_THRESHOLD, ROUNDING, SCORE_MAX, SPIKE_THRESHOLD, WARM_UP};

/// The history expires in this many steps.
const BUCKETS: usize = 4;
const AVERAGE_SPAN: f64 = 16.0;
const NOISE_SPAN: u64 = 256;
/// The fraction by which one value can widen a range. An outlier therefore does not hide the next one.
const GROWTH_MAX: f64 = 0.01;
/// A signal that changes less than once in this many values moves in steps, like a battery level.
const STEP_INTERVAL_MIN: f64 = 16.0;
const SPIKE: DetectorSensitivity = DetectorSensitivity {
    threshold: SPIKE_THRESHOLD,
    noise_factor: 1.5,
};
const CHANGE: DetectorSensitivity = DetectorSensitivity {
    threshold: CHANGE_THRESHOLD,
    noise_factor: 0.3,
};

struct DetectorSensitivity {
    /// A higher score is an anomaly.
    threshold: f64,
    /// A smaller excess, in units of the noise, scores 0.
    noise_factor: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RangeDetector {
    count: u64,
    previous: f64,
    average: f64,
    /// The mean distance between consecutive values.
    noise: f64,
    /// The smallest such distance other than 0; 0 if the value was constant during the warm-up.
    step: f64,
    is_trained: bool,
    values: ValueEnvelope,
    averages: ValueEnvelope,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct ValueEnvelope {
    /// The minimum and maximum of each part of the history.
    buckets: [(f64, f64); BUCKETS],
    held: HeldScore,
}

impl RangeDetector {
    pub(super) fn scores(&self) -> Option<[f64; 2]> {
        self.is_trained
            .then_some([self.values.held.score, self.averages.held.score])
    }

    pub(super) fn add(&mut self, value: f64, history: u32) {
        if self.count == 0 {
            (self.previous, self.average) = (value, value);
            self.values.buckets = [(value, value); BUCKETS];
            self.averages = self.values.clone();
        }
        self.is_trained = self.count >= u64::from(WARM_UP.min(history));
        // A glitch such as 1e30 must not dominate the averages for thousands of values.
        let limited = if self.is_trained {
            self.values.limit(value, 1.0)
        } else {
            value
        };
        self.average += (limited - self.average) / AVERAGE_SPAN;
        let is_stepped = self.noise * STEP_INTERVAL_MIN < self.step;
        let excess_min = if is_stepped {
            1.5 * self.step
        } else {
            value.abs() * ROUNDING
        };
        let per_bucket = (u64::from(history) / BUCKETS as u64).max(1);
        for (envelope, mut value, sensitivity) in [
            (&mut self.values, value, SPIKE),
            (&mut self.averages, self.average, CHANGE),
        ] {
            if self.is_trained {
                envelope.update_score(
                    value,
                    excess_min.max(self.noise * sensitivity.noise_factor),
                    sensitivity.threshold,
                );
                value = envelope.limit(value, GROWTH_MAX);
            }
            let bucket = &mut envelope.buckets[(self.count / per_bucket) as usize % BUCKETS];
            *bucket = match self.count % per_bucket {
                0 => (value, value),
                _ => widen(*bucket, (value, value)),
            };
        }
        let distance = (limited - self.previous).abs();
        if distance > 0.0 && (distance < self.step || self.step == 0.0 && !self.is_trained) {
            self.step = distance;
        }
        self.noise += (distance - self.noise) / self.count.clamp(1, NOISE_SPAN) as f64;
        (self.previous, self.count) = (limited, self.count + 1);
    }
}

/// Unlike `f64::min`, comparisons choose between 0 and -0 in the same way on every platform.
fn widen(range: (f64, f64), other: (f64, f64)) -> (f64, f64) {
    (
        if other.0 < range.0 { other.0 } else { range.0 },
        if other.1 > range.1 { other.1 } else { range.1 },
    )
}

impl ValueEnvelope {
    fn range(&self) -> (f64, f64) {
        self.buckets.into_iter().fold(self.buckets[0], widen)
    }

    /// Moves a value to within `widths` of the range, or to that fraction of its distance if the range is a single value.
    fn limit(&self, value: f64, widths: f64) -> f64 {
        let (low, high) = self.range();
        let margin = (high - low) * widths;
        if low - margin < low && high + margin > high {
            value.clamp(low - margin, high + margin)
        } else {
            low + (value - low) * widths
        }
    }

    fn update_score(&mut self, value: f64, excess_min: f64, threshold: f64) {
        let (low, high) = self.range();
        let excess = (value - high).max(low - value);
        let score = if excess > excess_min {
            (excess / (high - low).abs()).min(SCORE_MAX)
        } else {
            0.0
        };
        self.held.update(score, threshold);
    }
}
