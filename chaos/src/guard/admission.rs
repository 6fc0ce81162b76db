//! Decides whether the next fault may start. The guard fails closed: a fault that needs the other replicas of a shard
//! waits until a recent view shows them in sync.

use super::evidence::{Evidence, ReplicaFailure};
use super::{Admission, GuardStop, QuorumGuard, ShardAssessment};
use crate::drill::{Disruption, Loss, ObservedShard, ShardName};

/// Views that were requested longer than this before a fault became due do not count.
const VIEW_AGE_MAX_US: u64 = 500_000;
/// Peers report a node as in sync for less than this after it has died or hung.
const PEER_DETECTION_US: u64 = 5_000_000;
/// How long a fault waits for a failed node, which may be restarting.
const FAILURE_WAIT_US: u64 = 10_000_000;
/// How long a fault waits for an election, for a running replica to catch up, or for a link.
const CONFIRMATION_WAIT_US: u64 = 30_000_000;

/// The state of a fault that is due, but has not started.
#[derive(Default)]
pub(super) struct Hold {
    due_us: u64,
    /// Time spent waiting for anything but the drill's own faults, and the part of it with a failed node.
    unconfirmed_us: u64,
    failed_us: u64,
    reason: String,
}

/// Why a shard cannot afford the fault, the most serious reason last.
enum Obstacle {
    Recovering(Vec<u64>),
    Unconfirmed(GuardStop),
    Failed(GuardStop),
}

impl Obstacle {
    fn rank(&self) -> u8 {
        match self {
            Self::Recovering(_) => 0,
            Self::Unconfirmed(_) => 1,
            Self::Failed(_) => 2,
        }
    }
}

/// The faults that are active when the next one starts.
struct FaultOverlap {
    /// The next fault may affect these.
    next: Loss,
    /// The earlier faults that are planned to continue, without and with the next one.
    continuing: Disruption,
    combined: Disruption,
    /// Earlier faults that should have ended by now.
    ending: Loss,
    /// Links that are down although no fault affects them. Their ends depend on a third node as a relay.
    broken_links: Vec<(u64, u64)>,
    /// When the next fault became due.
    due_us: u64,
}

impl QuorumGuard {
    /// Call this after each [`QuorumGuard::observe`] until it admits `next`. `continues` tells whether an active fault
    /// is planned to overlap with `next`; the guard waits for the end of the others if a majority depends on it.
    pub fn admit(&mut self, next: &Disruption, continues: impl Fn(&str) -> bool) -> Result<Admission, GuardStop> {
        let mut hold = self.hold.take().unwrap_or_else(|| Hold {
            due_us: self.now_us,
            ..Hold::default()
        });
        let overlap = self.overlap(next, continues, hold.due_us);
        let evidence = Evidence::new(&self.reports, hold.due_us.saturating_sub(VIEW_AGE_MAX_US));
        let groups = self.view.groups().zip(&self.shards);
        let obstacles = groups.filter_map(|(group, state)| self.obstacle(group, state, &overlap, &evidence));
        // Healing an earlier fault can restart its node, which would end this fault too.
        let healing = Vec::from_iter(overlap.ending.nodes.intersection(&next.certain.nodes).copied());
        let obstacles = obstacles.chain((!healing.is_empty()).then_some(Obstacle::Recovering(healing)));
        let worst = obstacles.min_by_key(|it| std::cmp::Reverse(it.rank()));
        let Some(obstacle) = worst else {
            self.continuing = overlap.continuing.certain;
            return Ok(Admission::Inject);
        };
        match obstacle {
            Obstacle::Recovering(nodes) => {
                (hold.unconfirmed_us, hold.failed_us) = (0, 0);
                let nodes: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
                hold.reason = format!("{} had not recovered from an earlier fault", nodes.join(" and "));
            }
            Obstacle::Unconfirmed(ref stop) | Obstacle::Failed(ref stop) => {
                let has_failed = matches!(obstacle, Obstacle::Failed(_));
                hold.unconfirmed_us += self.step_us;
                hold.failed_us = if has_failed { hold.failed_us + self.step_us } else { 0 };
                if hold.failed_us >= FAILURE_WAIT_US || hold.unconfirmed_us >= CONFIRMATION_WAIT_US {
                    return Err(stop.clone());
                }
                if hold.reason.is_empty() {
                    hold.reason = "the nodes had not confirmed an in-sync majority of every shard".into();
                }
            }
        }
        self.hold = Some(hold);
        Ok(Admission::Wait)
    }

    /// For how many microseconds, and why, the next fault has been waiting.
    pub fn wait(&self) -> Option<(u64, String)> {
        let hold = self.hold.as_ref()?;
        Some((self.now_us.saturating_sub(hold.due_us), hold.reason.clone()))
    }

