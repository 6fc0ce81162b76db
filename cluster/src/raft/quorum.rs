//! Detects a leader that has lost contact with its quorum, and makes it step down.
//!
//! openraft's own probe is not used, because it also silences a leader whose responses are merely late (see
//! `raft_config`).

use std::collections::BTreeSet;
use std::time::Duration;

use actors::id::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;

use super::group::RaftGroup;
use super::log::log_id;
use super::types::RaftVote;

/// How recently a majority must have responded for a leader to count as able to commit.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

impl RaftGroup {
    /// Whether this replica is the leader and has recent contact with a quorum. The role alone is not enough: an
    /// isolated leader keeps it until it learns of a new one.
    pub fn leads(&self) -> bool {
        if !self.role().leading {
            return false;
        }
        let configs = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().get_joint_config().clone()
        };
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

    /// Steps down by granting the next term's vote to `other`, which is always safe. A no-op on a non-leader.
    pub async fn step_down(&self, other: NodeId) {
        let vote = self.raft.metrics().borrow_watched().vote;
        if vote.leader_id.voted_for != self.node || other == self.node {
            return;
        }
        let term = vote.leader_id.term.saturating_add(1);
        // The log id is only compared with the local one and need not exist.
        let mut request = VoteRequest::new(RaftVote::new(term, other), Some(log_id(term, u64::MAX)));
        request.leadership_transfer = true;
        if let Err(error) = self.raft.vote(request).await {
            tracing::warn!(shard = %self.shard, %error, "failed to step down");
        }
    }
}
