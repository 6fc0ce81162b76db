//! Computes the rebalancer's next membership change for one Raft group from the leader's report and the target voters.
//! The function is pure and keeps no state between steps, so the rebalancer can crash at any point.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::NodeId;

use crate::raft::membership::{GroupMembership, MembershipStep};

/// Maximum lag, in log entries, at which a learner can be promoted to voter.
pub const LAG_MAX: u64 = 256;
/// Maximum number of replicas that a node receives concurrently.
pub const TRANSFERS_PER_NODE_MAX: usize = 2;

/// The number of incoming replica transfers per node.
///
/// A learner that has caught up no longer counts, even if its group is waiting for another learner. Otherwise two
/// groups could deadlock, each holding the slot that the other needs.
#[derive(Clone, Debug, Default)]
pub struct IncomingTransfers(BTreeMap<NodeId, usize>);

impl IncomingTransfers {
    /// Counts a group's learners that are in `target` and still catching up.
    pub fn count(&mut self, membership: &GroupMembership, target: &[NodeId]) {
        for id in membership.learners.iter().filter(|id| target.contains(id)) {
            if !is_caught_up(membership, *id) {
                self.start(*id);
            }
        }
    }

    pub fn can_start(&self, node: NodeId) -> bool {
        self.0.get(&node).is_none_or(|copies| *copies < TRANSFERS_PER_NODE_MAX)
    }

    pub fn start(&mut self, node: NodeId) {
        *self.0.entry(node).or_default() += 1;
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RebalanceAction {
    Step(MembershipStep),
    /// Wait for a transfer, a commit or a leader change.
    Wait,
    /// The membership matches the target.
    Settled,
}

/// Cluster state that the decision depends on, other than the group's membership.
pub struct RebalanceContext<'a> {
    /// The target voters.
    pub target: &'a [NodeId],
    /// Nodes that must be at least learners. Only used for the catalog group.
    pub required_members: &'a BTreeSet<NodeId>,
    pub alive: &'a dyn Fn(NodeId) -> bool,
    /// Whether a node can start another replica transfer.
    pub may_receive: &'a dyn Fn(NodeId) -> bool,
}

/// Returns at most one step. Waits while the membership is uncommitted.
pub fn next(membership: &GroupMembership, context: &RebalanceContext<'_>) -> RebalanceAction {
    if !membership.committed {
        return RebalanceAction::Wait;
    }
    let [voters] = &membership.voters[..] else {
        return RebalanceAction::Step(MembershipStep::Finish);
    };
    let target: BTreeSet<NodeId> = context.target.iter().copied().collect();
    if target.is_empty() {
        return RebalanceAction::Wait;
    }
    let stray = membership
        .learners
        .iter()
        .find(|id| !target.contains(id) && !context.required_members.contains(id));
    if let Some(stray) = stray {
        return RebalanceAction::Step(MembershipStep::RemoveLearner(*stray));
    }
    if let Some(learner) = missing_learner(membership, voters, &target, context) {
        return RebalanceAction::Step(MembershipStep::AddLearner(learner));
    }
    if *voters == target {
        let complete = context
            .required_members
            .iter()
            .all(|id| voters.contains(id) || membership.learners.contains(id));
        return if complete {
            RebalanceAction::Settled
        } else {
            RebalanceAction::Wait
        };
    }
    match next_voters(membership, voters, &target, context) {
        Some(next) if has_live_quorum(membership, &next, context) => {
            RebalanceAction::Step(MembershipStep::Voters(next))
        }
        _ => RebalanceAction::Wait,
    }
}

/// The next node to add as a learner. Replacements are added one at a time; a growing group adds all new members.
fn missing_learner(
    membership: &GroupMembership,
    voters: &BTreeSet<NodeId>,
    target: &BTreeSet<NodeId>,
    context: &RebalanceContext<'_>,
) -> Option<NodeId> {
    let fits = |id: &NodeId| (context.alive)(*id) && (context.may_receive)(*id);
    let incoming: Vec<NodeId> = context
        .target
        .iter()
        .copied()
        .filter(|id| !voters.contains(id))
        .collect();
    let in_progress = incoming
        .iter()
        .any(|id| membership.learners.contains(id) && (context.alive)(*id));
    let one_by_one = voters.len() == target.len() && context.required_members.is_empty();
    if !(one_by_one && in_progress) {
        let next = incoming.iter().find(|id| !membership.learners.contains(id) && fits(id));
        if next.is_some() {
            return next.copied();
        }
    }
    let outside = |id: &&NodeId| !voters.contains(id) && !membership.learners.contains(id) && (context.alive)(**id);
    context.required_members.iter().find(outside).copied()
}

/// The next voter set, or `None` if the group is not ready for it.
fn next_voters(
    membership: &GroupMembership,
    voters: &BTreeSet<NodeId>,
    target: &BTreeSet<NodeId>,
    context: &RebalanceContext<'_>,
) -> Option<BTreeSet<NodeId>> {
    let incoming: BTreeSet<NodeId> = target.difference(voters).copied().collect();
    let ready: BTreeSet<NodeId> = incoming
        .iter()
        .copied()
        .filter(|id| is_ready(membership, *id, context))
        .collect();
    let replaced = voters.len() == target.len();
    let proposed = if replaced {
        let new = context.target.iter().copied().find(|id| ready.contains(id))?;
        // Remove dead voters first and the leader last.
        let old = voters
            .difference(target)
            .copied()
            .min_by_key(|id| (*id == membership.leader, (context.alive)(*id), *id))?;
        let mut next = voters.clone();
        next.remove(&old);
        next.insert(new);
        next
    } else if ready == incoming {
        target.clone()
    } else {
        return None;
    };
    if proposed.contains(&membership.leader) {
        return Some(proposed);
    }
    // The leader must transfer leadership to a remaining voter before it is removed. If there is none, add the new
    // voters first.
    let has_successor = voters.intersection(target).any(|id| (context.alive)(*id));
    let combined: BTreeSet<NodeId> = voters.union(&proposed).copied().collect();
    (!has_successor && combined != *voters).then_some(combined)
}

fn is_ready(membership: &GroupMembership, node: NodeId, context: &RebalanceContext<'_>) -> bool {
    membership.learners.contains(&node) && is_caught_up(membership, node) && (context.alive)(node)
}

fn is_caught_up(membership: &GroupMembership, node: NodeId) -> bool {
    membership.lag.get(&node).is_some_and(|lag| *lag <= LAG_MAX)
}

/// Prevents a change to a voter set that has no live quorum.
fn has_live_quorum(membership: &GroupMembership, voters: &BTreeSet<NodeId>, context: &RebalanceContext<'_>) -> bool {
    let is_live = |id: &&NodeId| **id == membership.leader || (context.alive)(**id);
    voters.iter().filter(is_live).count() > voters.len() / 2
}

#[cfg(test)]
#[path = "moves_tests.rs"]
mod tests;
