//! The quorum guard: stops a drill or an injected fault if an unplanned failure, added to the planned faults, costs a
//! shard its in-sync majority. It also records when each shard should have served.
//!
//! [`QuorumGuard`] is a state machine without I/O or a clock. It applies the model in `drill::Disruption` to the
//! reports that [`ClusterWatch`] collects. The catalog is treated like any other shard.

mod admission;
mod decision;
mod evidence;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

pub use decision::{Admission, GuardStop};
pub use evidence::{NodeReport, ReplicaFailure};
pub use watch::ClusterWatch;

use crate::check::{ServiceTimeline, ShardService, OUTAGE_ALLOWANCE_US};
use crate::drill::{
    resolve_targets, Disruption, Loss, ObservedCluster, ObservedShard, PlannedFault, ShardName, TargetedFault,
};
use crate::fault_step::FaultStep;
use crate::host_agent::controller::DrillAgents;
use admission::Hold;
use evidence::Evidence;

/// How long a shard must lack its majority because of a node that refuses connections.
const DOWN_CONFIRMATION_US: u64 = 1_000_000;
/// The same for any other failure. A busy node resembles a failed one for a shorter time.
const FAILURE_CONFIRMATION_US: u64 = 5_000_000;
/// Faults are healed if a shard that should serve is down for this long.
const OUTAGE_MAX_US: u64 = 3 * OUTAGE_ALLOWANCE_US;
/// A node has at least this long to be in sync again after a fault.
const RECOVERY_MIN: Duration = Duration::from_secs(30);
/// One observation counts for at most this long, so that a stall of this process confirms nothing.
const STEP_MAX_US: u64 = 500_000;

/// Selects the targets of a fault, routes its steps to the agents, and returns it with its disruption.
///
/// # Errors
/// Returns the reason why the fault has no target.
pub fn resolve_fault(
    planned: &PlannedFault,
    view: &ObservedCluster,
    hosts: Option<&DrillAgents>,
) -> Result<(TargetedFault, Disruption), String> {
    let mut direct = resolve_targets(planned, view)?;
    let mut routed = direct.clone();
    if let Some(hosts) = hosts {
        hosts.route(planned, view, &mut routed);
    }
    direct.nodes.clone_from(&routed.nodes);
    if matches!(routed.steps[..], [FaultStep::Impossible { .. }]) {
        direct.steps.clear();
    }
    Ok((routed, Disruption::of(&direct, &view.ids())))
}

struct OwnFault {
    id: String,
    disruption: Disruption,
    /// The majority that the plan gives up with this fault.
    majority_loss: Option<String>,
    is_single_failure: bool,
}

/// A node whose fault was healed, but which has not been seen in sync since.
struct Recovery {
    fault: String,
    healed_us: u64,
    may_exit: bool,
}

/// The latest assessment of one shard.
#[derive(Clone, Default)]
struct ShardAssessment {
    /// Failures that no fault explains: of its voters, and of nodes that could relay for them.
    failures: Vec<(u64, ReplicaFailure)>,
    /// Whether these failures, with the active faults, leave no majority.
    is_at_risk: bool,
    at_risk_us: u64,
    outage_us: u64,
    service: ShardService,
}

pub struct QuorumGuard {
    view: ObservedCluster,
    members: Vec<u64>,
    /// The most recent first, without those of nodes that a fault has taken out.
    reports: Vec<NodeReport>,
    /// In the order of [`ObservedCluster::groups`]. Empty before the first observation.
    shards: Vec<ShardAssessment>,
    now_us: u64,
    step_us: u64,
    faults: Vec<OwnFault>,
    recoveries: BTreeMap<u64, Recovery>,
    recovery_us_max: u64,
    must_survive: bool,
    has_erratic_devices: bool,
    hold: Option<Hold>,
    /// The earlier faults that are planned to overlap with the admitted one.
    continuing: Loss,
    timeline: ServiceTimeline,
}

