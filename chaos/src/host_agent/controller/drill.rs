//! The agents of a drill: assigns each node to its agent, and redirects faults that need the node's host.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use simulator::drive::clock::unix_us;
use simulator::run::distributed::LoadAgent;

use super::{
    concurrently, load_agents, require_all, AgentCallError, AgentConnection, ReachableAgent, SessionKeepAlive,
};
use crate::agent::FaultOwner;
use crate::drill::{candidate_steps, selected_nodes, ObservedCluster, PlannedFault, TargetedFault};
use crate::fault_step::{may_stop_node, FaultStep, HostTraffic, TrafficPeer};
use crate::host_agent::protocol::{ControllerRequest, HostFault, HostLease, HostedNodeId};
use crate::target_cluster::TargetCluster;

/// A lease outlasts its fault by this much, so that the drill normally heals it before it expires.
const GRACE_MS: u64 = 15_000;

pub struct DrillAgents {
    id: u64,
    site: TargetCluster,
    agents: Vec<ReachableAgent>,
    /// Empty if the agents only generate load. Faults then work as they do without agents.
    by_node: BTreeMap<u64, ReachableAgent>,
    sessions: Vec<SessionKeepAlive>,
}

impl DrillAgents {
    pub fn new(agents: Vec<ReachableAgent>, site: &TargetCluster) -> Result<Self, String> {
        let mut by_node = BTreeMap::new();
        for agent in &agents {
            let (name, Some(node)) = (&agent.endpoint.name, &agent.status.node) else {
                continue;
            };
            if node.cluster != site.cluster {
                return Err(format!(
                    "the node of agent {name} belongs to cluster {:?}, not {:?}",
                    node.cluster, site.cluster
                ));
            }
            if let Some(other) = by_node.insert(node.id, agent.clone()) {
                return Err(format!(
                    "agents {} and {name} both manage node {}",
                    other.endpoint.name, node.id
                ));
            }
        }
        Ok(Self {
            id: unix_us(),
            site: site.clone(),
            agents,
            by_node,
            sessions: Vec::new(),
        })
    }

    /// Whether any agent is configured with a node.
    pub fn manage_nodes(&self) -> bool {
        !self.by_node.is_empty() || self.agents.iter().any(|agent| agent.status.node_error.is_some())
    }

    /// Checks each fault against the agent of every node that it may select.
    ///
    /// # Errors
    /// Returns one line for each missing agent or permission.
    pub fn check(&self, plan: &[PlannedFault], view: &ObservedCluster) -> Result<(), String> {
        let mut errors = Vec::new();
        for planned in plan.iter().filter(|_| self.manage_nodes()) {
            for (node, step) in candidate_steps(planned, view) {
                let error = self.redirect(planned, node, step, view).err();
                errors.extend(error.filter(|error| !errors.contains(error)));
            }
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(errors.join("\n"))
        }
    }

    /// Registers the drill with the agents that manage nodes, and monitors them from now on.
    pub fn register(&mut self, owner: &FaultOwner) -> Result<(), String> {
        let request = ControllerRequest::Register {
            drill: self.id,
            owner: owner.to_string(),
            exclusive: owner.alone,
        };
        self.sessions = require_all(concurrently(self.by_node.values(), |agent| {
            let mut connection = AgentConnection::open(&agent.endpoint)?;
            connection.call(&request)?;
            Ok::<_, AgentCallError>(connection.keep_alive(None))
        }))?;
        Ok(())
    }

    /// Describes an agent whose session has ended. Its faults may have been healed early.
    pub fn failure(&self) -> Option<String> {
        self.sessions
            .iter()
            .find_map(SessionKeepAlive::failure)
            .map(ToString::to_string)
    }

    pub fn load_agents(&self) -> Vec<Arc<dyn LoadAgent>> {
        load_agents(&self.agents)
    }

    /// Replaces the steps that need a node's host with leases on its agent.
    pub fn route(&self, planned: &PlannedFault, view: &ObservedCluster, fault: &mut TargetedFault) {
        if !self.manage_nodes() {
            return;
        }
        // The nodes of a temporary cluster share one disk, but here each selected node has its own.
        if fault.steps == [FaultStep::Fill] {
            fault.nodes = selected_nodes(planned, view);
            fault.steps = vec![FaultStep::Fill; fault.nodes.len()];
        }
        // Faults that an agent injects have one step per node.
        if fault.steps.len() == fault.nodes.len() {
            let steps = fault.nodes.iter().zip(fault.steps.drain(..));
            let routed: Result<Vec<_>, _> = steps
                .map(|(node, step)| self.redirect(planned, *node, step, view))
                .collect();
            fault.steps = routed.map_or_else(|why| vec![FaultStep::Impossible { why }], |steps| steps.concat());
        }
    }

