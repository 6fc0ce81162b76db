//! Estimates cluster time from several clocks, any of which may be wrong.
//!
//! Readings are passed in as millisecond offsets from this node's steady clock, so a correct clock has a constant
//! offset.

use actors::time::{Clock, ClockStep, ClockSteps, Timestamp};

use super::offset_between;
use super::persisted::PersistedClock;

/// Differences up to this size are slewed; larger ones are treated as jumps.
const SLEW_THRESHOLD_MS: u64 = 1_000;
/// Maximum slew per update (once a second): faster than crystal drift, but too slow to follow a frozen clock.
const SLEW_STEP_MS: i64 = 10;
/// How long a clock must be stable after a jump before it is trusted.
const JUMP_TRUST_DELAY_MS: u64 = 300_000;
/// Allowed variation during that period.
const JUMP_TOLERANCE_MS: u64 = 500;
/// How long a starting node waits for readings from a majority.
const MAJORITY_WAIT_MS: u64 = 60_000;
/// Maximum downtime that counts as elapsed time. A longer gap is indistinguishable from a wrong clock.
const DOWNTIME_MAX_MS: u64 = 86_400_000;
/// Earliest plausible time: the start of 2026.
pub const EARLIEST: Timestamp = Timestamp(1_767_225_600_000);

pub(super) struct ClockReadings {
    pub steady_ms: u64,
    /// This node's clock. `others_ms` has those of reachable peers.
    pub own_ms: i64,
    pub others_ms: Vec<i64>,
    /// The cluster time and corrections reported by settled peers.
    pub settled_peers: Vec<(i64, ClockSteps)>,
    /// Cluster size, including this node.
    pub nodes: usize,
}

impl ClockReadings {
    /// All readings in ascending order.
    fn clocks(&self) -> Vec<i64> {
        let mut clocks = self.others_ms.clone();
        clocks.push(self.own_ms);
        clocks.sort_unstable();
        clocks
    }
}

pub(super) struct ClockEstimator {
    pub offset_ms: i64,
    pub steps: ClockSteps,
    pub settled: bool,
    /// The last persisted time. Cleared once the estimate has settled.
    before: Option<Timestamp>,
    started_ms: u64,
    /// The offset that the clocks jumped to, and when it was first observed.
    jumped: Option<(i64, u64)>,
}

impl ClockEstimator {
    pub fn new(kept: Option<PersistedClock>, machine: &dyn Clock) -> Self {
        let steady_ms = machine.steady_ms();
        let mut estimator = Self {
            offset_ms: offset_between(machine.now().0, steady_ms),
            steps: ClockSteps::default(),
            settled: false,
            before: None,
            started_ms: steady_ms,
            jumped: None,
        };
        if let Some(kept) = kept {
            estimator.steps = kept.steps;
            estimator.before = Some(kept.time);
            // Same boot: the steady clock kept running.
            if kept.boot != 0 && kept.boot == machine.boot() && kept.steady_ms <= steady_ms {
                estimator.offset_ms = offset_between(kept.time.0, kept.steady_ms);
                estimator.settled = true;
            }
        }
        estimator
    }

    /// Updates the estimate. Returns `true` if the state must be persisted.
    pub fn update(&mut self, readings: ClockReadings) -> bool {
        if !self.settled {
            return self.settle(&readings);
        }
        let Some(median) = self.median(&readings) else {
            return false;
        };
        let difference = median - self.offset_ms;
        if difference.unsigned_abs() <= SLEW_THRESHOLD_MS {
            self.offset_ms += difference.clamp(-SLEW_STEP_MS, SLEW_STEP_MS);
            self.jumped = None;
            return false;
        }
        if at(readings.steady_ms, median) < EARLIEST {
            self.jumped = None;
            return false;
        }
        let ongoing_jump = self.jumped.filter(|(to, _)| to.abs_diff(median) <= JUMP_TOLERANCE_MS);
        let (to, since) = ongoing_jump.unwrap_or((median, readings.steady_ms));
        self.jumped = Some((to, since));
        let now = at(readings.steady_ms, self.offset_ms);
        if readings.steady_ms.saturating_sub(since) < JUMP_TRUST_DELAY_MS && now >= EARLIEST {
            return false;
        }
        tracing::warn!(
            by_ms = difference,
            "node clocks jumped and remained stable; stepping cluster time to match"
        );
        let to = at(readings.steady_ms, median);
        self.steps.push(ClockStep { from: now, to });
        self.offset_ms = median;
        self.jumped = None;
        true
    }

