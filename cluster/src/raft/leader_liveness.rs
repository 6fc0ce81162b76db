//! What the heartbeat between two nodes has said of one group, and whether the group may rest for it.
//!
//! Nothing has to be woken: a vouch runs out unless it is repeated, and then the group's own timers run
//! (`docs/adr/0066`). No vouch counts for a commit or a read. Pure: evidence and time in, judgements out.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::config::ClusterConfig;

/// Heartbeats at which a follower may stand behind its leader without a step. A commit reaches it within two.
const STALLED_HEARTBEATS_MAX: u8 = 3;
/// Whoever asks whether a follower was heard within a second must not depend on a single answer.
const NODE_INTERVAL_MAX: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
pub struct HeartbeatTiming {
    /// Between those of one group.
    pub heartbeat: Duration,
    pub election_min: Duration,
    /// Also how long a follower is loyal after it has heard its leader.
    pub election_max: Duration,
}

impl HeartbeatTiming {
    pub fn from_config(config: &ClusterConfig) -> Self {
        Self {
            heartbeat: config.heartbeat,
            election_min: config.election_min,
            election_max: config.election_max,
        }
    }

    /// Between the heartbeats of a node. Up to twice a group's: when one is missed, the groups' own begin.
    pub fn node_interval(self) -> Duration {
        let stretched = (2 * self.heartbeat).min(self.election_max / 3);
        stretched.min(NODE_INTERVAL_MAX).max(self.heartbeat)
    }
}

/// A leader in one of its terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTerm {
    pub leader: NodeId,
    pub term: u64,
}

/// What a follower answers that follows the leader in question.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerAck {
    /// How far it knows the log to be committed.
    pub committed: u64,
    /// Somebody reads from it as the log grows.
    pub has_readers: bool,
}

/// On a follower: the last time that its leader's node vouched for the leader.
#[derive(Clone, Copy, Debug)]
pub struct LeaderLease {
    pub leader_term: LeaderTerm,
    pub at: Instant,
    /// Unless the leader has died since, or is handing over.
    pub is_active: bool,
}

impl LeaderLease {
    fn expires_at(&self, timing: HeartbeatTiming) -> Instant {
        match self.is_active {
            true => self.at + timing.election_max,
            false => self.at,
        }
    }

    /// Whether candidates are refused.
    pub fn rejects_candidates(&self, timing: HeartbeatTiming, now: Instant) -> bool {
        now < self.expires_at(timing)
    }

    /// Whether the voter with this place in line has to wait with an election.
    pub fn defers_election(&self, rank: u32, timing: HeartbeatTiming, now: Instant) -> bool {
        let spacing = timing.election_max.saturating_sub(timing.election_min);
        now < self.expires_at(timing) + timing.election_min + spacing * rank
    }
}

/// On a leader: what the nodes of its followers have answered in one term.
#[derive(Debug, Default)]
pub struct FollowerResponses {
    followers: BTreeMap<NodeId, FollowerProgress>,
}

#[derive(Clone, Copy, Debug)]
struct FollowerProgress {
    /// When the last heartbeat left that found it in step.
    in_sync_at: Option<Instant>,
    last: FollowerAck,
    /// Heartbeats on end at which it was behind and no further.
    stalled_heartbeats: u8,
}

impl FollowerResponses {
    /// The answer to a heartbeat that left at `sent`, when the leader had `committed`. A follower that is behind and
    /// does not move needs the group's own heartbeats, or its disk hangs.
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
        follower.stalled_heartbeats = match now.committed >= committed || now.committed > follower.last.committed {
            true => 0,
            false => follower.stalled_heartbeats.saturating_add(1),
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

    /// Whether the follower has said that nobody waits for its news.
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
    fn lease_expires_for_voters_in_rank_order() {
        let at = Instant::now();
        let leader_term = LeaderTerm { leader: 1, term: 1 };
        // Whether it binds, milliseconds later: whether it is loyal, the first voter waits, the second one waits.
        for (is_active, ms, expected) in [
            (true, 599, [true, true, true]),
            (true, 600, [false, true, true]),
            (true, 1_000, [false, false, true]),
            (true, 1_200, [false, false, false]),
            (false, 0, [false, true, true]),
            (false, 400, [false, false, true]),
        ] {
            let (lease, now) = (
                LeaderLease {
                    leader_term,
                    at,
                    is_active,
                },
                at + Duration::from_millis(ms),
            );
            let found = [
                lease.rejects_candidates(TIMING, now),
                lease.defers_election(0, TIMING, now),
                lease.defers_election(1, TIMING, now),
            ];
            assert_eq!(found, expected, "{is_active}, {ms} ms");
        }
    }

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
        // What a follower answers to one heartbeat after the other, of a leader that has committed 10.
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
