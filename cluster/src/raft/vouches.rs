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
const STANDING_MAX: u8 = 3;
/// Whoever asks whether a follower was heard within a second must not depend on a single answer.
const STRETCHED_MAX: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Between those of one group.
    pub heartbeat: Duration,
    pub election_min: Duration,
    /// Also how long a follower is loyal after it has heard its leader.
    pub election_max: Duration,
}

impl Timing {
    pub fn of(config: &ClusterConfig) -> Self {
        Self {
            heartbeat: config.heartbeat,
            election_min: config.election_min,
            election_max: config.election_max,
        }
    }

    /// Between the heartbeats of a node. Up to twice a group's: when one is missed, the groups' own begin.
    pub fn beat(self) -> Duration {
        let stretched = (2 * self.heartbeat).min(self.election_max / 3);
        stretched.min(STRETCHED_MAX).max(self.heartbeat)
    }
}

/// A leader in one of its terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reign {
    pub leader: NodeId,
    pub term: u64,
}

/// What a follower answers that follows the leader in question.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follows {
    /// How far it knows the log to be committed.
    pub committed: u64,
    /// Somebody reads from it as the log grows.
    pub is_read: bool,
}

/// On a follower: the last time that its leader's node vouched for the leader.
#[derive(Clone, Copy, Debug)]
pub struct Word {
    pub reign: Reign,
    pub at: Instant,
    /// Unless the leader has died since, or is handing over.
    pub binds: bool,
}

impl Word {
    fn loyal_until(&self, timing: Timing) -> Instant {
        match self.binds {
            true => self.at + timing.election_max,
            false => self.at,
        }
    }

    /// Whether candidates are refused.
    pub fn is_loyal(&self, timing: Timing, now: Instant) -> bool {
        now < self.loyal_until(timing)
    }

    /// Whether the voter with this place in line has to wait with an election.
    pub fn defers(&self, place: u32, timing: Timing, now: Instant) -> bool {
        let apart = timing.election_max.saturating_sub(timing.election_min);
        now < self.loyal_until(timing) + timing.election_min + apart * place
    }
}

/// On a leader: what the nodes of its followers have answered in one term.
#[derive(Debug, Default)]
pub struct Answers {
    followers: BTreeMap<NodeId, Follower>,
}

#[derive(Clone, Copy, Debug)]
struct Follower {
    /// When the last heartbeat left that found it in step.
    in_step_at: Option<Instant>,
    last: Follows,
    /// Heartbeats on end at which it was behind and no further.
    standing: u8,
}

impl Answers {
    /// The answer to a heartbeat that left at `sent`, when the leader had `committed`. A follower that is behind and
    /// does not move needs the group's own heartbeats, or its disk hangs.
    pub fn note(&mut self, node: NodeId, answer: Option<Follows>, committed: u64, sent: Instant) {
        let Some(now) = answer else {
            self.followers.remove(&node);
            return;
        };
        let follower = self.followers.entry(node).or_insert(Follower {
            in_step_at: None,
            last: now,
            standing: STANDING_MAX,
        });
        follower.standing = match now.committed >= committed || now.committed > follower.last.committed {
            true => 0,
            false => follower.standing.saturating_add(1),
        };
        follower.last = now;
        if follower.standing < STANDING_MAX {
            follower.in_step_at = Some(sent);
        }
    }

    pub fn is_heard(&self, node: NodeId, age: Duration, now: Instant) -> bool {
        let at = self.followers.get(&node).and_then(|follower| follower.in_step_at);
        at.is_some_and(|at| now.saturating_duration_since(at) <= age)
    }

    /// Whether the follower has said that nobody waits for its news.
    pub fn is_unread(&self, node: NodeId) -> bool {
        self.followers.get(&node).is_some_and(|follower| !follower.last.is_read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: Timing = Timing {
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(400),
        election_max: Duration::from_millis(600),
    };

    #[test]
    fn a_word_runs_out_for_one_voter_after_the_other() {
        let at = Instant::now();
        let reign = Reign { leader: 1, term: 1 };
        // Whether it binds, milliseconds later: whether it is loyal, the first voter waits, the second one waits.
        for (binds, ms, expected) in [
            (true, 599, [true, true, true]),
            (true, 600, [false, true, true]),
            (true, 1_000, [false, false, true]),
            (true, 1_200, [false, false, false]),
            (false, 0, [false, true, true]),
            (false, 400, [false, false, true]),
        ] {
            let (word, now) = (Word { reign, at, binds }, at + Duration::from_millis(ms));
            let found = [
                word.is_loyal(TIMING, now),
                word.defers(0, TIMING, now),
                word.defers(1, TIMING, now),
            ];
            assert_eq!(found, expected, "{binds}, {ms} ms");
        }
    }

    #[test]
    fn a_nodes_heartbeat_comes_several_times_while_a_follower_is_loyal() {
        for (heartbeat, election_max, beat) in [(100, 600, 200), (10, 600, 20), (100, 300, 100), (500, 6_000, 500)] {
            let [heartbeat, election_max, beat] = [heartbeat, election_max, beat].map(Duration::from_millis);
            let timing = Timing {
                heartbeat,
                election_max,
                ..TIMING
            };
            assert_eq!(timing.beat(), beat, "{timing:?}");
        }
    }

    #[test]
    fn a_follower_counts_while_it_is_in_step_or_moves() {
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
        for (said, counts) in cases {
            let (mut answers, mut now) = (Answers::default(), Instant::now());
            for committed in said {
                now += TIMING.heartbeat;
                let is_read = false;
                answers.note(2, committed.map(|committed| Follows { committed, is_read }), 10, now);
            }
            assert_eq!(answers.is_heard(2, Duration::ZERO, now), counts, "{said:?}");
        }
    }
}