    /// The median offset, or `None` without readings from a majority.
    fn median(&self, readings: &ClockReadings) -> Option<i64> {
        let clocks = readings.clocks();
        if clocks.len() * 2 <= readings.nodes {
            return None;
        }
        // With an even count, either middle value may be right. Keep the current estimate if it lies between them.
        let (low, high) = (clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]);
        Some(self.offset_ms.clamp(low, high))
    }

    fn settle(&mut self, readings: &ClockReadings) -> bool {
        let waited_ms = readings.steady_ms.saturating_sub(self.started_ms);
        let mut settled_peers = readings.settled_peers.clone();
        settled_peers.sort_unstable_by_key(|(time_ms, _)| *time_ms);
        if let Some((time_ms, steps)) = settled_peers.get(settled_peers.len().saturating_sub(1) / 2) {
            (self.offset_ms, self.steps) = (*time_ms, *steps);
        } else {
            let clocks = readings.clocks();
            if clocks.len() * 2 <= readings.nodes && waited_ms < MAJORITY_WAIT_MS {
                return false;
            }
            // Prefer the lower median: a slow clock expires nothing early.
            let middle = (clocks.len() - 1) / 2;
            let possible = |clock: &&i64| at(readings.steady_ms, **clock) >= EARLIEST;
            let median = clocks[middle..].iter().find(possible).unwrap_or(&clocks[middle]);
            self.resume(*median, readings.steady_ms);
        }
        (self.settled, self.before) = (true, None);
        true
    }

    /// Sets the first estimate after a restart that the steady clock did not span.
    fn resume(&mut self, median: i64, steady_ms: u64) {
        self.offset_ms = median;
        let (Some(before), now) = (self.before, at(steady_ms, median)) else {
            return;
        };
        if now < before {
            // Do not go back before the persisted time. If the clocks stay there, this is later handled as a jump.
            self.offset_ms = offset_between(before.0, steady_ms);
        } else if now.0 - before.0 > DOWNTIME_MAX_MS {
            let from = before.plus_millis(DOWNTIME_MAX_MS);
            self.steps.push(ClockStep { from, to: now });
        }
    }
}