impl QuorumGuard {
    /// `recovery_max` is how long a node may need to be in sync again after its fault was healed.
    pub fn new(view: ObservedCluster, recovery_max: Duration) -> Self {
        Self {
            members: view.ids(),
            view,
            reports: Vec::new(),
            shards: Vec::new(),
            now_us: 0,
            step_us: 0,
            faults: Vec::new(),
            recoveries: BTreeMap::new(),
            recovery_us_max: recovery_max.max(RECOVERY_MIN).as_micros() as u64,
            must_survive: false,
            has_erratic_devices: false,
            hold: None,
            continuing: Loss::default(),
            timeline: ServiceTimeline::default(),
        }
    }

    /// If the drill expects every majority to survive, a fault that only degrades a majority excuses no outage.
    pub fn expecting(self, majority_survives: Option<bool>) -> Self {
        Self {
            must_survive: majority_survives == Some(true),
            ..self
        }
    }

    /// If devices disturb their own connections, their waiting messages say nothing about a shard.
    pub fn with_erratic_devices(self, has_erratic_devices: bool) -> Self {
        Self {
            has_erratic_devices,
            ..self
        }
    }

    /// The cluster according to all nodes together.
    pub fn view(&self) -> &ObservedCluster {
        &self.view
    }

    pub fn timeline(&self) -> &ServiceTimeline {
        &self.timeline
    }

    /// The sum of the faults that have begun and not ended.
    pub fn active(&self) -> Disruption {
        let mut active = Disruption::default();
        self.faults.iter().for_each(|fault| active.add(&fault.disruption));
        active
    }

    /// Registers the fault that was just admitted.
    pub fn begin(&mut self, id: &str, disruption: Disruption) {
        self.faults.push(OwnFault {
            id: id.to_owned(),
            majority_loss: self.majority_loss(&disruption),
            is_single_failure: self.is_single_failure(&disruption),
            disruption,
        });
    }

    /// Forgets a fault that was skipped.
    pub fn cancel(&mut self, id: &str) {
        self.faults.retain(|fault| fault.id != id);
    }

    /// Ends a fault that was healed. Its nodes are recovering until they are in sync.
    pub fn end(&mut self, id: &str, healed_us: u64) {
        let Some(at) = self.faults.iter().position(|fault| fault.id == id) else {
            return;
        };
        let disruption = self.faults.remove(at).disruption;
        for node in self.reach(&disruption).excluded_nodes(&self.members) {
            let was_out = self.recoveries.get(&node).is_some_and(|it| it.may_exit);
            let recovery = Recovery {
                fault: id.to_owned(),
                healed_us,
                may_exit: was_out || disruption.is_opaque || disruption.may_exit.contains(&node),
            };
            self.recoveries.insert(node, recovery);
        }
    }

    /// Describes the majorities that the fault which was just admitted takes, with those that continue. Unplanned
    /// failures do not count.
    pub fn majority_loss(&self, next: &Disruption) -> Option<String> {
        let mut loss = self.continuing.clone();
        loss.add(&next.certain);
        let is_lost = |voters: &[u64]| next.certain.touches(voters) && !loss.leaves_majority(voters, &self.members);
        let mut lost = self.view.groups().filter(|(_, shard)| is_lost(&shard.voters));
        let (name, shard) = lost.next()?;
        let others = match lost.count() {
            0 => String::new(),
            count => format!(" and of {count} more"),
        };
        let nodes: Vec<String> = shard.voters.iter().map(u64::to_string).collect();
        let replicas = match &nodes[..] {
            [node] => format!("one replica, on node {node}"),
            _ => format!("replicas on nodes {}", nodes.join(", ")),
        };
        Some(format!(
            "the majority of {name} ({replicas}){others}, so there is no failover (G6)"
        ))
    }

