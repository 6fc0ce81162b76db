//! When a device is out of reach: times within reach and out of it, one after the other.

use super::Connectivity;
use crate::payloads::SeededRng;

/// The next outage of a device. Times are scenario time in µs.
#[derive(Clone, Debug)]
pub struct Outages {
    pub begins_us: u64,
    pub ends_us: u64,
}

impl Outages {
    pub fn begin(plan: &Connectivity, rng: &mut SeededRng) -> Self {
        let mut first = Self {
            begins_us: 0,
            ends_us: 0,
        };
        first.next(plan, rng);
        first
    }

    /// Cuts the outage off at `until_us`; one that would begin later never begins.
    pub fn limit(&mut self, until_us: u64) {
        self.ends_us = self.ends_us.min(until_us);
        if self.begins_us >= until_us {
            (self.begins_us, self.ends_us) = (u64::MAX, u64::MAX);
        }
    }

    /// Moves on to the outage after this one.
    pub fn next(&mut self, plan: &Connectivity, rng: &mut SeededRng) {
        let micros = |secs: f64| (secs.max(0.1) * 1e6) as u64;
        self.begins_us = self.ends_us.saturating_add(micros(plan.online_secs.draw(rng)));
        self.ends_us = self.begins_us.saturating_add(micros(plan.offline_secs.draw(rng)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::Dist;

    #[test]
    fn no_outage_outlasts_the_limit() {
        let plan = Connectivity {
            online_secs: Dist::Fixed(1.0),
            offline_secs: Dist::Fixed(4.0),
            graceful: true,
        };
        let mut rng = SeededRng::new(1);
        let mut outages = Outages::begin(&plan, &mut rng);
        for expected in [(1_000_000, 5_000_000), (6_000_000, 8_000_000), (u64::MAX, u64::MAX)] {
            outages.limit(8_000_000);
            assert_eq!((outages.begins_us, outages.ends_us), expected);
            outages.next(&plan, &mut rng);
        }
    }

    #[test]
    fn outages_follow_one_another_and_are_the_seeds() {
        let plan = Connectivity {
            online_secs: Dist::Exponential { exponential: 10.0 },
            offline_secs: Dist::Fixed(2.0),
            graceful: false,
        };
        let list = |seed| {
            let mut rng = SeededRng::new(seed);
            let mut outages = Outages::begin(&plan, &mut rng);
            let mut found = Vec::new();
            for _ in 0..50 {
                found.push((outages.begins_us, outages.ends_us));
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
