//! A leader that hears too few of its voters, and how one steps down.
//!
//! openraft has a probe of its own for that, which also silences a leader that only hears late
//! (see `raft_config`).

use std::collections::BTreeSet;
use std::time::Duration;

use actors::id::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;

use super::group::RaftGroup;
use super::log::log_id;
use super::types::RaftVote;

/// How lately a majority must have answered a leader: its writes would wait in vain.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

impl RaftGroup {
    /// Whether this replica leads and can commit, as far as it knows. One that is cut off takes itself for the leader
    /// until it hears of another one.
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

    /// Whether this leader keeps others from electing one: no more than half of the voters, itself
    /// included, have answered it within `age`, and the others may need the vote of a follower that
    /// has and refuses all candidates. That takes four voters or more. Names one that was not heard.
    pub fn blocks_election(&self, age: Duration) -> Option<NodeId> {
        if !self.role().leading {
            return None;
        }
        let voters = self.voters();
        let others = voters.iter().copied().filter(|id| *id != self.node);
        let (responsive, unresponsive): (Vec<_>, Vec<_>) = others.partition(|id| self.has_contact_with(*id, age));
        let reachable = responsive.len() + usize::from(voters.contains(&self.node));
        let blocks_election = !responsive.is_empty() && 2 * reachable <= voters.len();
        unresponsive.first().copied().filter(|_| blocks_election)
    }

    /// Ends this leadership by granting the vote of the next term to `other`, which is always safe.
    /// Without effect on who does not lead.
    pub async fn step_down(&self, other: NodeId) {
        let vote = self.raft.metrics().borrow_watched().vote;
        if vote.leader_id.voted_for != self.node || other == self.node {
            return;
        }
        let term = vote.leader_id.term.saturating_add(1);
        // The log id is only compared with ours; it need not exist.
        let mut request = VoteRequest::new(RaftVote::new(term, other), Some(log_id(term, u64::MAX)));
        request.leadership_transfer = true;
        if let Err(error) = self.raft.vote(request).await {
            tracing::warn!(shard = %self.shard, %error, "cannot step down");
        }
    }
}