    fn redirect(
        &self,
        planned: &PlannedFault,
        node: u64,
        mut step: FaultStep,
        view: &ObservedCluster,
    ) -> Result<Vec<FaultStep>, String> {
        let fault = match step {
            FaultStep::Kill { .. } => HostFault::Kill,
            FaultStep::Stop { .. } => HostFault::Stop,
            FaultStep::Pause { .. } => HostFault::Pause,
            FaultStep::CrashLoop { every_ms, .. } => HostFault::CrashLoop { every_ms },
            FaultStep::SlowStart { pause_ms, .. } => HostFault::SlowStart { pause_ms },
            FaultStep::Fill => HostFault::FillDisk,
            FaultStep::Packets {
                between,
                direction,
                effect,
                ..
            } => {
                effect
                    .check_host_direction(direction)
                    .map_err(|reason| format!("{}: {reason}", planned.kind))?;
                let (listener, peers) = self.listeners(node, between, view)?;
                HostFault::Packets {
                    traffic: HostTraffic {
                        listener,
                        peers,
                        direction,
                    },
                    effect,
                }
            }
            FaultStep::Lease {
                ref mut restarts,
                ref fault,
                ..
            } if *restarts && may_stop_node(fault) => {
                *restarts = false;
                return Ok(vec![self.lease(planned, node, HostFault::Recover)?, step]);
            }
            _ => return Ok(vec![step]),
        };
        Ok(vec![self.lease(planned, node, fault)?])
    }

    fn lease(&self, planned: &PlannedFault, node: u64, fault: HostFault) -> Result<FaultStep, String> {
        let Some(ReachableAgent { endpoint, status, .. }) = self.by_node.get(&node) else {
            let reason = |agent: &ReachableAgent| {
                Some(format!(
                    "; agent {}: {}",
                    agent.endpoint.name,
                    agent.status.node_error.as_ref()?
                ))
            };
            let reasons: String = self.agents.iter().filter_map(reason).collect();
            return Err(format!("{} needs an agent for node {node}{reasons}", planned.kind));
        };
        let (name, kind, length_ms) = (&endpoint.name, fault.kind(), planned.length.as_millis() as u64);
        if !status.faults_allowed.iter().any(|allowed| allowed == kind) {
            return Err(format!(
                "agent {name} does not allow {kind}; add it to `faults` in its agent.toml"
            ));
        }
        if length_ms > status.fault_duration_ms_max {
            let limit_secs = status.fault_duration_ms_max / 1_000;
            return Err(format!(
                "{} lasts longer than `fault_duration_max` of agent {name} ({limit_secs} s)",
                planned.kind
            ));
        }
        let lease = HostLease {
            id: format!("{}.{:x}", planned.id, unix_us()),
            drill: self.id,
            node: HostedNodeId {
                cluster: self.site.cluster.clone(),
                id: node,
            },
            fault,
            ttl_ms: length_ms + GRACE_MS,
        };
        Ok(FaultStep::OnAgent {
            agent: Box::new(endpoint.clone()),
            lease: Box::new(lease),
        })
    }

    /// The node's listener for this traffic, and those of the selected peers.
    fn listeners(
        &self,
        node: u64,
        between: TrafficPeer,
        view: &ObservedCluster,
    ) -> Result<(SocketAddr, Vec<SocketAddr>), String> {
        let peer = |id: u64| match view.nodes.iter().find(|other| other.id == id) {
            Some(other) => resolve(&other.peer),
            None => Err(format!("there is no node {id}")),
        };
        let peers = match between {
            TrafficPeer::Clients => {
                let own = self.site.node(node).map_err(|error| error.to_string())?;
                return Ok((resolve(&own.mqtt)?, Vec::new()));
            }
            TrafficPeer::Peer(id) => vec![id],
            TrafficPeer::Peers => view.ids().into_iter().filter(|id| *id != node).collect(),
        };
        if peers.is_empty() {
            return Err(format!("node {node} has no peers"));
        }
        Ok((peer(node)?, peers.into_iter().map(peer).collect::<Result<_, _>>()?))
    }
}

fn resolve(endpoint: &str) -> Result<SocketAddr, String> {
    let address = endpoint.split_once("://").map_or(endpoint, |(_, address)| address);
    let mut found = address
        .to_socket_addrs()
        .map_err(|error| format!("failed to resolve {address}: {error}"))?;
    found.next().ok_or_else(|| format!("{address} has no address"))
}
