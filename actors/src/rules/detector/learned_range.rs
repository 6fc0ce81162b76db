//! The normal range of one signal of the `routine` detector. A large excursion widens the range only once a similar
//! one has followed it.
//!
//! Positions on the low side are negated, so that on both sides a larger number is further out.

use serde::{Deserialize, Serialize};

use super::score::SCORE_MAX;

/// Maximum number of excursions that wait for a repetition. A routine with more dissimilar ones is never learned, because
/// each is forgotten before it repeats.
const PEAKS_MAX: usize = 8;
/// An excursion waits this long for a repetition: a week, and a margin for holidays.
pub(super) const RECURRENCE_HOURS: u8 = 9 * 24;
/// Excursions are similar if their heights differ by at most this factor.
const SIMILARITY: f64 = 2.0;
/// A limit is forgotten if no value of an epoch came within this fraction of the width.
const UNUSED_WIDTH_MAX: f64 = 0.3;
/// An average has returned from an excursion once this fraction of its height is left.
const REMAINDER_MAX: f64 = 0.2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum RangeSide {
    High,
    Low,
}

const SIDES: [RangeSide; 2] = [RangeSide::High, RangeSide::Low];

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct LearnedRange {
    /// By side, as is `used`.
    limits: [f64; 2],
    /// How much of the range this epoch has used.
    used: [f64; 2],
    /// Whether a repetition has set the limit, by side. Other limits may be left from the start-up.
    is_routine: [bool; 2],
    /// The excursions that have occurred once, oldest first.
    peaks: Vec<RangePeak>,
    has_peak_in_epoch: bool,
    excursion: Option<RangeExcursion>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct RangeExcursion {
    side: RangeSide,
    peak: f64,
    /// Replaces the limit until the excursion ends.
    limit: f64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct RangePeak {
    value: f64,
    age_hours: u8,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct EpochExpiry {
    /// Whether peaks from before the epoch are forgotten.
    pub expires_peaks: bool,
    /// Whether the epoch was too short to show that a routine has stopped.
    pub is_early: bool,
}

impl RangeSide {
    /// Converts a value to a position on this side, and back.
    fn orient(self, value: f64) -> f64 {
        match self {
            Self::High => value,
            Self::Low => -value,
        }
    }
}

impl LearnedRange {
    pub fn of(value: f64) -> Self {
        Self {
            limits: [value, -value],
            used: [value, -value],
            ..Self::default()
        }
    }

    pub fn width(&self) -> f64 {
        (self.limits[0] + self.limits[1]).abs()
    }

    pub fn centre(&self) -> f64 {
        (self.limits[0] - self.limits[1]) / 2.0
    }

    /// 0 without an excursion.
    pub fn excursion_height(&self) -> f64 {
        let height = |it: &RangeExcursion| it.peak - self.limits[it.side as usize];
        self.excursion.as_ref().map_or(0.0, height)
    }

    /// How far `value` lies outside, as a fraction of the width; 0 up to a distance of `excess_min`.
    pub fn score(&self, value: f64, excess_min: f64) -> f64 {
        let [high, low] = self.current_limits();
        let excess = larger(value - high, -value - low);
        if excess > excess_min {
            smaller(excess / (high + low).abs(), SCORE_MAX)
        } else {
            0.0
        }
    }

    /// Makes `value` normal at once.
    pub fn include(&mut self, value: f64) {
        for side in SIDES {
            self.extend(side, side.orient(value));
        }
    }

    /// Records a value. One that is outside starts or continues an excursion.
    pub fn observe(&mut self, value: f64) {
        for side in SIDES {
            let (position, limit) = (side.orient(value), self.limits[side as usize]);
            self.used[side as usize] = larger(self.used[side as usize], smaller(position, limit));
            if position > limit {
                let peak = position;
                let excursion = self.excursion.get_or_insert(RangeExcursion { side, peak, limit });
                if excursion.side == side {
                    excursion.peak = larger(excursion.peak, position);
                }
            }
        }
    }

    /// Moves the limit of the excursion towards `value`, by at most `growth` times the width, or times the distance if
    /// the range is a single value.
    pub fn follow(&mut self, value: f64, growth: f64) {
        let [high, low] = self.current_limits();
        let Some(RangeExcursion { side, limit, .. }) = &mut self.excursion else {
            return;
        };
        let (position, grown) = (side.orient(value), *limit + (high + low) * growth);
        if position > *limit {
            *limit = if grown > *limit {
                smaller(grown, position)
            } else {
                *limit + (position - *limit) * growth
            };
        }
    }

    /// Stops scoring the excursion.
    pub fn tolerate_excursion(&mut self) {
        if let Some(excursion) = &mut self.excursion {
            excursion.limit = f64::MAX;
        }
    }

    /// Whether there is an excursion, `value` is back inside by `depth` times the width, and `average`, which lags
    /// behind, has almost followed it.
    pub fn has_returned(&self, [value, average]: [f64; 2], depth: f64) -> bool {
        self.excursion
            .as_ref()
            .is_some_and(|&RangeExcursion { side, peak, .. }| {
                let limit = self.limits[side as usize];
                let inside = limit - self.width() * depth;
                side.orient(value) <= inside && side.orient(average) <= inside + (peak - limit) * REMAINDER_MAX
            })
    }

    /// Learns the excursion if it is at most `height_max` high, or if it repeats an earlier one; a routine may then be
    /// higher by the fraction `margin`. Returns whether the excursion was learned.
    pub fn end_excursion(&mut self, height_max: f64, margin: f64) -> bool {
        let Some(RangeExcursion { side, peak, .. }) = self.excursion.take() else {
            return true;
        };
        let limit = self.limits[side as usize];
        let height = peak - limit;
        if height <= height_max {
            self.extend(side, peak);
            return true;
        }
        let mut heights = self
            .peaks
            .iter()
            .rev()
            .map(|earlier| side.orient(earlier.value) - limit);
        let similar = heights.find(|earlier| *earlier <= height * SIMILARITY && height <= earlier * SIMILARITY);
        match similar {
            Some(earlier) => self.extend(side, limit + larger(height, earlier) * (1.0 + margin)),
            None => self.remember(side.orient(peak)),
        }
        self.is_routine[side as usize] |= similar.is_some();
        similar.is_some()
    }

    pub fn age_peaks(&mut self, hours: u8) {
        self.peaks.retain_mut(|peak| {
            peak.age_hours = peak.age_hours.saturating_add(hours);
            peak.age_hours <= RECURRENCE_HOURS
        });
    }

    /// Forgets the limits that the epoch has not used. After an early end, one more occurrence restores a routine.
    /// `value` is the first one of the next epoch, and `margin` is that of [`Self::end_excursion`].
    pub fn end_epoch(&mut self, value: f64, expiry: EpochExpiry, margin: f64) {
        let (limits, used) = (self.limits, self.used);
        let has_lasted = |it: &mut RangeExcursion| -used[1 - it.side as usize] > limits[it.side as usize];
        if let Some(new_level) = self.excursion.take_if(has_lasted) {
            self.extend(new_level.side, new_level.peak);
        }
        if expiry.expires_peaks && !self.has_peak_in_epoch {
            self.peaks = Vec::new();
        }
        self.has_peak_in_epoch = false;
        let width = self.width();
        for side in SIDES {
            let (at, limit) = (side as usize, self.limits[side as usize]);
            // The epoch may have only one occurrence of a weekly routine, which need not use the margin.
            let margin = if self.is_routine[at] && !expiry.is_early {
                margin
            } else {
                0.0
            };
            if limit - self.used[at] > width * (UNUSED_WIDTH_MAX + margin) / (1.0 + margin) {
                self.limits[at] = self.used[at];
                if self.is_routine[at] && expiry.is_early {
                    self.remember(side.orient(limit));
                }
            }
            self.used[at] = smaller(side.orient(value), self.limits[at]);
        }
    }

    fn current_limits(&self) -> [f64; 2] {
        let mut limits = self.limits;
        if let Some(excursion) = &self.excursion {
            limits[excursion.side as usize] = excursion.limit;
        }
        limits
    }

    fn extend(&mut self, side: RangeSide, position: f64) {
        for known in [&mut self.limits[side as usize], &mut self.used[side as usize]] {
            *known = larger(*known, position);
        }
    }

    fn remember(&mut self, peak: f64) {
        let [high, low] = self.limits;
        self.peaks
            .retain(|earlier| earlier.value > high || -earlier.value > low);
        if self.peaks.len() >= PEAKS_MAX {
            self.peaks.remove(0);
        }
        self.peaks.push(RangePeak {
            value: peak,
            age_hours: 0,
        });
        self.has_peak_in_epoch = true;
    }
}

/// Unlike `f64::max`, a comparison chooses between 0 and -0 in the same way on every platform.
pub(super) fn larger(first: f64, second: f64) -> f64 {
    if second > first {
        second
    } else {
        first
    }
}

pub(super) fn smaller(first: f64, second: f64) -> f64 {
    if second < first {
        second
    } else {
        first
    }
}
