//! Anomaly detection: how far a value, or its moving average, lies outside the range of its history (`docs/adr/0103`).
//!
//! The log carries only the values, and every replica computes the state. The arithmetic and the constants are
//! therefore part of the storage format, as is the order of fields. They use only exactly rounded operations.

use serde::{Deserialize, Serialize};

/// Maximum number of values that one rule watches.
pub const DETECTORS_MAX: usize = 4;
pub const HISTORY_DEFAULT: u32 = 8_000;
pub const HISTORY_RANGE: std::ops::RangeInclusive<u32> = 100..=100_000;

/// The history expires in this many steps.
const BUCKETS: usize = 4;
/// Values before the first score, unless the history is shorter.
const WARM_UP: u32 = 300;
/// A score is held for this many values, so that one incident is one alarm.
const HOLD: u8 = 50;
const AVERAGE_SPAN: f64 = 16.0;
const NOISE_SPAN: u64 = 256;
/// The fraction by which one value can widen a range. An outlier therefore does not hide the next one.
const GROWTH_MAX: f64 = 0.01;
/// The score of any change in a constant series.
const SCORE_MAX: f64 = 1_000.0;
/// A signal that changes less than once in this many values moves in steps, like a battery level.
const STEP_INTERVAL_MIN: f64 = 16.0;
/// A smaller relative difference is a rounding error.
const ROUNDING: f64 = 4.0 * f64::EPSILON;
/// Keeps differences finite.
const VALUE_MAX: f64 = 1e300;
const SPIKE: DetectorSensitivity = DetectorSensitivity {
    threshold: 0.05,
    noise_factor: 1.5,
};
const CHANGE: DetectorSensitivity = DetectorSensitivity {
    threshold: 0.02,
    noise_factor: 0.3,
};

struct DetectorSensitivity {
    /// A higher score is an anomaly.
    threshold: f64,
    /// A smaller excess, in units of the noise, scores 0.
    noise_factor: f64,
}

/// Event: a reading for the detectors of one rule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DetectorInput {
    pub rule: String,
    pub settings: DetectorSettings,
    /// In the order of the rule's aggregates.
    pub values: [Option<f64>; DETECTORS_MAX],
}

/// Detectors start again when these change. Other edits of their rule keep what they have learned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetectorSettings {
    /// A hash of the watched expressions and the message filter.
    pub inputs: u32,
    pub history: u32,
}

/// The detectors of one rule for one device.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RuleDetectors {
    pub settings: DetectorSettings,
    pub all: Vec<AnomalyDetector>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AnomalyDetector {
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
    score: f64,
    /// For how many more values `score` is held.
    held: u8,
}

impl RuleDetectors {
    pub(super) fn update(previous: Option<Self>, input: &DetectorInput) -> Self {
        let settings = input.settings;
        let mut all = previous
            .filter(|known| known.settings == settings)
            .map(|known| known.all)
            .unwrap_or_default();
        for (index, value) in input.values.iter().enumerate() {
            let Some(value) = value.filter(|value| !value.is_nan()) else {
                continue;
            };
            if index >= all.len() {
                all.reserve_exact(index + 1 - all.len());
                all.resize(index + 1, AnomalyDetector::default());
            }
            all[index].add(value.clamp(-VALUE_MAX, VALUE_MAX), settings.history);
        }
        Self { settings, all }
    }
}

impl AnomalyDetector {
    /// `None` during the warm-up, as is [`Self::change_point`].
    pub fn spike_and_dip(&self) -> Option<f64> {
        self.is_trained.then_some(self.values.score)
    }

    pub fn change_point(&self) -> Option<f64> {
        self.is_trained.then_some(self.averages.score)
    }

    pub fn is_anomaly(&self) -> bool {
        self.values.score > SPIKE.threshold || self.averages.score > CHANGE.threshold
    }

    fn add(&mut self, value: f64, history: u32) {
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
        self.held = self.held.saturating_sub(1);
        if self.held == 0 || score >= self.score {
            (self.score, self.held) = (score, HOLD);
        } else if score > threshold {
            self.held = HOLD;
        }
    }
}
