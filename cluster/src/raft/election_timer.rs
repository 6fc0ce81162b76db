//! The failure detector of one replica: decides when it campaigns, and when it rejects other candidates
//! (`docs/internals/adr/0110`). The module is pure: the caller supplies evidence and time.

use std::time::Duration;

use actors::id::NodeId;
use tokio::time::Instant;

use super::leader_liveness::HeartbeatTiming;
use super::types::RaftVote;

/// How often the time allowed for an election doubles after terms without a winner.
const DOUBLINGS_MAX: u32 = 2;

pub(super) struct ElectionTimer {
    timing: HeartbeatTiming,
    /// The highest known vote: committed for a leader, uncommitted for a candidate.
    vote: RaftVote,
    /// The last evidence that the node of `vote` is active, or the start of this replica.
    since: Instant,
    /// False while `vote` is known only from the disk.
    is_confirmed: bool,
    /// When the process of that node was seen to exit.
    exited_at: Option<Instant>,
    failed_terms: u32,
    is_campaigning: bool,
    /// The last term in which this voter yielded to a better candidate, and until when.
    yielded: Option<(u64, Instant)>,
}

impl ElectionTimer {
    pub fn new(timing: HeartbeatTiming, vote: RaftVote, now: Instant) -> Self {
        Self {
            timing,
            vote,
            since: now,
            is_confirmed: false,
            exited_at: None,
            failed_terms: 0,
            is_campaigning: false,
            yielded: None,
        }
    }

    /// The leader or candidate that this replica waits for.
    pub fn awaited(&self) -> NodeId {
        self.vote.leader_id.voted_for
    }

    /// The time since the last evidence of that node. `None` if there was none.
    pub fn silence(&self, now: Instant) -> Option<Duration> {
        self.is_confirmed.then(|| now - self.since)
    }

    /// Restarts the timer if `vote` is new.
    pub fn observe(&mut self, vote: RaftVote, now: Instant) {
        let order = |vote: RaftVote| (vote.leader_id.term, vote.committed);
        if order(vote) <= order(self.vote) {
            return;
        }
        let has_failed = self.is_confirmed && !self.vote.committed && !vote.committed;
        *self = Self {
            is_confirmed: true,
            failed_terms: if has_failed {
                DOUBLINGS_MAX.min(self.failed_terms + 1)
            } else {
                0
            },
            ..Self::new(self.timing, vote, now)
        };
    }

    /// Records a message that carries `vote`.
    pub fn record_message(&mut self, vote: RaftVote, now: Instant) {
        self.observe(vote, now);
        // A message can still be in flight when its sender exits. A later one shows that the sender is alive.
        let is_straggler = self.exited_at.is_some_and(|at| now < at + self.timing.election_min);
        if vote == self.vote && !is_straggler {
            (self.since, self.is_confirmed) = (now, true);
            (self.exited_at, self.is_campaigning) = (None, false);
        }
    }

    /// Returns whether this replica was waiting for `node`.
    pub fn record_exit(&mut self, node: NodeId, now: Instant) -> bool {
        let was_awaited = self.awaited() == node;
        if was_awaited {
            self.exited_at = Some(now);
        }
        was_awaited
    }

    /// Stops waiting for a candidate, unless it is known to have won.
    pub fn contest(&mut self, candidate: RaftVote, now: Instant) {
        self.observe(candidate, now);
        if self.vote == candidate {
            self.exited_at = Some(now);
        }
    }

    /// When the first successor campaigns. `allowance` covers the network latency.
    pub fn expires_at(&self, allowance: Duration) -> Instant {
        let timeout = if self.vote.committed && self.is_confirmed {
            self.timing.election_max + self.timing.election_min / 2
        } else {
            self.timing.election_min * (1 << self.failed_terms)
        };
        self.exited_at.unwrap_or(self.since + timeout + allowance)
    }

    /// Whether a live leader, or an election in progress, takes precedence over `candidate`.
    pub fn rejects(&self, candidate: NodeId, is_pre_vote: bool, allowance: Duration, now: Instant) -> bool {
        let period = match (self.vote.committed, is_pre_vote) {
            (true, _) => self.timing.election_max,
            (false, true) => self.timing.election_min,
            (false, false) => return false,
        };
        let is_active = self.is_confirmed && self.exited_at.is_none() && now < self.since + period + allowance;
        is_active && candidate != self.awaited()
    }

