//! Records when a replica knew no leader, so that silence rules do not count that time as device inactivity.

use actors::rules::{Outage, RecentOutages};
use actors::time::{Clock, Timestamp};

#[derive(Default)]
pub struct OutageTracker {
    /// Monotonic milliseconds, while no leader is known.
    leaderless_since_ms: Option<u64>,
    leaderless: Outage,
}

impl OutageTracker {
    /// Called at the replica's start, and with every change of its role.
    pub fn observe(&mut self, has_leader: bool, now: Timestamp, monotonic_ms: u64) {
        if !has_leader {
            self.leaderless_since_ms.get_or_insert(monotonic_ms);
        } else if let Some(since_ms) = self.leaderless_since_ms.take() {
            let (known, duration_ms) = (self.leaderless, monotonic_ms.saturating_sub(since_ms));
            // A short election must not cut the grace period of a long outage short.
            if now.plus_millis(duration_ms) >= known.end.plus_millis(known.duration_ms) {
                self.leaderless = Outage { end: now, duration_ms };
            }
        }
    }

    /// Returns the outages for a leader that starts serving now.
    pub fn at_takeover(&self, clock: &dyn Clock) -> RecentOutages {
        let downtime = clock.downtime().map(|(from, end)| Outage {
            end,
            duration_ms: end.0.saturating_sub(from.0),
        });
        RecentOutages {
            edge: None,
            takeover: Outage {
                end: clock.now(),
                duration_ms: 0,
            },
            leaderless: self.leaderless,
            downtime: downtime.unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_outage_is_remembered_until_its_grace_period_ends() {
        let mut tracker = OutageTracker::default();
        let mut outage = |from: u64, to: u64| {
            for (has_leader, at) in [(false, from), (false, from + 1), (true, to), (true, to + 1)] {
                tracker.observe(has_leader, Timestamp(at), at);
            }
            (tracker.leaderless.end.0, tracker.leaderless.duration_ms)
        };
        assert_eq!(outage(100, 1_100), (1_100, 1_000));
        assert_eq!(outage(1_200, 1_210), (1_100, 1_000));
        assert_eq!(outage(3_000, 3_010), (3_010, 10));
    }
}
