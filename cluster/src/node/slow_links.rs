//! Decides whether the round trips to the other nodes are too long for the Raft timers.
//!
//! A leader's lease runs from the moment it sends a heartbeat. If a majority answers only when the lease is over, the
//! leader stays in office and takes no write.

use std::time::Duration;

use crate::raft::leader_liveness::HeartbeatTiming;

/// How long the round trips must be too long: longer than a moment of overload.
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

    /// Returns whether a majority of `members` has been too far away for long. `round_trips` are those to the
    /// reachable other members. `overloaded`: this node's timers are late, which inflates them.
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