    /// Whether the fault that was just admitted is one that a cluster should survive: it takes a minority of the nodes,
    /// and no earlier fault adds another node. If that costs a majority, the placement is the cause, and not the plan.
    pub fn is_single_failure(&self, next: &Disruption) -> bool {
        let taken = next.certain.excluded_nodes(&self.members);
        let is_alone = self.continuing == Loss::default() || self.continuing.excluded_nodes(&self.members) == taken;
        is_alone && 2 * taken.len() < self.members.len()
    }

    /// [`QuorumGuard::majority_loss`] of an active fault, at the time when it began.
    pub fn majority_taken_by(&self, id: &str) -> Option<String> {
        self.faults.iter().find(|fault| fault.id == id)?.majority_loss.clone()
    }

    /// [`QuorumGuard::is_single_failure`] of an active fault, at the time when it began.
    pub fn was_single_failure(&self, id: &str) -> bool {
        self.faults.iter().any(|it| it.id == id && it.is_single_failure)
    }

    /// Assesses every shard with the latest reports. Call this several times a second.
    pub fn observe(&mut self, now_us: u64, mut reports: Vec<NodeReport>) -> Result<(), GuardStop> {
        let from_us = if self.shards.is_empty() { now_us } else { self.now_us };
        self.now_us = now_us.max(from_us);
        self.step_us = (self.now_us - from_us).min(STEP_MAX_US);
        let active = self.active();
        // The last report of a node that has just been killed or paused still shows a healthy cluster.
        reports.retain(|report| !active.certain.nodes.contains(&report.node));
        reports.sort_by_key(|report| std::cmp::Reverse(report.requested_us));
        let evidence = Evidence::new(&reports, 0);
        evidence.update(&mut self.view);
        self.members = self.view.ids();
        let view = &self.view;
        self.recoveries.retain(|node, recovery| {
            let since_heal = Evidence::new(&reports, recovery.healed_us);
            let mut replicas = view.groups().filter(|(_, shard)| shard.voters.contains(node));
            replicas.any(|(name, _)| !since_heal.in_sync(name).contains(node))
        });
        let (mut shards, mut stop) = (std::mem::take(&mut self.shards), None);
        shards.resize(self.view.groups().count(), ShardAssessment::default());
        for ((name, shard), state) in self.view.groups().zip(&mut shards) {
            let service = self.assess((name, shard), state, &active, &evidence);
            let previous = std::mem::replace(&mut state.service, service);
            let is_after_gap = self.now_us - from_us > STEP_MAX_US;
            let recorded = if is_after_gap { service.since(previous) } else { service };
            self.timeline.record(name, from_us..self.now_us, recorded);
            stop = stop.or_else(|| self.confirmed_stop(name, state));
        }
        (self.shards, self.reports) = (shards, reports);
        stop.map_or(Ok(()), Err)
    }

