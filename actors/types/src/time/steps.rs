//! Computes the elapsed time between two readings of a clock that may have been corrected in between.

use serde::{Deserialize, Serialize};

use super::Timestamp;

/// Maximum number of recorded corrections; the oldest are evicted.
pub const STEPS_MAX: usize = 8;
/// Tolerated skew between the clocks of two leaders that wrote timestamps before and after a correction.
const SLACK_MS: u64 = 60_000;

/// A clock correction: the time before and after the jump.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStep {
    pub from: Timestamp,
    pub to: Timestamp,
}

impl ClockStep {
    fn shift(self) -> i128 {
        i128::from(self.to.0) - i128::from(self.from.0)
    }
}

/// The corrections of a clock, oldest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockSteps {
    count: u8,
    steps: [ClockStep; STEPS_MAX],
}

impl ClockSteps {
    pub fn push(&mut self, step: ClockStep) {
        if usize::from(self.count) == STEPS_MAX {
            self.steps.rotate_left(1);
            self.count -= 1;
        }
        self.steps[usize::from(self.count)] = step;
        self.count += 1;
    }

    pub fn recorded(&self) -> &[ClockStep] {
        &self.steps[..usize::from(self.count).min(STEPS_MAX)]
    }

    /// Milliseconds elapsed between the clock readings `since` and `now`. If `since` could be from before or after a
    /// correction, the shorter time is returned, so nothing expires early.
    pub fn elapsed_ms(&self, since: Timestamp, now: Timestamp) -> u64 {
        let recorded = self.recorded();
        if recorded.is_empty() {
            return now.0.saturating_sub(since.0);
        }
        let difference = i128::from(now.0) - i128::from(since.0);
        // For each interval between corrections, track the total of the later corrections and whether the interval
        // contains `since`.
        let mut later_shift: i128 = recorded.iter().map(|step| step.shift()).sum();
        let mut interval_start = Timestamp(0);
        let (mut shortest, mut likely) = (i128::MAX, i128::MAX);
        let last = ClockStep { from: now, to: now };
        for step in recorded.iter().chain([&last]) {
            let elapsed = difference - later_shift;
            shortest = shortest.min(elapsed);
            if interval_start.minus_millis(SLACK_MS) <= since && since <= step.from.plus_millis(SLACK_MS) {
                likely = likely.min(elapsed);
            }
            later_shift -= step.shift();
            interval_start = step.to;
        }
        let elapsed = if likely == i128::MAX { shortest } else { likely };
        u64::try_from(elapsed.max(0)).unwrap_or(u64::MAX)
    }

    /// Whether the period from `since` to `until` has elapsed at `now`.
    pub fn has_elapsed(&self, since: Timestamp, until: Timestamp, now: Timestamp) -> bool {
        until <= now && self.elapsed_ms(since, now) >= until.0.saturating_sub(since.0)
    }

    /// The timestamp before which everything is at least `age_ms` old at `now`. Corrections do not count as age.
    pub fn cutoff(&self, now: Timestamp, age_ms: u64) -> Timestamp {
        let uncorrected = now.minus_millis(age_ms);
        let mut cutoff = uncorrected;
        for step in self.recorded().iter().rev() {
            if step.to <= cutoff {
                break;
            }
            // The same instant, as the clock showed it before this correction.
            cutoff = step.from.minus_millis(step.to.0 - cutoff.0);
        }
        cutoff.min(uncorrected)
    }

    /// The total of all forward corrections, in milliseconds.
    pub fn forward_ms(&self) -> u64 {
        let forward = self.recorded().iter().map(|step| step.to.0.saturating_sub(step.from.0));
        forward.fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;

    fn steps(each: &[(u64, u64)]) -> ClockSteps {
        let mut steps = ClockSteps::default();
        for (from, to) in each {
            steps.push(ClockStep {
                from: Timestamp(*from),
                to: Timestamp(*to),
            });
        }
        steps
    }

    #[test]
    fn correction_is_not_elapsed_time() {
        let start = 1000 * DAY;
        let elapsed = |each: &[(u64, u64)], since, now| steps(each).elapsed_ms(Timestamp(since), Timestamp(now));
        // Never corrected.
        assert_eq!(elapsed(&[], start, start + HOUR), HOUR);
        // Moved forward by 60 days, one hour after the start; timestamps from before and after the correction.
        let ahead = [(start + HOUR, start + HOUR + 60 * DAY)];
        assert_eq!(elapsed(&ahead, start, start + 60 * DAY + 3 * HOUR), 3 * HOUR);
        assert_eq!(
            elapsed(&ahead, start + 60 * DAY + 2 * HOUR, start + 60 * DAY + 3 * HOUR),
            HOUR
        );
        // Moved back by the same amount: ambiguous timestamps expire late rather than early, and unambiguous ones are
        // exact.
        let back = [(start + 60 * DAY + HOUR, start + HOUR)];
        assert_eq!(elapsed(&back, start + 60 * DAY, start + 2 * HOUR), 2 * HOUR);
        assert_eq!(elapsed(&back, start + HOUR + 30 * 60_000, start + 2 * HOUR), HOUR / 2);
        // Moved forward and back again.
        let both = [ahead[0], (start + 60 * DAY + 2 * HOUR, start + 2 * HOUR)];
        assert_eq!(elapsed(&both, start, start + 5 * HOUR), 5 * HOUR);
        // A clock that started in 1970.
        let unset = [(HOUR, 20_000 * DAY)];
        assert_eq!(elapsed(&unset, 0, 20_000 * DAY + HOUR), 2 * HOUR);
    }

    #[test]
    fn forward_correction_does_not_expire_a_period() {
        let corrected = steps(&[(10 * HOUR, 12 * HOUR)]);
        let ends =
            |steps: &ClockSteps, now| steps.has_elapsed(Timestamp(9 * HOUR), Timestamp(11 * HOUR), Timestamp(now));
        assert!(ends(&ClockSteps::default(), 11 * HOUR));
        assert!(!ends(&corrected, 12 * HOUR), "only one of two hours has elapsed");
        assert!(ends(&corrected, 13 * HOUR));
    }

    #[test]
    fn cutoff_excludes_corrections_within_its_period() {
        let (ahead, back) = ((100 * DAY, 160 * DAY), (161 * DAY, 101 * DAY));
        for (corrections, now, expected) in [
            (vec![], 100, 90),
            (vec![ahead], 161, 91),
            (vec![ahead], 175, 165),
            (vec![ahead, back], 102, 92),
            (vec![back], 102, 92),
        ] {
            let cutoff = steps(&corrections).cutoff(Timestamp(now * DAY), 10 * DAY);
            assert_eq!(cutoff, Timestamp(expected * DAY), "{corrections:?}");
        }
    }

    #[test]
    fn oldest_corrections_are_evicted() {
        let many: Vec<_> = (1..=20).map(|n| (n * DAY, n * DAY + HOUR)).collect();
        let retained = steps(&many);
        assert_eq!(retained.recorded().len(), STEPS_MAX);
        assert_eq!(retained.recorded()[0].from, Timestamp(13 * DAY));
        assert_eq!(retained.forward_ms(), 8 * HOUR);
    }
}
