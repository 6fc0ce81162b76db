//! Starts and ends the faults of a schedule, and derives their combined effect on nodes, links and disks.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::{NodeId, ShardId};
use chaos::check::{FaultInterval, LeaderObservation};

use crate::coverage;
use crate::machine::network::LinkFaults;
use crate::machine::time::{now_ms, now_us};
use crate::schedule::{Fault, FaultKind, LinkDirection, FAULT_PHASE_MS};
use crate::world::{Phase, World};

/// A fault that waits for an election starts anyway after this time.
const ELECTION_WAIT_MS: u64 = 4_000;

/// The lasting effects of the active faults on one node.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct NodeEffects {
    /// The node is not restarted.
    pub is_down: bool,
    pub is_paused: bool,
    pub turn_period_ms: Option<u64>,
    pub disk_latency_ms: u64,
    pub has_hung_disk: bool,
    pub has_full_disk: bool,
    pub clock_offset_ms: i64,
}

/// The lasting effects of all active faults.
#[derive(Default, PartialEq)]
pub struct FaultEffects {
    nodes: BTreeMap<NodeId, NodeEffects>,
    blocked: BTreeSet<(NodeId, NodeId)>,
    latency_ms: BTreeMap<NodeId, u64>,
}

impl FaultEffects {
    pub fn on(&self, node: NodeId) -> NodeEffects {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    /// Whether any fault has a lasting effect.
    pub fn has_any(&self) -> bool {
        let affects_a_node = self.nodes.values().any(|effects| *effects != NodeEffects::default());
        affects_a_node || !self.blocked.is_empty() || !self.latency_ms.is_empty()
    }

    /// The longest injected round trip.
    pub fn round_trip_ms(&self) -> u64 {
        2 * self.latency_ms.values().max().unwrap_or(&0)
    }

    /// Whether two nodes have a direct link in both directions.
    pub fn are_linked(&self, a: NodeId, b: NodeId) -> bool {
        !self.blocked.contains(&(a, b)) && !self.blocked.contains(&(b, a))
    }

    fn add(&mut self, fault: &ActiveFault, all: &[NodeId]) {
        for node in fault.nodes.iter().copied() {
            let effects = self.nodes.entry(node).or_default();
            match fault.kind {
                FaultKind::Kill | FaultKind::PowerCut | FaultKind::Stop | FaultKind::DamagedDisk => {
                    effects.is_down = true
                }
                FaultKind::Pause => effects.is_paused = true,
                FaultKind::Overload { period_ms } => effects.turn_period_ms = Some(period_ms),
                FaultKind::SlowDisk { ms } => effects.disk_latency_ms = effects.disk_latency_ms.max(ms),
                FaultKind::HungDisk => effects.has_hung_disk = true,
                FaultKind::FullDisk => effects.has_full_disk = true,
                FaultKind::ClockJump { ms } => effects.clock_offset_ms += ms,
                FaultKind::Latency { ms } => drop(self.latency_ms.insert(node, ms)),
                FaultKind::Partition => {
                    let outside = all.iter().filter(|other| !fault.nodes.contains(other));
                    outside.for_each(|other| self.block(node, *other, LinkDirection::Both));
                }
                FaultKind::BreakLinks(direction) if node != fault.nodes[0] => {
                    self.block(fault.nodes[0], node, direction);
                }
                _ => {}
            }
        }
    }

    fn block(&mut self, from: NodeId, to: NodeId, direction: LinkDirection) {
        if direction != LinkDirection::Incoming {
            self.blocked.insert((from, to));
        }
        if direction != LinkDirection::Outgoing {
            self.blocked.insert((to, from));
        }
    }
}

/// A fault that has started, with its ranks resolved to nodes.
#[derive(Clone)]
pub struct ActiveFault {
    pub kind: FaultKind,
    pub nodes: Vec<NodeId>,
    pub until_ms: u64,
}

pub struct FaultInjector {
    pending: Vec<Fault>,
    active: Vec<ActiveFault>,
    /// The highest term of each group, and its leader.
    leaders: BTreeMap<ShardId, (u64, NodeId)>,
    seen: BTreeSet<(ShardId, u64, NodeId)>,
    pub observations: Vec<LeaderObservation>,
    pub intervals: Vec<FaultInterval>,
}

impl FaultInjector {
    pub fn new(faults: Vec<Fault>) -> Self {
        Self {
            pending: faults,
            active: Vec::new(),
            leaders: BTreeMap::new(),
            seen: BTreeSet::new(),
            observations: Vec::new(),
            intervals: Vec::new(),
        }
    }

