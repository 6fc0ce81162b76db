//! Tracks what node heartbeats have confirmed about one Raft group, and decides whether the group may stay quiescent.
//!
//! No wake-up is needed: a liveness confirmation expires unless it is repeated, and the group's own heartbeats then take
//! over (`docs/internals/adr/0066`). Confirmations never count towards a commit or a read. The module is pure: the
//! caller supplies evidence and time.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Number of heartbeats for which a follower may lag without progress. A commit reaches it within two.
const STALLED_HEARTBEATS_MAX: u8 = 3;
/// Upper limit of the extended heartbeat interval. A check for contact within the last second must not depend on a
/// single response.
const NODE_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// The amount added to a timeout for a peer with this round-trip time.
pub fn allowance(round_trip: Duration) -> Duration {
    2 * round_trip
}

#[derive(Clone, Copy, Debug)]
pub struct HeartbeatTiming {
    /// Heartbeat interval of one group.
    pub heartbeat: Duration,
    pub election_min: Duration,
    /// Also how long a follower rejects candidates after its last contact with the leader.
    pub election_max: Duration,
}

impl HeartbeatTiming {
    /// Interval of node heartbeats, up to twice a group's. If one is missed, the groups resume their own heartbeats.
    pub fn node_interval(self) -> Duration {
        let stretched = (2 * self.heartbeat).min(self.election_max / 3);
        stretched.min(NODE_INTERVAL_MAX).max(self.heartbeat)
    }
}

/// A leader and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTerm {
    pub leader: NodeId,
    pub term: u64,
}

/// Heartbeat response of a follower that recognizes the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerAck {
    /// The follower's commit index.
    pub committed: u64,
    /// Whether a reader is tailing the follower's log.
    pub has_readers: bool,
}

/// A leader's record of its followers' responses to node heartbeats in one term.
#[derive(Debug, Default)]
pub struct FollowerResponses {
    followers: BTreeMap<NodeId, FollowerProgress>,
}

#[derive(Clone, Copy, Debug)]
struct FollowerProgress {
    /// Send time of the last heartbeat that found the follower in sync.
    in_sync_at: Option<Instant>,
    last: FollowerAck,
    /// Consecutive heartbeats at which the follower lagged without progress.
    stalled_heartbeats: u8,
}

impl FollowerResponses {
    /// Records the response to a heartbeat sent at `sent`, when the leader's commit index was `committed`. A follower
    /// that lags without progress either needs the group's own heartbeats or has a stalled disk.
    pub fn record(&mut self, node: NodeId, answer: Option<FollowerAck>, committed: u64, sent: Instant) {
        let Some(now) = answer else {
            self.followers.remove(&node);
            return;
        };
        let follower = self.followers.entry(node).or_insert(FollowerProgress {
            in_sync_at: None,
            last: now,
            stalled_heartbeats: STALLED_HEARTBEATS_MAX,
        });
        follower.stalled_heartbeats = if now.committed >= committed || now.committed > follower.last.committed {
            0
        } else {
            follower.stalled_heartbeats.saturating_add(1)
        };
        follower.last = now;
        if follower.stalled_heartbeats < STALLED_HEARTBEATS_MAX {
            follower.in_sync_at = Some(sent);
        }
    }

    pub fn responded_within(&self, node: NodeId, age: Duration, now: Instant) -> bool {
        let at = self.followers.get(&node).and_then(|follower| follower.in_sync_at);
        at.is_some_and(|at| now.saturating_duration_since(at) <= age)
    }

    /// Whether the follower has reported that no reader is tailing its log.
    pub fn has_no_readers(&self, node: NodeId) -> bool {
        self.followers
            .get(&node)
            .is_some_and(|follower| !follower.last.has_readers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: HeartbeatTiming = HeartbeatTiming {
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(400),
        election_max: Duration::from_millis(600),
    };

    #[test]
    fn several_node_heartbeats_fit_in_one_lease() {
        for (heartbeat, election_max, beat) in [(100, 600, 200), (10, 600, 20), (100, 300, 100), (500, 6_000, 500)] {
            let [heartbeat, election_max, beat] = [heartbeat, election_max, beat].map(Duration::from_millis);
            let timing = HeartbeatTiming {
                heartbeat,
                election_max,
                ..TIMING
            };
            assert_eq!(timing.node_interval(), beat, "{timing:?}");
        }
    }

    #[test]
    fn follower_counts_while_in_sync_or_progressing() {
        // A follower's responses to consecutive heartbeats from a leader with commit index 10.
        let cases: [(&[Option<u64>], bool); 7] = [
            (&[Some(10)], true),
            (&[Some(9)], false),
            (&[Some(3), Some(4)], true),
            (&[Some(8), Some(9), Some(9), Some(9)], true),
            (&[Some(8), Some(9), Some(9), Some(9), Some(9)], false),
            (&[Some(10), None], false),
            (&[Some(10), None, Some(0)], false),
        ];
        for (responses, counts) in cases {
            let (mut answers, mut now) = (FollowerResponses::default(), Instant::now());
            for committed in responses {
                now += TIMING.heartbeat;
                let has_readers = false;
                answers.record(
                    2,
                    committed.map(|committed| FollowerAck { committed, has_readers }),
                    10,
                    now,
                );
            }
            assert_eq!(
                answers.responded_within(2, Duration::ZERO, now),
                counts,
                "{responses:?}"
            );
        }
    }
}