    pub fn start_campaign(&mut self) {
        self.is_campaigning = true;
    }

    /// Ignores the grants for this voter's own pre-vote until `until`. A voter yields only once per term, because the
    /// better candidate may not reach a majority.
    pub fn yield_until(&mut self, term: u64, until: Instant) {
        if self.yielded.is_none_or(|(last, _)| last < term) {
            self.yielded = Some((term, until));
        }
    }

    /// Whether a pre-vote for `term` may succeed. A trigger that waited while the vote changed asks for a later term,
    /// and would depose the winner.
    pub fn seeks_term(&self, term: u64, now: Instant) -> bool {
        let is_yielding = self.yielded.is_some_and(|(_, until)| now < until);
        self.is_campaigning && term == self.vote.leader_id.term.saturating_add(1) && !is_yielding
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: Duration = Duration::ZERO;

    /// A timer that follows node 1 in term 5, and a function from milliseconds to instants.
    fn follower() -> (ElectionTimer, impl Fn(u64) -> Instant) {
        let [heartbeat, election_min, election_max] = [100, 400, 600].map(Duration::from_millis);
        let timing = HeartbeatTiming {
            heartbeat,
            election_min,
            election_max,
        };
        let start = Instant::now();
        let mut timer = ElectionTimer::new(timing, RaftVote::new_committed(5, 1), start);
        assert!(
            !timer.rejects(2, true, NONE, start),
            "a stored vote does not prove that its leader is alive"
        );
        timer.record_message(RaftVote::new_committed(5, 1), start);
        (timer, move |ms| start + Duration::from_millis(ms))
    }

    #[test]
    fn voters_accept_candidates_before_the_first_one_campaigns() {
        let (mut timer, at) = follower();
        timer.record_message(RaftVote::new_committed(4, 3), at(500));
        assert!(timer.rejects(2, true, NONE, at(599)) && !timer.rejects(2, true, NONE, at(600)));
        assert_eq!(timer.expires_at(NONE), at(800));
        assert!(
            !timer.rejects(1, true, NONE, at(0)),
            "a leader that campaigns has stepped down"
        );
    }

    #[test]
    fn an_exit_counts_until_a_later_message_disproves_it() {
        let (mut timer, at) = follower();
        assert!(!timer.record_exit(3, at(5)) && timer.record_exit(1, at(10)));
        timer.record_message(RaftVote::new_committed(5, 1), at(20));
        assert_eq!(
            (timer.expires_at(NONE), timer.rejects(2, false, NONE, at(20))),
            (at(10), false)
        );
        timer.record_message(RaftVote::new_committed(5, 1), at(500));
        assert_eq!(timer.expires_at(NONE), at(1_300));
    }

    #[test]
    fn a_campaign_is_bound_to_one_term() {
        let (mut timer, at) = follower();
        timer.start_campaign();
        assert!(timer.seeks_term(6, at(800)) && !timer.seeks_term(7, at(800)));
        timer.observe(RaftVote::new(6, 2), at(900));
        assert!(!timer.seeks_term(6, at(900)) && !timer.seeks_term(7, at(900)));
        assert!(timer.rejects(3, true, NONE, at(1_000)), "node 2 may have won");
    }

    #[test]
    fn elections_get_more_time_until_one_succeeds() {
        let (mut timer, at) = follower();
        for (term, ms) in [(6, 400), (7, 800), (8, 1_600), (9, 1_600)] {
            timer.observe(RaftVote::new(term, 2), at(0));
            assert_eq!(timer.expires_at(NONE), at(ms));
        }
        timer.observe(RaftVote::new_committed(9, 2), at(0));
        timer.observe(RaftVote::new(10, 3), at(0));
        assert_eq!(timer.expires_at(NONE), at(400));
    }

    #[test]
    fn voter_yields_once_per_term() {
        let (mut timer, at) = follower();
        timer.start_campaign();
        timer.yield_until(6, at(50));
        timer.yield_until(6, at(150));
        assert!(!timer.seeks_term(6, at(0)) && timer.seeks_term(6, at(50)));
    }
}
