//! Tests that the rebalancer reaches every target from any intermediate state without losing quorum.

use actors::id::ShardId;
use proptest::prelude::*;

use super::*;
use crate::raft::machine::RaftPosition;

/// A simulated Raft group that applies membership changes as openraft would.
#[derive(Clone, Debug)]
struct SimulatedGroup {
    membership: GroupMembership,
    dead: BTreeSet<NodeId>,
    target: Vec<NodeId>,
    required_members: BTreeSet<NodeId>,
}

fn set(ids: &[NodeId]) -> BTreeSet<NodeId> {
    ids.iter().copied().collect()
}

impl SimulatedGroup {
    fn new(voters: &[NodeId], leader: NodeId, target: &[NodeId]) -> Self {
        Self {
            membership: GroupMembership {
                shard: ShardId(0),
                leader,
                term: 1,
                at: RaftPosition { term: 1, index: 1 },
                committed: true,
                voters: vec![set(voters)],
                learners: BTreeSet::new(),
                lag: voters.iter().map(|id| (*id, 0)).collect(),
            },
            dead: BTreeSet::new(),
            target: target.to_vec(),
            required_members: BTreeSet::new(),
        }
    }

    fn next(&self) -> RebalanceAction {
        self.next_where(&|_| true)
    }

    fn next_where(&self, may_receive: &dyn Fn(NodeId) -> bool) -> RebalanceAction {
        next(
            &self.membership,
            &RebalanceContext {
                target: &self.target,
                required_members: &self.required_members,
                alive: &|id| !self.dead.contains(&id),
                may_receive,
            },
        )
    }

    fn apply_step(&mut self, step: MembershipStep) {
        match step {
            MembershipStep::AddLearner(id) => {
                self.membership.learners.insert(id);
                self.membership.lag.insert(id, 10_000);
            }
            MembershipStep::RemoveLearner(id) => {
                self.membership.learners.remove(&id);
            }
            MembershipStep::Voters(voters) => {
                let former = self.membership.voters.last().unwrap().clone();
                self.membership.learners.retain(|id| !voters.contains(id));
                self.membership.voters = vec![former, voters];
            }
            MembershipStep::Finish => self.membership.voters = vec![self.membership.voters.last().unwrap().clone()],
        }
        self.membership.at.index += 1;
        self.check();
    }

    /// Asserts that every voter set has a live majority.
    fn check(&self) {
        for voters in &self.membership.voters {
            let living = voters.iter().filter(|id| !self.dead.contains(id)).count();
            assert!(living > voters.len() / 2, "{self:?}");
            assert!(
                self.membership.voters.len() > 1 || voters.contains(&self.membership.leader),
                "{self:?}"
            );
        }
    }

    /// Simulates background progress: learners catch up and the leader balancer transfers leadership.
    fn wait(&mut self) -> bool {
        let mut moved = false;
        for (id, lag) in &mut self.membership.lag {
            moved |= *lag != 0 && !self.dead.contains(id);
            if !self.dead.contains(id) {
                *lag = 0;
            }
        }
        let voters = self.membership.voters.last().unwrap();
        if !self.target.contains(&self.membership.leader) {
            let successor = self
                .target
                .iter()
                .find(|id| voters.contains(id) && !self.dead.contains(id));
            moved |= successor.is_some();
            self.membership.leader = successor.copied().unwrap_or(self.membership.leader);
        }
        moved
    }

    fn run(&mut self) -> Vec<MembershipStep> {
        let mut steps = Vec::new();
        for _ in 0..200 {
            match self.next() {
                RebalanceAction::Settled => return steps,
                RebalanceAction::Step(step) => {
                    steps.push(step.clone());
                    self.apply_step(step);
                }
                RebalanceAction::Wait => assert!(self.wait(), "no progress is possible: {self:?}"),
            }
        }
        panic!("the group does not converge: {self:?}");
    }
}

#[test]
fn replacement_catches_up_before_voting() {
    let mut world = SimulatedGroup::new(&[1, 2, 3], 1, &[1, 2, 4]);
    let steps = world.run();
    assert_eq!(
        steps,
        [
            MembershipStep::AddLearner(4),
            MembershipStep::Voters(set(&[1, 2, 4])),
            MembershipStep::Finish
        ]
    );
}

#[test]
fn group_grows_without_even_voter_count() {
    let mut world = SimulatedGroup::new(&[1], 1, &[1, 2, 3]);
    let steps = world.run();
    let changes: Vec<_> = steps
        .iter()
        .filter(|step| matches!(step, MembershipStep::Voters(_)))
        .collect();
    assert_eq!(changes, [&MembershipStep::Voters(set(&[1, 2, 3]))]);
}

/// Each group needs a transfer slot on both nodes. Holding one while waiting for the other would deadlock.
#[test]
fn concurrent_growth_respects_transfer_limit() {
    let mut groups: Vec<SimulatedGroup> = (0..16).map(|_| SimulatedGroup::new(&[1], 1, &[1, 2, 3])).collect();
    for _ in 0..200 {
        let mut copies = IncomingTransfers::default();
        for group in &groups {
            copies.count(&group.membership, &group.target);
        }
        for group in &mut groups {
            let next = group.next_where(&|id| copies.can_start(id));
            let RebalanceAction::Step(step) = next else { continue };
            if let MembershipStep::AddLearner(id) = &step {
                copies.start(*id);
            }
            group.apply_step(step);
        }
        for node in [2, 3] {
            let being_copied =
                |group: &&SimulatedGroup| group.membership.lag.get(&node).is_some_and(|lag| *lag > LAG_MAX);
            assert!(groups.iter().filter(being_copied).count() <= TRANSFERS_PER_NODE_MAX);
        }
        for group in &mut groups {
            group.wait();
        }
    }
    for group in &groups {
        assert_eq!(group.membership.voters, [set(&[1, 2, 3])], "{group:?}");
    }
}

