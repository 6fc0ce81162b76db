//! Keeps two voters from starting an election in the same term, and tracks when the leader was last heard.
//!
//! A pre-vote is not binding, so two voters whose pre-votes cross both win theirs and then split the vote. The longer
//! the round trip, the likelier that is. So a voter that grants a pre-vote to a better candidate ignores the grants
//! for its own for a moment. It does so once per term: the better candidate may reach no majority.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use actors::id::NodeId;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::Instant;

use super::group::RaftGroup;
use super::runtime::allowance;
use super::types::TypeConfig;

/// How long a voter gives way, besides the allowance for the round trip.
const YIELD_TIME: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct ElectionState {
    /// A leader's message has arrived since [`RaftGroup::has_leader_contact_within`] was called last.
    leader_message: AtomicBool,
    times: Mutex<ElectionTimes>,
}

#[derive(Default)]
struct ElectionTimes {
    last_leader_contact: Option<Instant>,
    /// The last term in which this voter gave way, and until when.
    yielded: Option<(u64, Instant)>,
}

impl ElectionState {
    fn lock(&self) -> MutexGuard<'_, ElectionTimes> {
        self.times.lock().expect("no holder of this lock panics")
    }

    pub fn record_leader_message(&self) {
        self.leader_message.store(true, Relaxed);
    }

    fn yield_until(&self, term: u64, until: Instant) {
        let mut times = self.lock();
        if times.yielded.is_none_or(|(last, _)| last < term) {
            times.yielded = Some((term, until));
        }
    }

    /// Whether grants for this voter's own pre-vote are ignored.
    pub fn is_yielding(&self, now: Instant) -> bool {
        self.lock().yielded.is_some_and(|(_, until)| now < until)
    }
}

impl RaftGroup {
    /// Answers the pre-vote of `candidate`. `None`: the group has stopped.
    pub(super) async fn pre_vote(
        &self,
        candidate: NodeId,
        request: VoteRequest<TypeConfig>,
    ) -> Option<VoteResponse<TypeConfig>> {
        let (term, last_log) = (request.vote.leader_id.term, request.last_log_id);
        let response = self.raft.pre_vote(request).await.ok()?;
        // Between equal logs the order differs from group to group, so that leaders spread.
        let priority = |node: NodeId| node ^ u64::from(self.shard.0);
        if response.vote_granted && (last_log, priority(candidate)) > (response.last_log_id, priority(self.node)) {
            let until = Instant::now() + YIELD_TIME + allowance(self.transport.round_trip_max());
            self.quiescence.election.yield_until(term, until);
        }
        Some(response)
    }

    /// Whether a leader's message has reached this replica within `age`. A message counts from the first call after it.
    pub fn has_leader_contact_within(&self, age: Duration) -> bool {
        let election = &self.quiescence.election;
        let mut times = election.lock();
        if election.leader_message.swap(false, Relaxed) {
            times.last_leader_contact = Some(Instant::now());
        }
        times.last_leader_contact.is_some_and(|at| at.elapsed() <= age)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_yields_once_per_term() {
        let (state, start) = (ElectionState::default(), Instant::now());
        let at = |steps: u32| start + YIELD_TIME * steps;
        assert!(!state.is_yielding(at(0)));
        state.yield_until(5, at(1));
        assert!(state.is_yielding(at(0)) && !state.is_yielding(at(1)));
        state.yield_until(5, at(3));
        assert!(
            !state.is_yielding(at(2)),
            "a candidate that cannot win must not block the others"
        );
        state.yield_until(6, at(3));
        assert!(state.is_yielding(at(2)));
    }
}
