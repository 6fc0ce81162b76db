//! The `routine` detector: an excursion is normal once it has occurred twice within nine days
//! (`docs/internals/adr/0153`).
//!
//! The value and four moving averages each have a [`LearnedRange`]. The value finds an excursion that is too high, and
//! the averages find one that is too long. The detector learns by counting values, so backlogs need no event time.
//! Time only makes it forget.

use serde::{Deserialize, Serialize};

use super::clock::{ReadingClock, ReadingTimes};
use super::learned_range::{larger, smaller, EpochExpiry, LearnedRange, RECURRENCE_HOURS};
use super::score::{is_anomaly, HeldScore, CHANGE_THRESHOLD, ROUNDING, SPIKE_THRESHOLD, WARM_UP};

/// The first values after power-on are ignored.
const IGNORED: u64 = 8;
/// The first epoch, in which every value is normal. The second one ends with the warm-up.
const FIRST_EPOCH: u64 = 64;
/// Later epochs last this multiple of the detector's age, so that a start-up transient is soon forgotten, but a routine
/// outlasts a weekend.
const EPOCH_AGES: u64 = 3;
const EPOCH_MIN: u64 = 2_000;
/// An epoch also ends after [`RECURRENCE_HOURS`], once it has enough values to show the normal range.
const TIMED_EPOCH_MIN: u64 = 200;
/// A pause counts as at most this much of an epoch, so that a machine that was switched off keeps its routine.
const PAUSE_HOURS_MAX: u8 = 24;
const FAST_SPAN: f64 = 16.0;
const SLOW_SPANS: [u64; 3] = [96, 576, 3_456];
const NOISE_SPAN: u64 = 256;
/// A smaller excess of the value scores 0, in units of the noise; for a signal that often jumps, of the width.
const SPIKE_NOISE_MIN: f64 = 4.0;
const SPIKE_WIDTH_MIN: f64 = 0.3;
/// A smaller excess of the fast average scores 0, in units of the noise.
const CHANGE_NOISE_MIN: f64 = 1.2;
/// A smaller excess of a slow average scores 0, in widths of the fast average's range.
const SLOW_WIDTH_MIN: f64 = 0.1;
/// A slow average varies with the length of a routine, so it scores only beyond this many of its own widths.
const SLOW_SCORE_MIN: f64 = 1.0;
/// A slow average scores after this many spans, once the signal has crossed it this often. A counter never does.
const SLOW_WARM_UP_SPANS: u64 = 6;
const SLOW_CROSSINGS_MIN: u8 = 4;
/// An excursion of up to this fraction of the width is learned at once.
const SMALL_EXCURSION: f64 = 0.1;
/// The fraction by which a routine may exceed its first occurrences. For an average, that includes their length.
const VALUE_MARGIN: f64 = 0.15;
const AVERAGE_MARGIN: f64 = 0.35;
/// The fraction by which one value widens a range during an excursion, so that a trend is no anomaly.
const GROWTH_MAX: f64 = 0.01;
/// After an anomaly of this many values, the slow averages accept the new level.
const ANOMALY_VALUES_MAX: u16 = 1_000;
/// A glitch such as 1e30 enters the averages with at most this many widths.
const GLITCH_WIDTHS_MAX: f64 = 1_000.0;
/// A signal that changes less than once in this many values moves in steps, like a battery level.
const STEP_INTERVAL_MIN: f64 = 16.0;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RoutineDetector {
    count: u64,
    epoch_start: u64,
    epoch_end: u64,
    epoch_hours: u8,
    clock: ReadingClock,
    is_trained: bool,
    /// The last two values, oldest first.
    previous: [f64; 2],
    /// The median of the last three values, which has no single glitches. It feeds the averages, `noise` and `step`.
    median: f64,
    /// The mean distance between consecutive medians.
    noise: f64,
    /// The smallest such distance other than 0; 0 if the value was constant during the warm-up.
    step: f64,
    values: LearnedRange,
    fast: WatchedAverage,
    slow: [SlowAverage; SLOW_SPANS.len()],
    spike: HeldScore,
    change: HeldScore,
    /// For how many values the current anomaly has lasted.
    anomaly_values: u16,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct WatchedAverage {
    value: f64,
    range: LearnedRange,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct SlowAverage {
    average: WatchedAverage,
    /// How often the fast average has crossed it, up to [`SLOW_CROSSINGS_MIN`].
    crossings: u8,
}

impl RoutineDetector {
    pub(super) fn scores(&self) -> Option<[f64; 2]> {
        self.is_trained.then_some([self.spike.score, self.change.score])
    }

    pub(super) fn add(&mut self, value: f64, times: ReadingTimes, history: u32) {
        self.advance_clock(times);
        let [older, newer] = self.previous;
        let median = larger(smaller(value, larger(older, newer)), smaller(older, newer));
        let warm_up = u64::from(WARM_UP.min(history));
        self.is_trained = self.count >= warm_up;
        if self.count < IGNORED {
            (self.median, self.epoch_end) = (median, FIRST_EPOCH);
            (self.values, self.fast) = (LearnedRange::of(median), WatchedAverage::of(median));
        } else {
            self.accept_step(value);
            self.update_median(median);
            self.update_scores(value);
        }
        (self.previous, self.count) = ([newer, value], self.count + 1);
        let is_overdue = self.epoch_hours > RECURRENCE_HOURS && self.count - self.epoch_start >= TIMED_EPOCH_MIN;
        if self.count == self.epoch_end || is_overdue && self.is_trained {
            self.end_epoch(warm_up, history.into());
        }
    }

    fn advance_clock(&mut self, times: ReadingTimes) {
        let hours = self.clock.advance(times, self.count);
        if hours > 0 {
            self.epoch_hours = self.epoch_hours.saturating_add(hours.min(PAUSE_HOURS_MAX));
            let slow = self.slow.iter_mut().map(|slow| &mut slow.average.range);
            for range in slow.chain([&mut self.values, &mut self.fast.range]) {
                range.age_peaks(hours);
            }
        }
    }

    /// Makes the next step of a signal that moves in steps normal.
    fn accept_step(&mut self, value: f64) {
        let is_stepped = self.noise * STEP_INTERVAL_MIN < self.step;
        let tolerance = self.step / 4.0;
        let is_one_step = ((value - self.previous[1]).abs() - self.step).abs() <= tolerance;
        // The step that revealed the size has started an excursion.
        if is_stepped && is_one_step && self.values.excursion_height() <= self.step + tolerance {
            for range in [&mut self.values, &mut self.fast.range] {
                range.end_excursion(f64::MAX, 0.0);
                range.include(value);
            }
        }
    }

    fn update_median(&mut self, mut median: f64) {
        let (centre, width) = (self.values.centre(), self.values.width());
        let mut distance_max = f64::MAX;
        if width > 0.0 && self.count >= FIRST_EPOCH {
            let margin = width * GLITCH_WIDTHS_MAX;
            median = larger(smaller(median, centre + margin), centre - margin);
            distance_max = width;
        }
        let distance = (median - self.median).abs();
        if distance > 0.0 && (distance < self.step || self.step == 0.0 && !self.is_trained) {
            self.step = distance;
        }
        self.noise += (smaller(distance, distance_max) - self.noise) / self.learned().min(NOISE_SPAN) as f64;
        self.median = median;
    }

    fn update_scores(&mut self, value: f64) {
        let rounding = self.median.abs() * ROUNDING;
        let spike = self.score_value(value, rounding);
        let mut change = self.score_fast_average(rounding);
        for index in 0..SLOW_SPANS.len() {
            change = larger(change, self.score_slow_average(index, rounding));
        }
        if self.is_trained {
            self.spike.update(spike, SPIKE_THRESHOLD);
            self.change.update(change, CHANGE_THRESHOLD);
        }
        self.anomaly_values = if self.scores().is_some_and(is_anomaly) {
            self.anomaly_values.saturating_add(1)
        } else {
            0
        };
    }

    fn score_value(&mut self, value: f64, rounding: f64) -> f64 {
        if self.count < FIRST_EPOCH {
            self.values.include(self.median);
            return 0.0;
        }
        let (growth, width) = (self.growth(), self.values.width());
        let excess_min = larger(rounding, smaller(self.noise * SPIKE_NOISE_MIN, width * SPIKE_WIDTH_MIN));
        if self.values.has_returned([value; 2], 0.5) {
            self.values
                .end_excursion(larger(excess_min, width * SMALL_EXCURSION), VALUE_MARGIN);
        }
        let score = self.values.score(value, excess_min);
        self.values.observe(value);
        self.values.follow(value, growth);
        score
    }

    fn score_fast_average(&mut self, rounding: f64) -> f64 {
        let (growth, span) = (self.growth(), smaller(FAST_SPAN, self.learned() as f64));
        let fast = &mut self.fast;
        fast.value += (self.median - fast.value) / span;
        if self.count < FIRST_EPOCH {
            fast.range.include(fast.value);
            return 0.0;
        }
        let excess_min = larger(rounding, self.noise * CHANGE_NOISE_MIN);
        if fast.range.has_returned([self.median, fast.value], 0.5) {
            fast.end_excursion(larger(excess_min, fast.range.width() * SMALL_EXCURSION));
        }
        let score = fast.range.score(fast.value, excess_min);
        fast.range.observe(fast.value);
        fast.range.follow(fast.value, growth);
        score
    }

    fn score_slow_average(&mut self, index: usize, rounding: f64) -> f64 {
        let (span, learned) = (SLOW_SPANS[index], self.learned());
        let SlowAverage { average, crossings } = &mut self.slow[index];
        average.value += (self.median - average.value) / span.min(learned) as f64;
        if learned <= span {
            average.range = LearnedRange::of(average.value);
            return 0.0;
        }
        let has_crossed = match *crossings % 2 {
            0 => self.fast.value > average.value + rounding,
            _ => self.fast.value < average.value - rounding,
        };
        *crossings = SLOW_CROSSINGS_MIN.min(*crossings + u8::from(has_crossed));
        if learned < span * SLOW_WARM_UP_SPANS || *crossings < SLOW_CROSSINGS_MIN {
            average.range.include(average.value);
            return 0.0;
        }
        let excess_min = larger(rounding, self.fast.range.width() * SLOW_WIDTH_MIN);
        // The average itself may not return before the next occurrence.
        if average.range.has_returned([self.median, self.fast.value], 0.0) {
            average.end_excursion(larger(excess_min, average.range.width() * SLOW_SCORE_MIN));
        }
        let score = average.range.score(average.value, excess_min);
        average.range.observe(average.value);
        if self.anomaly_values >= ANOMALY_VALUES_MAX {
            average.range.tolerate_excursion();
        }
        if score > SLOW_SCORE_MIN {
            score
        } else {
            0.0
        }
    }

    fn end_epoch(&mut self, warm_up: u64, history: u64) {
        let is_early = self.epoch_hours <= RECURRENCE_HOURS;
        let length = if self.count < warm_up {
            warm_up - self.count
        } else {
            (self.count * EPOCH_AGES).max(EPOCH_MIN).min(history)
        };
        (self.epoch_start, self.epoch_end, self.epoch_hours) = (self.count, self.count + length, 0);
        let expiry = EpochExpiry {
            expires_peaks: length == history,
            is_early,
        };
        self.values.end_epoch(self.previous[1], expiry, VALUE_MARGIN);
        let slow = self.slow.iter_mut().map(|slow| &mut slow.average);
        for average in slow.chain([&mut self.fast]) {
            average.range.end_epoch(average.value, expiry, AVERAGE_MARGIN);
        }
    }

    /// The number of values that were not ignored, including the current one.
    fn learned(&self) -> u64 {
        self.count + 1 - IGNORED
    }

    /// An excursion that begins in the warm-up must not raise an alarm at its end.
    fn growth(&self) -> f64 {
        if self.is_trained {
            GROWTH_MAX
        } else {
            1.0
        }
    }
}

impl WatchedAverage {
    fn of(value: f64) -> Self {
        let range = LearnedRange::of(value);
        Self { value, range }
    }

    /// An excursion that is not learned leaves no trace in the average, so the next one is measured in the same way.
    fn end_excursion(&mut self, height_max: f64) {
        if !self.range.end_excursion(height_max, AVERAGE_MARGIN) {
            self.value = self.range.centre();
        }
    }
}
