//! The per-shard model of faults: which nodes and links they take away, and whether a shard keeps a majority without
//! them. Predictions, the quorum guard and the availability invariant all use this model.

use std::collections::BTreeSet;

use serde_json::Value;

use super::targeting::TargetedFault;
use crate::fault_step::{FaultStep, PacketEffect, TrafficPeer};
use crate::proxy::Toxic;

/// Replicas stay in sync with less added latency than this.
const HARMLESS_DELAY_MS: u64 = 250;
/// Replicas stay in sync if a lower percentage of their traffic is lost.
const HARMLESS_LOSS_PERCENT: u64 = 5;

/// Nodes that cannot vote, and links that carry no traffic in at least one direction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    pub nodes: BTreeSet<u64>,
    /// The lower ID comes first.
    links: BTreeSet<(u64, u64)>,
}

impl Loss {
    pub fn add(&mut self, other: &Self) {
        self.nodes.extend(&other.nodes);
        self.links.extend(&other.links);
    }

    pub fn with_nodes(&self, nodes: impl IntoIterator<Item = u64>) -> Self {
        let mut loss = self.clone();
        loss.nodes.extend(nodes);
        loss
    }

    pub fn with_links(&self, links: &[(u64, u64)]) -> Self {
        let mut loss = self.clone();
        loss.links.extend(links.iter().map(|&(a, b)| (a.min(b), a.max(b))));
        loss
    }

    pub fn is_cut(&self, a: u64, b: u64) -> bool {
        self.links.contains(&(a.min(b), a.max(b)))
    }

    /// Whether one of these nodes, or one of its links, is lost.
    pub fn touches(&self, nodes: &[u64]) -> bool {
        nodes.iter().any(|node| self.nodes.contains(node))
            || self.links.iter().any(|(a, b)| nodes.contains(a) || nodes.contains(b))
    }

    /// Whether one of `voters` can lead: it reaches a majority of them, directly or through one of the `members`.
    pub fn leaves_majority(&self, voters: &[u64], members: &[u64]) -> bool {
        let live = || voters.iter().copied().filter(|voter| !self.nodes.contains(voter));
        let followers = |leader| live().filter(|voter| self.connects(leader, *voter, members)).count();
        voters.is_empty() || live().any(|leader| 2 * followers(leader) > voters.len())
    }

    /// The lost nodes, and those whose links do not reach a majority of the `members`.
    pub fn excluded_nodes(&self, members: &[u64]) -> BTreeSet<u64> {
        let reached = |node| members.iter().filter(|it| self.connects(node, **it, members)).count();
        let isolated = members.iter().filter(|node| 2 * reached(**node) <= members.len());
        isolated.chain(&self.nodes).copied().collect()
    }

    fn connects(&self, a: u64, b: u64, members: &[u64]) -> bool {
        let relays = |relay: &u64| !self.nodes.contains(relay) && !self.is_cut(a, *relay) && !self.is_cut(*relay, b);
        !self.is_cut(a, b) || members.iter().any(relays)
    }
}

/// What one or more faults take from the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disruption {
    pub certain: Loss,
    /// `certain`, and the nodes and links that are degraded so much that they may fail.
    pub possible: Loss,
    /// `possible` without the nodes that are only strained, such as by a wrong clock, and should stay in sync.
    pub plausible: Loss,
    /// Nodes that may stop answering requests.
    pub may_exit: BTreeSet<u64>,
    /// Nodes that hand over their shards, but still vote.
    pub drained: BTreeSet<u64>,
    /// Nodes whose clients are disconnected.
    pub disconnected: BTreeSet<u64>,
    /// Whether devices may wait although their shard serves, such as those that are connected to a paused node.
    pub strands_devices: bool,
    /// Whether a user's command has effects that the model cannot know.
    pub is_opaque: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Severity {
    Harmless,
    Strained,
    Degraded,
    Lost,
}

impl Severity {
    fn of_delay(ms: u64) -> Self {
        if ms < HARMLESS_DELAY_MS {
            Self::Harmless
        } else {
            Self::Degraded
        }
    }

    fn of_loss(percent: u64) -> Self {
        match percent {
            100.. => Self::Lost,
            HARMLESS_LOSS_PERCENT.. => Self::Degraded,
            _ => Self::Harmless,
        }
    }
}

impl Disruption {
    /// The disruption of a fault, before its steps are routed to agents. `members` are all nodes of the cluster.
    pub fn of(fault: &TargetedFault, members: &[u64]) -> Self {
        let mut disruption = Self::default();
        for step in &fault.steps {
            disruption.add_step(step, &fault.nodes, members);
        }
        let excluded = disruption.possible.excluded_nodes(members);
        disruption.strands_devices |= !excluded.is_subset(&disruption.disconnected);
        disruption
    }

    pub fn add(&mut self, other: &Self) {
        self.certain.add(&other.certain);
        self.possible.add(&other.possible);
        self.plausible.add(&other.plausible);
        self.may_exit.extend(&other.may_exit);
        self.drained.extend(&other.drained);
        self.disconnected.extend(&other.disconnected);
        self.strands_devices |= other.strands_devices;
        self.is_opaque |= other.is_opaque;
    }

