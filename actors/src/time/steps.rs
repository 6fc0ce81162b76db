//! How much time has passed between two moments of a clock that was corrected in between.

use serde::{Deserialize, Serialize};

use super::Timestamp;

/// Corrections that are remembered; the oldest give way.
pub const STEPS_MAX: usize = 8;
/// How far apart the clocks of two leaders may be that stamped before and after a correction.
const SLACK_MS: u64 = 60_000;

/// A correction: where the clock stood, and where it went on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub from: Timestamp,
    pub to: Timestamp,
}

impl Step {
    fn shift(self) -> i128 {
        i128::from(self.to.0) - i128::from(self.from.0)
    }
}

/// The corrections of a clock, oldest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Steps {
    count: u8,
    steps: [Step; STEPS_MAX],
}

impl Steps {
    pub fn push(&mut self, step: Step) {
        if usize::from(self.count) == STEPS_MAX {
            self.steps.rotate_left(1);
            self.count -= 1;
        }
        self.steps[usize::from(self.count)] = step;
        self.count += 1;
    }

    pub fn known(&self) -> &[Step] {
        &self.steps[..usize::from(self.count).min(STEPS_MAX)]
    }

    /// Milliseconds that have passed since the clock said `since`, now that it says `now`. Where that
    /// may have been before or after a correction, the shorter time counts: nothing ends too early.
    pub fn passed_ms(&self, since: Timestamp, now: Timestamp) -> u64 {
        let known = self.known();
        if known.is_empty() {
            return now.0.saturating_sub(since.0);
        }
        let apart = i128::from(now.0) - i128::from(since.0);
        // Of each stretch between two corrections: what was corrected behind it, and whether it has `since`.
        let mut behind: i128 = known.iter().map(|step| step.shift()).sum();
        let mut begins = Timestamp(0);
        let (mut shortest, mut likely) = (i128::MAX, i128::MAX);
        let last = Step { from: now, to: now };
        for step in known.iter().chain([&last]) {
            let passed = apart - behind;
            shortest = shortest.min(passed);
            if begins.minus_millis(SLACK_MS) <= since && since <= step.from.plus_millis(SLACK_MS) {
                likely = likely.min(passed);
            }
            behind -= step.shift();
            begins = step.to;
        }
        let passed = if likely == i128::MAX { shortest } else { likely };
        u64::try_from(passed.max(0)).unwrap_or(u64::MAX)
    }

    /// Whether what began at `since` and lasts until `until` is over at `now`.
    pub fn is_over(&self, since: Timestamp, until: Timestamp, now: Timestamp) -> bool {
        until <= now && self.passed_ms(since, now) >= until.0.saturating_sub(since.0)
    }

    /// The timestamp before which everything is at least `age_ms` old at `now`. Corrections do not count as age.
    pub fn cutoff(&self, now: Timestamp, age_ms: u64) -> Timestamp {
        let uncorrected = now.minus_millis(age_ms);
        let mut cutoff = uncorrected;
        for step in self.known().iter().rev() {
            if step.to <= cutoff {
                break;
            }
            // The same moment, as the clock showed it before this correction.
            cutoff = step.from.minus_millis(step.to.0 - cutoff.0);
        }
        cutoff.min(uncorrected)
    }

    /// What the clock was put forward by all in all, in milliseconds.
    pub fn forward_ms(&self) -> u64 {
        let forward = self.known().iter().map(|step| step.to.0.saturating_sub(step.from.0));
        forward.fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;

    fn steps(each: &[(u64, u64)]) -> Steps {
        let mut steps = Steps::default();
        for (from, to) in each {
            steps.push(Step {
                from: Timestamp(*from),
                to: Timestamp(*to),
            });
        }
        steps
    }

    #[test]
    fn a_correction_is_no_time_that_has_passed() {
        let start = 1000 * DAY;
        let passed = |each: &[(u64, u64)], since, now| steps(each).passed_ms(Timestamp(since), Timestamp(now));
        // Never corrected.
        assert_eq!(passed(&[], start, start + HOUR), HOUR);
        // Put forward by 60 days, an hour after the first: what was stamped before and behind it.
        let ahead = [(start + HOUR, start + HOUR + 60 * DAY)];
        assert_eq!(passed(&ahead, start, start + 60 * DAY + 3 * HOUR), 3 * HOUR);
        assert_eq!(
            passed(&ahead, start + 60 * DAY + 2 * HOUR, start + 60 * DAY + 3 * HOUR),
            HOUR
        );
        // Put back by as much: late rather than early, and right again once it cannot be mistaken.
        let back = [(start + 60 * DAY + HOUR, start + HOUR)];
        assert_eq!(passed(&back, start + 60 * DAY, start + 2 * HOUR), 2 * HOUR);
        assert_eq!(passed(&back, start + HOUR + 30 * 60_000, start + 2 * HOUR), HOUR / 2);
        // There and back again.
        let both = [ahead[0], (start + 60 * DAY + 2 * HOUR, start + 2 * HOUR)];
        assert_eq!(passed(&both, start, start + 5 * HOUR), 5 * HOUR);
        // From 1970 on.
        let dead = [(HOUR, 20_000 * DAY)];
        assert_eq!(passed(&dead, 0, 20_000 * DAY + HOUR), 2 * HOUR);
    }

    #[test]
    fn what_is_over_by_the_clock_alone_is_not_over() {
        let corrected = steps(&[(10 * HOUR, 12 * HOUR)]);
        let ends = |steps: &Steps, now| steps.is_over(Timestamp(9 * HOUR), Timestamp(11 * HOUR), Timestamp(now));
        assert!(ends(&Steps::default(), 11 * HOUR));
        assert!(!ends(&corrected, 12 * HOUR), "one hour of two");
        assert!(ends(&corrected, 13 * HOUR));
    }

    #[test]
    fn a_cutoff_leaves_out_the_corrections_within_its_period() {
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
    fn the_oldest_corrections_give_way() {
        let many: Vec<_> = (1..=20).map(|n| (n * DAY, n * DAY + HOUR)).collect();
        let kept = steps(&many);
        assert_eq!(kept.known().len(), STEPS_MAX);
        assert_eq!(kept.known()[0].from, Timestamp(13 * DAY));
        assert_eq!(kept.forward_ms(), 8 * HOUR);
    }
}