    /// Ends the faults that have expired, and returns those that start now.
    pub fn advance(&mut self, world: &World) -> Vec<ActiveFault> {
        let elected = self.observe_leaders(world);
        let (now, active_before) = (now_ms(), self.active.len());
        self.active.retain(|fault| fault.until_ms > now);
        let has_ended = self.active.len() < active_before;
        let mut started = Vec::new();
        if world.phase.get() == Phase::Faults {
            let elapsed_ms = now.saturating_sub(world.faults_from_ms.get());
            let is_due = |fault: &mut Fault| {
                let waits = fault.after_election && elected.is_none();
                elapsed_ms >= fault.at_ms + if waits { ELECTION_WAIT_MS } else { 0 }
            };
            let due: Vec<Fault> = self.pending.extract_if(.., is_due).collect();
            started.extend(due.into_iter().map(|fault| self.start(world, fault, elected)));
        }
        if has_ended || !started.is_empty() {
            self.publish_effects(world);
        }
        if started.iter().any(|fault| !fault.kind.is_catalog_change()) {
            world.last_change_ms.set(now);
        }
        started
    }

    /// Records new leaderships, and returns the leader of one of them.
    fn observe_leaders(&mut self, world: &World) -> Option<NodeId> {
        let mut elected = None;
        for (node, cluster) in world.clusters() {
            for (shard, term) in cluster.leaderships() {
                if !self.seen.insert((shard, term, node)) {
                    continue;
                }
                tracing::info!(%shard, term, node, "new leader");
                let newest = self.leaders.entry(shard).or_default();
                *newest = (term, node).max(*newest);
                elected = Some(node);
                world.elected.set(elected);
                self.observations.push(LeaderObservation {
                    at_us: now_us(),
                    node,
                    shard: shard.0,
                    leader: Some(node),
                    term,
                });
            }
        }
        elected
    }

    fn start(&mut self, world: &World, fault: Fault, elected: Option<NodeId>) -> ActiveFault {
        let group = fault.shard.map_or(ShardId::CATALOG, ShardId);
        let leader = self.leaders.get(&group).map(|(_, leader)| *leader);
        let first = elected.filter(|_| fault.after_election).or(leader).filter(|_| {
            world.schedule.stamps.is_none() && world.schedule.edge.is_none() && world.schedule.aged.is_none()
        });
        let all = world.node_ids();
        let offset = all.iter().position(|id| Some(*id) == first).unwrap_or(0);
        let active = ActiveFault {
            nodes: fault
                .nodes
                .iter()
                .map(|rank| all[(offset + rank) % all.len()])
                .collect(),
            until_ms: (now_ms() + fault.duration_ms).min(world.faults_from_ms.get() + FAULT_PHASE_MS),
            kind: fault.kind,
        };
        let name = active.kind.name();
        tracing::warn!(kind = ?active.kind, nodes = ?active.nodes, until_ms = active.until_ms, "FAULT");
        coverage::count(&format!("fault: {name}"));
        self.intervals.push(FaultInterval {
            id: format!("{name} of {:?}", active.nodes),
            kind: name.to_owned(),
            nodes: active.nodes.clone(),
            from_us: now_us(),
            to_us: active.until_ms * 1000,
            ..FaultInterval::default()
        });
        self.active.push(active.clone());
        active
    }

    /// Also called when a node joins, because it is outside every partition.
    pub fn publish_effects(&self, world: &World) {
        let (mut effects, all) = (FaultEffects::default(), world.node_ids());
        self.active.iter().for_each(|fault| effects.add(fault, &all));
        world.network.set_faults(LinkFaults {
            blocked: effects.blocked.clone(),
            latency_ms: effects.latency_ms.clone(),
        });
        if world.effects.replace(effects) != *world.effects.borrow() {
            world.last_change_ms.set(now_ms());
        }
    }
}