    fn add_step(&mut self, step: &FaultStep, targets: &[u64], members: &[u64]) {
        match step {
            FaultStep::Kill { node }
            | FaultStep::Stop { node }
            | FaultStep::CrashLoop { node, .. }
            | FaultStep::EmptyDisk { node }
            | FaultStep::Damage { node, .. }
            | FaultStep::OldCopy { node }
            | FaultStep::IgnoreSyncs { node }
            | FaultStep::Replace { node }
            | FaultStep::RemoveReadd { node }
            | FaultStep::Upgrade { node, .. } => self.stop(*node),
            // These nodes can keep or accept connections that they do not serve.
            FaultStep::Pod { node, .. }
            | FaultStep::SlowStart { node, .. }
            | FaultStep::Foreign { node }
            | FaultStep::ClockAtStart { node, .. } => {
                self.stop(*node);
                self.strands_devices = true;
            }
            FaultStep::Pause { node } => self.impair(*node, Severity::Lost),
            // A node keeps voting while its reserve lasts.
            FaultStep::Fill => targets.iter().for_each(|node| self.impair(*node, Severity::Degraded)),
            FaultStep::PowerCut { .. } | FaultStep::LoseAll => members.iter().for_each(|node| self.stop(*node)),
            FaultStep::Drain { node } => {
                self.drained.insert(*node);
                self.disconnected.insert(*node);
                self.strands_devices = true;
            }
            FaultStep::Toxic { node, toxic, .. } => {
                let disconnects = matches!(toxic, Toxic::Reset { .. } | Toxic::Corrupt { .. });
                self.disconnected.extend(disconnects.then_some(*node));
                self.strands_devices = true;
            }
            FaultStep::Packets {
                node, between, effect, ..
            } => match (between, packet_severity(*effect)) {
                (TrafficPeer::Clients, severity) => {
                    self.disconnected.extend((severity == Severity::Lost).then_some(*node));
                    self.strands_devices = true;
                }
                (TrafficPeer::Peers, severity) => self.impair_links(*node, members, severity),
                (TrafficPeer::Peer(peer), severity) => self.impair_links(*node, &[*peer], severity),
            },
            FaultStep::Lease { node, fault, .. } | FaultStep::Flap { node, fault, .. } => {
                self.add_lease(*node, fault, members)
            }
            FaultStep::Command { .. } => (self.is_opaque, self.strands_devices) = (true, true),
            FaultStep::Elsewhere => self.strands_devices = true,
            // Every replica stays in service.
            FaultStep::DoubleStart { .. }
            | FaultStep::DeleteFullBackups
            | FaultStep::Shuffle
            | FaultStep::AddNode
            | FaultStep::TwoChanges
            | FaultStep::Scrub
            | FaultStep::Recertify
            | FaultStep::Flush { .. } => {}
            // Target selection yields no other step that injects a fault; see the test of every kind.
            _ => {}
        }
    }

    fn add_lease(&mut self, node: u64, fault: &Value, members: &[u64]) {
        let number = |name: &str| fault.get(name).and_then(Value::as_u64);
        let peers = number("peer").map_or_else(|| members.to_vec(), |peer| vec![peer]);
        let delay = Severity::of_delay(number("ms").unwrap_or(0) + number("jitter_ms").unwrap_or(0));
        match fault.get("kind").and_then(Value::as_str).unwrap_or_default() {
            "link.cut" | "link.half_open" => self.impair_links(node, &peers, Severity::Lost),
            // A corrupt or duplicated frame closes the connection.
            "link.drop" | "link.corrupt" | "link.duplicate" | "link.reset" => {
                self.impair_links(node, &peers, Severity::of_loss(number("percent").unwrap_or(100)))
            }
            "link.latency" | "link.reorder" => self.impair_links(node, &peers, delay),
            "link.bandwidth" => self.impair_links(node, &peers, Severity::Degraded),
            "depot.unreachable" | "depot.slow" | "depot.full" => {}
            "disk.latency" => self.impair(node, delay),
            "disk.stall" => self.impair(node, Severity::Lost),
            "disk.read_only" | "disk.eio" | "disk.sync_fails_once" => self.stop(node),
            "memory.squeeze" | "descriptors.exhaust" | "cpu.hog" => {
                self.impair(node, Severity::Strained);
                self.may_exit.insert(node);
            }
            kind if kind.starts_with("clock.") => self.impair(node, Severity::Strained),
            // A full disk, and any kind without a more precise model.
            _ => self.impair(node, Severity::Degraded),
        }
    }

    fn stop(&mut self, node: u64) {
        self.impair(node, Severity::Lost);
        self.disconnected.insert(node);
    }

    fn impair(&mut self, node: u64, severity: Severity) {
        if severity == Severity::Lost {
            self.certain.nodes.insert(node);
            self.may_exit.insert(node);
        }
        self.possible
            .nodes
            .extend((severity != Severity::Harmless).then_some(node));
        let may_fail = matches!(severity, Severity::Degraded | Severity::Lost);
        self.plausible.nodes.extend(may_fail.then_some(node));
    }

    fn impair_links(&mut self, node: u64, peers: &[u64], severity: Severity) {
        for peer in peers.iter().filter(|peer| **peer != node) {
            let link = (node.min(*peer), node.max(*peer));
            self.certain.links.extend((severity == Severity::Lost).then_some(link));
            for loss in [&mut self.possible, &mut self.plausible] {
                loss.links.extend((severity != Severity::Harmless).then_some(link));
            }
        }
    }
}

fn packet_severity(effect: PacketEffect) -> Severity {
    match effect {
        PacketEffect::Refused { percent: 50.. } => Severity::Lost,
        // One reset ends a connection.
        PacketEffect::Refused { .. } | PacketEffect::Paced { .. } => Severity::Degraded,
        PacketEffect::Lost { percent } | PacketEffect::Corrupted { percent } => Severity::of_loss(percent.into()),
        PacketEffect::Late { ms, jitter_ms } => Severity::of_delay(ms + jitter_ms),
        PacketEffect::Swapped { ms, .. } => Severity::of_delay(ms),
        PacketEffect::Repeated { .. } => Severity::Harmless,
    }
}
