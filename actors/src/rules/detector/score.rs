//! What the scores of all detectors have in common.

use serde::{Deserialize, Serialize};

/// A higher score of a single value is an anomaly.
pub(super) const SPIKE_THRESHOLD: f64 = 0.05;
/// A higher score of a moving average is an anomaly.
pub(super) const CHANGE_THRESHOLD: f64 = 0.02;
/// The score of any change in a constant series.
pub(super) const SCORE_MAX: f64 = 1_000.0;
/// Values before the first score, unless the history is shorter.
pub(super) const WARM_UP: u32 = 300;
/// A smaller relative difference is a rounding error.
pub(super) const ROUNDING: f64 = 4.0 * f64::EPSILON;
/// A score is held for this many values, so that one incident is one alarm.
const HOLD: u8 = 50;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct HeldScore {
    pub score: f64,
    /// For how many more values `score` is held.
    remaining: u8,
}

impl HeldScore {
    pub fn update(&mut self, score: f64, threshold: f64) {
        self.remaining = self.remaining.saturating_sub(1);
        if self.remaining == 0 || score >= self.score {
            (self.score, self.remaining) = (score, HOLD);
        } else if score > threshold {
            self.remaining = HOLD;
        }
    }
}

pub(super) fn is_anomaly([spike, change]: [f64; 2]) -> bool {
    spike > SPIKE_THRESHOLD || change > CHANGE_THRESHOLD
}
