//! Detects round-trip times that are too long for the Raft timers.
//!
//! A leader's lease starts when it sends a heartbeat. If a majority responds only after the lease has expired, the node
//! remains leader but accepts no writes.

use std::time::Duration;

use crate::raft::leader_liveness::HeartbeatTiming;

/// How long the round trips must stay too long. Longer than a brief overload.
const SUSTAINED_MS: u64 = 5_000;

pub struct SlowLinks {
    pub limit: Duration,
    since_ms: Option<u64>,
}

impl SlowLinks {
    pub fn new(timing: HeartbeatTiming) -> Self {
        Self {
            limit: timing.election_max.saturating_sub(timing.heartbeat),
            since_ms: None,
        }
    }

    /// Returns whether reaching a majority of `members` has been too slow for a sustained period. `round_trips` covers
    /// the other reachable members. `overloaded` means that this node's timers are late, which inflates the
    /// measurements.
    pub fn observe(&mut self, members: usize, round_trips: &[Duration], overloaded: bool, now_ms: u64) -> bool {
        let needed = members / 2;
        let near = round_trips.iter().filter(|time| **time < self.limit).count();
        let is_slow = near < needed && round_trips.len() >= needed;
        let is_sustained = |since: u64| now_ms >= since + SUSTAINED_MS;
        self.since_ms = match self.since_ms {
            _ if !is_slow => None,
            Some(since) if !overloaded || is_sustained(since) => Some(since),
            _ => Some(now_ms),
        };
        self.since_ms.is_some_and(is_sustained)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_that_stays_distant_counts() {
        let mut links = SlowLinks {
            limit: Duration::from_millis(500),
            since_ms: None,
        };
        let cases: [(u64, &[u64], bool, bool); 8] = [
            (0, &[300, 900], false, false),
            (6_000, &[], false, false),
            (12_000, &[700, 900], false, false),
            (15_000, &[700, 900], true, false),
            (18_000, &[700, 900], false, false),
            (20_000, &[700], false, true),
            (21_000, &[700, 900], true, true),
            (22_000, &[300, 900], false, false),
        ];
        for (now_ms, times, overloaded, slow) in cases {
            let times: Vec<Duration> = times.iter().copied().map(Duration::from_millis).collect();
            assert_eq!(links.observe(3, &times, overloaded, now_ms), slow, "{now_ms}");
        }
    }
}