    fn overlap(&self, next: &Disruption, continues: impl Fn(&str) -> bool, due_us: u64) -> FaultOverlap {
        let (mut continuing, mut ending) = (Disruption::default(), Loss::default());
        for fault in &self.faults {
            if continues(&fault.id) {
                continuing.add(&fault.disruption);
            } else {
                ending.add(&self.reach(&fault.disruption));
            }
        }
        let mut combined = continuing.clone();
        combined.add(next);
        combined.possible.add(&self.reach(next));
        FaultOverlap {
            next: self.reach(next),
            broken_links: self.broken_links(&continuing),
            continuing,
            combined,
            ending,
            due_us,
        }
    }

    fn broken_links(&self, own: &Disruption) -> Vec<(u64, u64)> {
        let running = self.view.nodes.iter().filter(|node| node.state != "down");
        let links = running.flat_map(|node| node.relayed_peers.iter().map(move |peer| (node.id, *peer)));
        let is_out = |node: u64| own.certain.nodes.contains(&node);
        let unplanned = links.filter(|&(a, b)| !own.possible.is_cut(a, b) && !is_out(a) && !is_out(b));
        unplanned.collect()
    }

    fn obstacle(
        &self,
        (name, shard): (ShardName, &ObservedShard),
        state: &ShardAssessment,
        overlap: &FaultOverlap,
        evidence: &Evidence<'_>,
    ) -> Option<Obstacle> {
        let (voters, members) = (&shard.voters, &self.members);
        let failed = |nodes: &[(u64, ReplicaFailure)]| {
            let stop = self.stop_for(name, nodes);
            if nodes.iter().all(|(_, failure)| *failure == ReplicaFailure::Behind) {
                Obstacle::Unconfirmed(stop)
            } else {
                Obstacle::Failed(stop)
            }
        };
        // No fault of any kind is added to an incident.
        if state.is_at_risk {
            return Some(failed(&state.failures));
        }
        if !overlap.next.touches(voters) {
            return None;
        }
        let mut failures = state.failures.clone();
        if !overlap.combined.certain.leaves_majority(voters, members) {
            // The plan takes this majority on purpose, so only failed replicas matter.
            failures.retain(|(node, _)| voters.contains(node));
            return (!failures.is_empty()).then(|| failed(&failures));
        }
        let (in_sync, own) = (
            evidence.in_sync(name),
            overlap.continuing.plausible.excluded_nodes(members),
        );
        // A node must answer after the fault became due, unless its peers would have noticed its failure by now.
        let answers = Evidence::new(&self.reports, overlap.due_us);
        let trusts_peers = self.now_us >= overlap.due_us + PEER_DETECTION_US;
        let is_confirmed = |node: &u64| in_sync.contains(node) && (trusts_peers || answers.has_answered(*node));
        let unconfirmed = voters.iter().filter(|it| !is_confirmed(it) && !own.contains(it));
        let missing: Vec<u64> = unconfirmed
            .chain(failures.iter().map(|(node, _)| node))
            .copied()
            .collect();
        let keeps_majority = |planned: &Loss| {
            let mut loss = planned.with_nodes(missing.iter().copied());
            loss.add(&overlap.ending);
            loss.leaves_majority(voters, members)
        };
        // A fault that only degrades a majority may start if all replicas are available.
        let links = &overlap.broken_links;
        let between_voters = links.iter().find(|(a, b)| voters.contains(a) && voters.contains(b));
        let is_complete = !overlap.ending.touches(voters)
            && !missing.iter().any(|node| voters.contains(node))
            && between_voters.is_none();
        let planned = if is_complete {
            &overlap.combined.certain
        } else {
            &overlap.combined.possible
        };
        if keeps_majority(&planned.with_links(links)) {
            return None;
        }
        let without_failed = planned.with_nodes(failures.iter().map(|(node, _)| *node));
        if !failures.is_empty() && !without_failed.leaves_majority(voters, members) {
            return Some(failed(&failures));
        }
        let ending = overlap.ending.excluded_nodes(members);
        let is_own = |node: &&u64| ending.contains(node) || self.is_recovering(**node);
        let mut recovering: Vec<u64> = voters.iter().filter(is_own).copied().collect();
        if recovering.is_empty() {
            recovering.extend(voters.iter().filter(|node| overlap.ending.touches(&[**node])));
        }
        if !recovering.is_empty() {
            return Some(Obstacle::Recovering(recovering));
        }
        // A relay stays in use for some seconds after its link is back, so a link gets the longer wait.
        Some(Obstacle::Unconfirmed(match between_voters {
            Some((a, b)) => GuardStop::UnplannedFailure {
                shard: name,
                failures: format!("node {a} has no direct connection to node {b}"),
            },
            None => GuardStop::Unconfirmed {
                shard: name,
                secs: CONFIRMATION_WAIT_US / 1_000_000,
            },
        }))
    }
}