fn at(steady_ms: u64, offset_ms: i64) -> Timestamp {
    Timestamp(steady_ms.saturating_add_signed(offset_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;
    const HOUR: i64 = DAY / 24;
    /// 1 March 2027, as an offset from a steady clock that starts at boot.
    const NOW: i64 = 1_803_859_200_000;

    struct FakeMachineClock {
        steady_ms: u64,
        wall_ms: i64,
        boot: u128,
    }

    impl Clock for FakeMachineClock {
        fn now(&self) -> Timestamp {
            at(self.steady_ms, self.wall_ms)
        }

        fn monotonic_ms(&self) -> u64 {
            self.steady_ms
        }

        fn boot(&self) -> u128 {
            self.boot
        }
    }

    fn new_estimator(kept: Option<PersistedClock>, wall_ms: i64) -> ClockEstimator {
        let machine = FakeMachineClock {
            steady_ms: 1_000_000,
            wall_ms,
            boot: 1,
        };
        ClockEstimator::new(kept, &machine)
    }

    /// Feeds `secs` seconds of readings to the estimator. The first clock is the local one; the remaining `nodes` are
    /// unreachable.
    fn feed_readings(
        estimator: &mut ClockEstimator,
        from_s: u64,
        secs: u64,
        nodes: usize,
        clocks: impl Fn(u64) -> Vec<i64>,
    ) {
        for second in from_s..from_s + secs {
            let clocks = clocks(second);
            estimator.update(ClockReadings {
                steady_ms: 1_000_000 + second * 1000,
                own_ms: clocks[0],
                others_ms: clocks[1..].to_vec(),
                settled_peers: Vec::new(),
                nodes,
            });
        }
    }

    #[test]
    fn one_wrong_clock_of_three_is_ignored() {
        for wrong in [-60 * DAY, -2 * HOUR, 30_000, 2 * HOUR, 365 * DAY, -NOW] {
            // From first start, both on the wrong node and on a correct one.
            for clocks in [[NOW + wrong, NOW, NOW + 5], [NOW, NOW + wrong, NOW + 5]] {
                let mut estimator = new_estimator(None, clocks[0]);
                feed_readings(&mut estimator, 0, 1000, 3, |_| clocks.to_vec());
                assert!(estimator.settled);
                assert!(
                    estimator.offset_ms.abs_diff(NOW) <= 5,
                    "{wrong} {}",
                    estimator.offset_ms - NOW
                );
                assert!(estimator.steps.recorded().is_empty());
            }
        }
    }

    #[test]
    fn unstable_single_clock_is_not_followed() {
        /// The clock's offset after the given number of seconds.
        type ClockFn = fn(u64) -> i64;
        let cases: [(&str, ClockFn); 4] = [
            ("ahead for four minutes", |s| {
                NOW + if (20..260).contains(&s) { 60 * DAY } else { 0 }
            }),
            ("oscillating", |s| NOW + if s % 2 == 0 { 0 } else { HOUR }),
            ("frozen", |s| NOW - i64::try_from(s).unwrap() * 1000),
            ("in 1970", |s| if s < 5 { NOW } else { -1_000_000 }),
        ];
        for (name, clock) in cases {
            let mut estimator = new_estimator(None, NOW);
            feed_readings(&mut estimator, 0, 900, 1, |second| vec![clock(second)]);
            assert!(
                estimator.offset_ms.abs_diff(NOW) <= 2_000,
                "{name}: {}",
                estimator.offset_ms - NOW
            );
            assert!(estimator.steps.recorded().is_empty(), "{name}");
        }
    }

    #[test]
    fn stable_jump_is_accepted_without_aging_data() {
        let mut estimator = new_estimator(None, NOW);
        feed_readings(&mut estimator, 0, 400, 1, |second| {
            vec![if second < 10 { NOW } else { NOW + 40 * DAY }]
        });
        assert_eq!(estimator.offset_ms, NOW + 40 * DAY);
        let now = at(1_400_000, estimator.offset_ms);
        let stamped = at(1_000_000, NOW);
        assert_eq!(estimator.steps.elapsed_ms(stamped, now), 400_000);
    }

    #[test]
    fn jump_from_1970_is_accepted_immediately() {
        let mut estimator = new_estimator(None, -900_000);
        feed_readings(&mut estimator, 0, 30, 1, |second| {
            vec![if second < 20 { -900_000 } else { NOW }]
        });
        assert_eq!(estimator.offset_ms, NOW);
        assert_eq!(estimator.steps.recorded().len(), 1);
    }

    #[test]
    fn estimate_is_unchanged_without_majority() {
        let mut estimator = new_estimator(None, NOW);
        feed_readings(&mut estimator, 0, 10, 3, |_| vec![NOW, NOW, NOW]);
        feed_readings(&mut estimator, 10, 900, 3, |_| vec![NOW + 2 * HOUR]);
        assert_eq!(estimator.offset_ms, NOW);
    }

    #[test]
    fn restart_preserves_time_and_caps_downtime() {
        let kept = |boot, time_ms: i64| PersistedClock {
            boot,
            steady_ms: 900_000,
            time: at(900_000, time_ms),
            steps: ClockSteps::default(),
        };
        // Same boot, but the clock was set 60 days ahead in between.
        let mut estimator = new_estimator(Some(kept(1, NOW)), NOW + 60 * DAY);
        feed_readings(&mut estimator, 0, 100, 1, |_| vec![NOW + 60 * DAY]);
        assert_eq!(estimator.offset_ms, NOW);
        // New boot, 60 days later by the only clock: at most one day counts as elapsed.
        let mut estimator = new_estimator(Some(kept(2, NOW)), NOW + 60 * DAY);
        feed_readings(&mut estimator, 0, 1, 1, |_| vec![NOW + 60 * DAY]);
        assert_eq!(estimator.offset_ms, NOW + 60 * DAY);
        let passed = estimator
            .steps
            .elapsed_ms(at(900_000, NOW), at(1_000_000, estimator.offset_ms));
        assert_eq!(passed, DOWNTIME_MAX_MS);
        // A gap of a few hours is accepted.
        let mut estimator = new_estimator(Some(kept(2, NOW)), NOW + 3 * HOUR);
        feed_readings(&mut estimator, 0, 1, 1, |_| vec![NOW + 3 * HOUR]);
        assert!(estimator.steps.recorded().is_empty());
        // Time does not go back before the persisted value.
        let mut estimator = new_estimator(Some(kept(2, NOW)), NOW - 3 * HOUR);
        feed_readings(&mut estimator, 0, 1, 1, |_| vec![NOW - 3 * HOUR]);
        assert_eq!(at(1_000_000, estimator.offset_ms), at(900_000, NOW));
    }

    #[test]
    fn joining_node_adopts_time_and_corrections() {
        let mut steps = ClockSteps::default();
        steps.push(ClockStep {
            from: at(0, NOW - DAY),
            to: at(0, NOW),
        });
        let mut estimator = new_estimator(None, NOW - 40 * DAY);
        estimator.update(ClockReadings {
            steady_ms: 1_000_000,
            own_ms: NOW - 40 * DAY,
            others_ms: vec![NOW],
            settled_peers: vec![(NOW, steps)],
            nodes: 3,
        });
        assert_eq!(
            (estimator.settled, estimator.offset_ms, estimator.steps),
            (true, NOW, steps)
        );
    }
}
