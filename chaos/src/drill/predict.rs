//! Predicts the impact of a fault from the current leaders and voters, for later comparison with the measured impact.

use serde::{Deserialize, Serialize};

use super::targeting::TargetedFault;
use super::view::ObservedCluster;
use crate::fault_step::{FaultStep, PacketEffect, TrafficPeer};
use crate::proxy::Toxic;

/// The predicted or measured impact of a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultImpact {
    /// Number of shards that temporarily lose their leader.
    pub shards_leaderless: u32,
    /// Number of devices that lose their connection.
    pub devices_reconnect: u32,
    /// Whether every shard keeps a quorum.
    pub majority_survives: bool,
}

impl FaultImpact {
    /// The worse value of each field.
    pub fn worst(self, other: Self) -> Self {
        Self {
            shards_leaderless: self.shards_leaderless.max(other.shards_leaderless),
            devices_reconnect: self.devices_reconnect.max(other.devices_reconnect),
            majority_survives: self.majority_survives && other.majority_survives,
        }
    }
}

/// The effect of a fault step on its node.
struct NodeEffect {
    /// The node cannot lead shards during the fault.
    loses_leaders: bool,
    /// The node cannot vote.
    loses_vote: bool,
    /// The node's clients are disconnected.
    loses_clients: bool,
}

fn node_effect(step: &FaultStep) -> Option<(u64, NodeEffect)> {
    let all = NodeEffect {
        loses_leaders: true,
        loses_vote: true,
        loses_clients: true,
    };
    let led = |loses_clients| NodeEffect {
        loses_leaders: true,
        loses_vote: false,
        loses_clients,
    };
    let clients = NodeEffect {
        loses_leaders: false,
        loses_vote: false,
        loses_clients: true,
    };
    Some(match step {
        FaultStep::Kill { node }
        | FaultStep::Stop { node }
        | FaultStep::Pod { node, .. }
        | FaultStep::CrashLoop { node, .. }
        | FaultStep::SlowStart { node, .. }
        | FaultStep::EmptyDisk { node }
        | FaultStep::Damage { node, .. }
        | FaultStep::OldCopy { node }
        | FaultStep::Foreign { node }
        | FaultStep::IgnoreSyncs { node }
        | FaultStep::ClockAtStart { node, .. }
        | FaultStep::Replace { node }
        | FaultStep::RemoveReadd { node } => (*node, all),
        FaultStep::Pause { node } => (
            *node,
            NodeEffect {
                loses_clients: false,
                ..all
            },
        ),
        FaultStep::Drain { node } => (*node, led(true)),
        FaultStep::Toxic {
            node,
            toxic: Toxic::Reset { .. } | Toxic::Corrupt { .. },
            ..
        } => (*node, clients),
        FaultStep::Packets {
            node,
            between,
            effect: PacketEffect::Lost { percent: 100 } | PacketEffect::Refused { percent: 50.. },
            ..
        } => match between {
            TrafficPeer::Clients => (*node, clients),
            TrafficPeer::Peers => (
                *node,
                NodeEffect {
                    loses_clients: false,
                    ..all
                },
            ),
            TrafficPeer::Peer(_) => return None,
        },
        FaultStep::Lease { node, fault, .. } | FaultStep::Flap { node, fault, .. } => {
            let kind = fault
                .get("kind")
                .and_then(serde_json::Value::as_str)
                .unwrap_or_default();
            match kind {
                "disk.read_only" | "disk.eio" | "disk.sync_fails_once" => (*node, all),
                "link.cut" | "link.drop" if is_cut(fault) && fault.get("peer").is_some_and(|peer| peer == "*") => (
                    *node,
                    NodeEffect {
                        loses_clients: false,
                        ..all
                    },
                ),
                "disk.stall" => (*node, led(false)),
                _ => return None,
            }
        }
        _ => return None,
    })
}

/// `connections` returns the number of devices connected to a node, if known.
pub fn predict(targeted: &TargetedFault, view: &ObservedCluster, connections: &dyn Fn(u64) -> u32) -> FaultImpact {
    let is_all = |step: &FaultStep| matches!(step, FaultStep::PowerCut { .. } | FaultStep::LoseAll);
    let (mut leaderless, mut voteless, mut clientless) = (Vec::new(), Vec::new(), Vec::new());
    for step in &targeted.steps {
        if let Some((node, effect)) = node_effect(step) {
            leaderless.extend(effect.loses_leaders.then_some(node));
            voteless.extend(effect.loses_vote.then_some(node));
            clientless.extend(effect.loses_clients.then_some(node));
        }
    }
    if targeted.steps.iter().any(is_all) {
        (leaderless, voteless, clientless) = (view.ids(), view.ids(), view.ids());
    }
    // With pairwise cuts, a node that cannot reach a majority can neither lead nor contribute to a quorum.
    for node in isolated_nodes(targeted, view) {
        leaderless.push(node);
        voteless.push(node);
    }
    // Nodes that are already offline cannot vote either.
    voteless.extend(view.offline_nodes());
    let shards = view.shards.iter();
    let led = shards
        .clone()
        .filter(|shard| shard.leader.is_some_and(|leader| leaderless.contains(&leader)));
    let quorum = |voters: &[u64]| {
        let available = voters.iter().filter(|voter| !voteless.contains(voter)).count();
        voters.is_empty() || available > voters.len() / 2
    };
    clientless.sort_unstable();
    clientless.dedup();
    FaultImpact {
        shards_leaderless: led.count() as u32,
        devices_reconnect: clientless.iter().map(|node| connections(*node)).sum(),
        majority_survives: view.shards.iter().all(|shard| quorum(&shard.voters)),
    }
}

/// The nodes that cannot reach a majority because of this fault's link cuts.
fn isolated_nodes(targeted: &TargetedFault, view: &ObservedCluster) -> Vec<u64> {
    let mut cuts = Vec::new();
    for step in &targeted.steps {
        if let FaultStep::Lease { node, fault, .. } = step {
            if let (true, Some(peer)) = (is_cut(fault), fault.get("peer").and_then(serde_json::Value::as_u64)) {
                cuts.push((*node, peer));
            }
        }
    }
    if cuts.is_empty() {
        return Vec::new();
    }
    let ids = view.ids();
    let can_reach = |a: u64, b: u64| !cuts.contains(&(a, b)) && !cuts.contains(&(b, a));
    let reachable_count = |node: &u64| {
        ids.iter()
            .filter(|other| **other == *node || can_reach(*node, **other))
            .count()
    };
    ids.iter()
        .filter(|node| reachable_count(node) <= ids.len() / 2)
        .copied()
        .collect()
}

/// Whether the fault blocks all traffic on a link.
fn is_cut(fault: &serde_json::Value) -> bool {
    let is = |name: &str, value: serde_json::Value| fault.get(name) == Some(&value);
    is("kind", "link.cut".into()) || (is("kind", "link.drop".into()) && is("percent", 100.into()))
}
