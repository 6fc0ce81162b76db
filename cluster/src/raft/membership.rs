//! Reads a group's membership and changes it one step at a time.
//!
//! Each step names the membership that it was planned for and is rejected if that has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, RaftError};
use openraft::impls::ChangeMembers;
use openraft::Precondition;
use serde::{Deserialize, Serialize};

use super::group::RaftGroup;
use super::machine::RaftPosition;
use super::types::{term_of, ClientWriteError, TypeConfig};

/// How long a change of voters waits for the backup writer, which reads the log once a second.
const BACKUP_WAIT_MAX: Duration = Duration::from_secs(2);
const BACKUP_POLL: Duration = Duration::from_millis(50);

/// A group's membership as seen by its leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMembership {
    pub shard: ShardId,
    pub leader: NodeId,
    pub term: u64,
    /// The position of the membership entry.
    pub at: RaftPosition,
    /// Whether that entry is committed.
    pub committed: bool,
    /// One voter set, or two during a joint consensus.
    pub voters: Vec<BTreeSet<NodeId>>,
    pub learners: BTreeSet<NodeId>,
    /// The lag of each other replica in entries. Replicas without any entry are omitted.
    pub lag: BTreeMap<NodeId, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipStep {
    AddLearner(NodeId),
    RemoveLearner(NodeId),
    /// Changes to these voters via joint consensus. Each must already be a learner or voter; omitted voters leave the
    /// group.
    Voters(BTreeSet<NodeId>),
    /// Completes an interrupted joint consensus.
    Finish,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    #[error("this node is not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// The change was not applied or only partly applied. Re-read the membership.
    #[error("{0}")]
    Refused(String),
}

impl RaftGroup {
    /// Returns `None` unless this node is the leader.
    pub fn membership(&self) -> Option<GroupMembership> {
        let role = self.role();
        if !role.leading {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let stored = &metrics.membership_config;
        let at = (*stored.log_id())?;
        let progress = self.progress_in(&metrics).into_iter();
        let matched = progress.filter(|(_, progress)| progress.has_matched);
        Some(GroupMembership {
            shard: self.shard,
            leader: self.node,
            term: role.term,
            at: RaftPosition {
                term: term_of(&at),
                index: at.index,
            },
            committed: metrics.cluster_committed.is_some_and(|committed| committed >= at),
            voters: stored.membership().get_joint_config().clone(),
            learners: stored.membership().non_write_voter_ids().collect(),
            lag: matched.map(|(id, progress)| (id, progress.lag)).collect(),
        })
    }

    /// Applies one step to the membership at position `from` and waits until it is committed.
    ///
    /// # Errors
    /// Fails if the membership has changed, this node is not the leader, or an earlier step is uncommitted.
    pub async fn change_membership(&self, from: RaftPosition, step: MembershipStep) -> Result<(), StepError> {
        if matches!(step, MembershipStep::Voters(_)) {
            self.wait_for_backup().await;
        }
        let (changes, retain) = match step {
            MembershipStep::AddLearner(node) => (ChangeMembers::AddNodes(BTreeMap::from([(node, ())])), true),
            MembershipStep::RemoveLearner(node) => (ChangeMembers::RemoveNodes(BTreeSet::from([node])), true),
            MembershipStep::Voters(voters) => (ChangeMembers::ReplaceAllVoters(voters), false),
            MembershipStep::Finish => (ChangeMembers::AddVoterIds(BTreeSet::new()), false),
        };
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: Some(super::log::log_id(from.term, from.index)),
        };
        let _open = self.quiescence.track_operation();
        if self.lacks_quorum() {
            return Err(StepError::NotLeader { leader: None });
        }
        match self.raft.change_membership_if(changes, retain, [unchanged]).await {
            Ok(_) => Ok(()),
            Err(error) => Err(to_step_error(error)),
        }
    }

    /// A new voter has no log before its snapshot. If it became leader before this node's backup writer had read that
    /// far, the backup would have a gap.
    async fn wait_for_backup(&self) {
        let (applied, deadline) = (self.applied_index(), tokio::time::Instant::now() + BACKUP_WAIT_MAX);
        while self.log_reader_position().is_some_and(|read| read < applied) && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(BACKUP_POLL).await;
        }
    }
}

fn to_step_error(error: RaftError<TypeConfig, ClientWriteError>) -> StepError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => StepError::NotLeader {
            leader: forward.leader_id,
        },
        RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))) => {
            StepError::Refused("the previous membership change is not committed yet".into())
        }
        other => StepError::Refused(other.to_string()),
    }
}
