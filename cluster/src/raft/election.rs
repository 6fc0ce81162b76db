//! Prevents two voters from starting an election in the same term, and tracks the last contact with the leader.
//!
//! Pre-votes are not binding, so two voters whose pre-votes cross both succeed and then split the vote. This becomes
//! likelier with longer round trips. A voter that grants a pre-vote to a better candidate therefore briefly ignores
//! grants for its own. It yields only once per term, because the better candidate may not reach a majority.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use actors::id::NodeId;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::Instant;

use super::group::RaftGroup;
use super::runtime::allowance;
use super::types::TypeConfig;

/// How long a voter yields, plus the round-trip allowance.
const YIELD_TIME: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct ElectionState {
    /// Whether a leader's message has arrived since the last call of [`RaftGroup::has_leader_contact_within`].
    leader_message: AtomicBool,
    times: Mutex<ElectionTimes>,
}

#[derive(Default)]
struct ElectionTimes {
    last_leader_contact: Option<Instant>,
    /// The last term in which this voter yielded, and until when.
    yielded: Option<(u64, Instant)>,
}

impl ElectionState {
    fn lock(&self) -> MutexGuard<'_, ElectionTimes> {
        self.times.lock().expect("lock is not poisoned")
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
    /// Handles a pre-vote from `candidate`. Returns `None` if the group has stopped.
    pub(super) async fn pre_vote(
        &self,
        candidate: NodeId,
        request: VoteRequest<TypeConfig>,
    ) -> Option<VoteResponse<TypeConfig>> {
        let (term, last_log) = (request.vote.leader_id.term, request.last_log_id);
        let response = self.raft.pre_vote(request).await.ok()?;
        // With equal logs, the priority varies by group to spread leadership.
        let priority = |node: NodeId| node ^ u64::from(self.shard.0);
        if response.vote_granted && (last_log, priority(candidate)) > (response.last_log_id, priority(self.node)) {
            let until = Instant::now() + YIELD_TIME + allowance(self.transport.round_trip_max());
            self.quiescence.election.yield_until(term, until);
        }
        Some(response)
    }

    /// Whether this replica has received a leader's message within `age`. A message is timestamped by the first call
    /// after its arrival.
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
