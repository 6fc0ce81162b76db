//! Generates a device's alternating online and offline periods.

use super::ConnectivityProfile;
use crate::payloads::SeededRng;

/// A device's next outage. Times are scenario µs.
#[derive(Clone, Debug)]
pub struct OutageSchedule {
    pub start_us: u64,
    pub end_us: u64,
}

impl OutageSchedule {
    pub fn new(plan: &ConnectivityProfile, rng: &mut SeededRng) -> Self {
        let mut first = Self { start_us: 0, end_us: 0 };
        first.next(plan, rng);
        first
    }

    /// Truncates the outage at `until_us`. An outage that would start later is cancelled.
    pub fn limit(&mut self, until_us: u64) {
        self.end_us = self.end_us.min(until_us);
        if self.start_us >= until_us {
            (self.start_us, self.end_us) = (u64::MAX, u64::MAX);
        }
    }

    /// Advances to the next outage.
    pub fn next(&mut self, plan: &ConnectivityProfile, rng: &mut SeededRng) {
        let micros = |secs: f64| (secs.max(0.1) * 1e6) as u64;
        self.start_us = self.end_us.saturating_add(micros(plan.online_secs.draw(rng)));
        self.end_us = self.start_us.saturating_add(micros(plan.offline_secs.draw(rng)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::Dist;

    #[test]
    fn no_outage_outlasts_the_limit() {
        let plan = ConnectivityProfile {
            online_secs: Dist::Fixed(1.0),
            offline_secs: Dist::Fixed(4.0),
            graceful: true,
        };
        let mut rng = SeededRng::new(1);
        let mut outages = OutageSchedule::new(&plan, &mut rng);
        for expected in [(1_000_000, 5_000_000), (6_000_000, 8_000_000), (u64::MAX, u64::MAX)] {
            outages.limit(8_000_000);
            assert_eq!((outages.start_us, outages.end_us), expected);
            outages.next(&plan, &mut rng);
        }
    }

    #[test]
    fn outages_are_ordered_and_deterministic() {
        let plan = ConnectivityProfile {
            online_secs: Dist::Exponential { exponential: 10.0 },
            offline_secs: Dist::Fixed(2.0),
            graceful: false,
        };
        let list = |seed| {
            let mut rng = SeededRng::new(seed);
            let mut outages = OutageSchedule::new(&plan, &mut rng);
            let mut found = Vec::new();
            for _ in 0..50 {
                found.push((outages.start_us, outages.end_us));
                outages.next(&plan, &mut rng);
            }
            found
        };
        let found = list(1);
        assert!(found.iter().all(|(begin, end)| end - begin == 2_000_000));
        assert!(found.windows(2).all(|pair| pair[0].1 < pair[1].0));
        assert_eq!(found, list(1));
        assert_ne!(found, list(2));
    }
}
