//! The rebalancer's next step for one group, from what its leader says and where its voters shall be.
//! Pure: a crash of whoever drives costs nothing, because nothing is remembered between steps.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::NodeId;

use crate::raft::membership::{GroupMembership, MembershipStep};

/// Entries a learner may be behind and yet become a voter.
pub const LAG_MAX: u64 = 256;
/// Copies one node takes in at a time.
pub const TRANSFERS_PER_NODE_MAX: usize = 2;

/// Copies that are being taken in, per node.
///
/// A learner that has all of it is none any more, even while its group waits for another one: two
/// groups that each held the place the other one needs would wait for ever.
#[derive(Clone, Debug, Default)]
pub struct IncomingTransfers(BTreeMap<NodeId, usize>);

impl IncomingTransfers {
    /// Counts those of a group whose voters shall be `target`.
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
    /// Something must happen first that takes no step: a copy, a commit, a change of leader.
    Wait,
    /// The members are as they shall be.
    Settled,
}

/// What is known beside the group itself.
pub struct RebalanceContext<'a> {
    /// Where the voters shall be.
    pub target: &'a [NodeId],
    /// Who shall follow along as learner for good; of the catalog only.
    pub required_members: &'a BTreeSet<NodeId>,
    pub alive: &'a dyn Fn(NodeId) -> bool,
    /// Whether a node may take in one more copy now.
    pub may_receive: &'a dyn Fn(NodeId) -> bool,
}

/// One step at most, and none from a membership that is not committed.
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

/// Who shall be a member and is none. Of replacements one at a time; of a growing group all.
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

/// The voters to go to from here, if it is time.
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
        // A dead one first, the leader last.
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
    // The leader must hand over before it goes, to somebody who stays. Without one, the new come in
    // beside it first.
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

/// Never into a membership that could not commit anything.
fn has_live_quorum(membership: &GroupMembership, voters: &BTreeSet<NodeId>, context: &RebalanceContext<'_>) -> bool {
    let is_live = |id: &&NodeId| **id == membership.leader || (context.alive)(**id);
    voters.iter().filter(is_live).count() > voters.len() / 2
}

#[cfg(test)]
#[path = "moves_tests.rs"]
mod tests;
