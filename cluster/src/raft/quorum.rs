//! Detects a leader that has lost contact with its quorum or failed to transfer its leadership, and makes it step down.
//!
//! openraft's own probe is not used, because it also silences a leader whose responses are merely late (see
//! `raft_config`).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use actors::id::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use tokio::time::Instant;

use super::group::{seeded, RaftGroup};
use super::leader_liveness::allowance;
use super::log::log_id;
use super::types::RaftVote;

/// How recently a majority must have responded for a leader to count as able to commit.
pub(super) const ANSWERED_WITHIN: Duration = Duration::from_secs(2);
/// Timeout of a leadership transfer, plus the round-trip allowance.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct LeadershipState {
    /// As of the last tick.
    lacks_quorum: AtomicBool,
    /// The term that this replica led at the last tick, or 0.
    led_term: AtomicU64,
    /// The last term in which it has stepped down.
    resigned_term: AtomicU64,
    transfer: Mutex<Option<LeadershipTransfer>>,
}

struct LeadershipTransfer {
    term: u64,
    to: NodeId,
    /// `None` once the leader is stepping down.
    deadline: Option<Instant>,
}

impl LeadershipState {
    fn transfer(&self) -> MutexGuard<'_, Option<LeadershipTransfer>> {
        self.transfer.lock().expect("lock is not poisoned")
    }

    pub fn is_transferring(&self, term: u64) -> bool {
        self.transfer().as_ref().is_some_and(|transfer| transfer.term == term)
    }
}

impl RaftGroup {
    /// Starts a leadership transfer to `to`, unless one is in progress. Returns immediately; watch the role for the
    /// result. openraft rejects writes for the rest of the term, so the leader steps down if the transfer fails.
    pub async fn start_transfer(&self, to: NodeId) {
        let term = self.role().term;
        if self.leadership.is_transferring(term) {
            return;
        }
        let deadline = Some(Instant::now() + TRANSFER_TIMEOUT + allowance(self.transport.round_trip(to)));
        *self.leadership.transfer() = Some(LeadershipTransfer { term, to, deadline });
        let _ = self.raft.trigger().transfer_leader(to).await;
    }

    pub(super) fn check_leadership(&self) {
        let role = self.role();
        self.leadership
            .lacks_quorum
            .store(role.leading && !self.leads(), Relaxed);
        let led_term = self
            .leadership
            .led_term
            .swap(if role.leading { role.term } else { 0 }, Relaxed);
        if !role.leading
            && led_term > self.leadership.resigned_term.load(Relaxed)
            && !self.leadership.is_transferring(led_term)
        {
            self.contest_candidate();
        }
        let mut transfer = self.leadership.transfer();
        let Some(transfer) = transfer.as_mut().filter(|it| role.leading && it.term == role.term) else {
            return;
        };
        if transfer
            .deadline
            .take_if(|deadline| *deadline <= Instant::now())
            .is_some()
        {
            let (group, to) = (self.clone(), transfer.to);
            tokio::spawn(seeded(to, async move { group.resign(to).await }));
        }
    }

    /// A candidate's higher term deposes the leader even if its followers have rejected that candidate. They accept a
    /// pre-vote of their leader at once, whereas the voters of a successful candidate reject it.
    fn contest_candidate(&self) {
        let vote = self.durable_vote();
        if !vote.committed && vote.leader_id.voted_for != self.node {
            self.election.timer().contest(vote, Instant::now());
        }
    }

    /// Whether a proposal could not commit. Rejecting it gives the client a definite outcome.
    pub(super) fn lacks_quorum(&self) -> bool {
        self.leadership.lacks_quorum.load(Relaxed) && !self.leads()
    }

    /// Whether this replica is the leader and has recent contact with a quorum. The role alone is not enough: an
    /// isolated leader keeps it until it learns of a new one.
    pub fn leads(&self) -> bool {
        if !self.role().leading {
            return false;
        }
        let stored = self.raft.metrics().borrow_watched().membership_config.clone();
        let configs = stored.membership().get_joint_config();
        let is_responsive = |id: &&NodeId| **id == self.node || self.has_contact_with(**id, ANSWERED_WITHIN);
        let has_majority = |voters: &BTreeSet<NodeId>| 2 * voters.iter().filter(is_responsive).count() > voters.len();
        configs.iter().all(has_majority)
    }

    /// Returns an unresponsive voter if this leader may be blocking an election. That is the case when at most half of
    /// the voters, itself included, have responded within `age`, but at least one follower has: that follower rejects
    /// all candidates. Requires four or more voters.
    pub fn blocks_election(&self, age: Duration) -> Option<NodeId> {
        if !self.role().leading {
            return None;
        }
        let voters = self.voters();
        let others = voters.iter().copied().filter(|id| *id != self.node);
        let (responsive, unresponsive): (Vec<_>, Vec<_>) = others.partition(|id| self.has_contact_with(*id, age));
        let reachable = responsive.len() + usize::from(voters.contains(&self.node));
        #[cfg(feature = "planted")]
        if actors::planted::is(actors::planted::Planted::FiveVoterDeadlock) && 2 * reachable != voters.len() {
            return None;
        }
        let blocks_election = !responsive.is_empty() && 2 * reachable <= voters.len();
        unresponsive.first().copied().filter(|_| blocks_election)
    }

    /// Steps down in favour of a voter that is not campaigning. The followers would wait for their timeouts, so this
    /// replica campaigns without one: it wins if a quorum has become reachable.
    pub async fn resign(&self, other: NodeId) {
        let (role, now) = (self.role(), Instant::now());
        if role.leading {
            self.election
                .timer()
                .contest(RaftVote::new(role.term.saturating_add(1), other), now);
        }
        self.step_down(other).await;
    }

    /// Steps down by granting the next term's vote to `other`, which is always safe. A no-op on a non-leader.
    pub(super) async fn step_down(&self, other: NodeId) {
        let vote = self.durable_vote();
        if vote.leader_id.voted_for != self.node || other == self.node {
            return;
        }
        self.leadership.resigned_term.store(vote.leader_id.term, Relaxed);
        let term = vote.leader_id.term.saturating_add(1);
        // The log id is only compared with the local one and need not exist.
        let mut request = VoteRequest::new(RaftVote::new(term, other), Some(log_id(term, u64::MAX)));
        request.leadership_transfer_from = Some(vote);
        if let Err(error) = self.raft.vote(request).await {
            tracing::warn!(shard = %self.shard, %error, "failed to step down");
        }
    }
}