/// Unknown lag does not count as caught up.
#[test]
fn learner_with_unknown_lag_is_not_promoted() {
    let mut world = SimulatedGroup::new(&[1], 1, &[1, 2, 3]);
    world.apply_step(MembershipStep::AddLearner(2));
    world.apply_step(MembershipStep::AddLearner(3));
    world.membership.lag = BTreeMap::from([(2, 0)]);
    assert_eq!(world.next(), RebalanceAction::Wait);
    let mut copies = IncomingTransfers::default();
    copies.count(&world.membership, &world.target);
    copies.start(3);
    assert!(copies.can_start(2) && !copies.can_start(3));
}

#[test]
fn leader_transfers_leadership_before_removal() {
    let mut world = SimulatedGroup::new(&[1, 2, 3], 1, &[2, 3, 4]);
    world.apply_step(MembershipStep::AddLearner(4));
    world.membership.lag.insert(4, 0);
    assert_eq!(world.next(), RebalanceAction::Wait, "1 still leads");
    world.membership.leader = 2;
    assert_eq!(
        world.next(),
        RebalanceAction::Step(MembershipStep::Voters(set(&[2, 3, 4])))
    );
}

#[test]
fn single_replica_moves_via_two_voters() {
    let mut world = SimulatedGroup::new(&[1], 1, &[2]);
    let changes: Vec<_> = world
        .run()
        .into_iter()
        .filter(|s| matches!(s, MembershipStep::Voters(_)))
        .collect();
    assert_eq!(
        changes,
        [MembershipStep::Voters(set(&[1, 2])), MembershipStep::Voters(set(&[2]))]
    );
}

#[test]
fn interrupted_change_is_completed() {
    let mut world = SimulatedGroup::new(&[1, 2, 3], 1, &[1, 2, 3]);
    world.membership.voters = vec![set(&[1, 2, 3]), set(&[1, 2, 4])];
    assert_eq!(world.next(), RebalanceAction::Step(MembershipStep::Finish));
    world.membership.committed = false;
    assert_eq!(world.next(), RebalanceAction::Wait);
    let mut stray = SimulatedGroup::new(&[1, 2, 3], 1, &[1, 2, 3]);
    stray.apply_step(MembershipStep::AddLearner(5));
    assert_eq!(
        stray.next(),
        RebalanceAction::Step(MembershipStep::RemoveLearner(5)),
        "its target has changed since"
    );
}

#[test]
fn lagging_or_dead_learner_is_not_promoted() {
    let mut world = SimulatedGroup::new(&[1, 2, 3], 1, &[1, 2, 4]);
    world.apply_step(MembershipStep::AddLearner(4));
    world.membership.lag.insert(4, LAG_MAX + 1);
    assert_eq!(world.next(), RebalanceAction::Wait);
    world.membership.lag.insert(4, LAG_MAX);
    world.dead.insert(4);
    assert_eq!(world.next(), RebalanceAction::Wait);
    world.dead.clear();
    assert_eq!(
        world.next(),
        RebalanceAction::Step(MembershipStep::Voters(set(&[1, 2, 4])))
    );
}

#[test]
fn catalog_keeps_non_voters_as_learners() {
    let mut world = SimulatedGroup::new(&[1, 2, 3], 1, &[1, 2, 3]);
    world.required_members = set(&[1, 2, 3, 4, 5]);
    world.run();
    assert_eq!(world.membership.learners, set(&[4, 5]));
    world.target = vec![1, 2, 3, 4, 5];
    world.run();
    assert_eq!(world.membership.voters, [set(&[1, 2, 3, 4, 5])]);
    world.target = vec![3, 4, 5];
    world.required_members = set(&[3, 4, 5]);
    world.run();
    assert_eq!(
        (world.membership.voters[0].clone(), world.membership.learners.len()),
        (set(&[3, 4, 5]), 0)
    );
}

proptest! {
    /// The group reaches its target and keeps quorum throughout, despite target changes and a dead minority node.
    #[test]
    fn every_target_is_reached(
        voters in prop::sample::subsequence((1..=7u64).collect::<Vec<_>>(), 1..=5),
        targets in prop::collection::vec(
            (prop::sample::subsequence((1..=7u64).collect::<Vec<_>>(), 1..=5), 0usize..12), 1..4),
        dead in prop::option::of(1..=7u64),
    ) {
        let mut world = SimulatedGroup::new(&voters, voters[0], &targets[0].0);
        for (target, after) in targets {
            for _ in 0..after {
                match world.next() {
                    RebalanceAction::Step(step) => world.apply_step(step),
                    RebalanceAction::Wait => { world.wait(); }
                    RebalanceAction::Settled => break,
                }
            }
            world.target = target;
        }
        // Kill only a node that is not needed for quorum and is not in the target.
        if let Some(dead) = dead {
            let spare = world.membership.voters.iter().all(|set| !set.contains(&dead) || set.len() >= 3);
            if spare && dead != world.membership.leader && !world.target.contains(&dead) {
                world.dead.insert(dead);
            }
        }
        world.run();
        prop_assert_eq!(&world.membership.voters, &vec![set(&world.target)]);
        prop_assert!(world.membership.learners.is_empty());
    }
}