    fn assess(
        &self,
        (name, shard): (ShardName, &ObservedShard),
        state: &mut ShardAssessment,
        active: &Disruption,
        evidence: &Evidence<'_>,
    ) -> ShardService {
        let (voters, members) = (&shard.voters, &self.members);
        let recovering = || members.iter().copied().filter(|node| self.is_recovering(*node));
        // A strained replica that fails while another one is taken out could hide a real failure.
        let explained = if active.certain.touches(voters) {
            &active.plausible
        } else {
            &active.possible
        };
        let own = explained.with_nodes(recovering());
        let failure_of = |node: u64| {
            let is_restarting = self.is_recovering(node) && self.recoveries.get(&node).is_some_and(|it| it.may_exit);
            // An overloaded node may stop responding, but its exit is a failure.
            let must_run = !active.certain.nodes.contains(&node) && !active.is_opaque;
            let may_exit = active.may_exit.contains(&node) && explained.nodes.contains(&node);
            let is_unplanned = |it: &ReplicaFailure| !may_exit || (must_run && *it == ReplicaFailure::Down);
            let absence = evidence.absence(node).filter(|it| is_unplanned(it) && !is_restarting);
            let of_replica = || evidence.failure(node, name, voters, &own);
            Some((node, absence.or_else(|| voters.contains(&node).then(of_replica)?)?))
        };
        state.failures = members.iter().copied().filter_map(failure_of).collect();
        let failed = || state.failures.iter().map(|(node, _)| *node);
        let is_stalled = |node: &u64| voters.contains(node) && !shard.in_sync.contains(node);
        let is_down = 2 * shard.in_sync.len() <= voters.len() || shard.leader.is_some_and(|it| is_stalled(&it));
        let has_failed_voter = failed().any(|node| voters.contains(&node));
        // A degraded or recovering replica counts as long as it is in sync and has space for telemetry. A degraded link
        // counts as long as the shard has its majority.
        let is_low = |node: u64| name != ShardName::Catalog && self.view.node(node).is_some_and(|it| it.is_disk_low);
        let degraded = own.excluded_nodes(members).into_iter();
        let mut planned = active
            .certain
            .with_nodes(degraded.filter(|node| is_stalled(node) || is_low(*node)));
        if is_down && has_failed_voter {
            planned.add(&own);
        }
        let is_at_risk = !planned.with_nodes(failed()).leaves_majority(voters, members)
            && (planned.leaves_majority(voters, members) || has_failed_voter);
        let excusing = if self.must_survive {
            active.certain.with_nodes(recovering())
        } else {
            own
        };
        let service = ShardService {
            is_down,
            is_excused: !excusing.with_nodes(failed()).leaves_majority(voters, members),
            has_stranded_devices: self.has_erratic_devices || active.strands_devices || !state.failures.is_empty(),
        };
        let extend = |us: u64, continues: bool| if continues { us + self.step_us } else { 0 };
        state.is_at_risk = is_at_risk;
        state.at_risk_us = extend(state.at_risk_us, is_at_risk);
        state.outage_us = extend(state.outage_us, service.is_down && !service.is_excused);
        service
    }

    fn confirmed_stop(&self, shard: ShardName, state: &ShardAssessment) -> Option<GuardStop> {
        let is_down = state
            .failures
            .iter()
            .all(|(_, failure)| *failure == ReplicaFailure::Down);
        let confirmation_us = if is_down {
            DOWN_CONFIRMATION_US
        } else {
            FAILURE_CONFIRMATION_US
        };
        if state.at_risk_us >= confirmation_us {
            return Some(self.stop_for(shard, &state.failures));
        }
        let secs = state.outage_us / 1_000_000;
        (state.outage_us >= OUTAGE_MAX_US).then_some(GuardStop::Outage { shard, secs })
    }

    fn stop_for(&self, shard: ShardName, failures: &[(u64, ReplicaFailure)]) -> GuardStop {
        let overdue = |node: &u64| self.recoveries.get(node).filter(|_| !self.is_recovering(*node));
        match failures {
            [(node, _)] => overdue(node).map(|recovery| GuardStop::NotRecovered {
                shard,
                node: *node,
                fault: recovery.fault.clone(),
                secs: self.now_us.saturating_sub(recovery.healed_us) / 1_000_000,
            }),
            _ => None,
        }
        .unwrap_or_else(|| {
            let failures: Vec<String> = failures.iter().map(|(node, it)| format!("node {node} {it}")).collect();
            let failures = failures.join(" and ");
            GuardStop::UnplannedFailure { shard, failures }
        })
    }

    /// Whether the node is within its time to recover from a healed fault.
    fn is_recovering(&self, node: u64) -> bool {
        let recovery = self.recoveries.get(&node);
        recovery.is_some_and(|it| self.now_us < it.healed_us + self.recovery_us_max)
    }

    /// Everything that the fault may affect. For a command, that is every node.
    fn reach(&self, disruption: &Disruption) -> Loss {
        let unknown = self.members.iter().filter(|_| disruption.is_opaque);
        disruption.possible.with_nodes(unknown.copied())
    }
}

#[cfg(test)]
mod tests;
