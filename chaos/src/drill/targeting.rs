//! Resolves a planned fault to concrete fault steps, selecting its target nodes from the current cluster state.

use std::collections::BTreeSet;

use serde_json::{json, Value};
use simulator::payloads::seeded_rng::SeededRng;

use super::disruption::Loss;
use super::plan::PlannedFault;
use super::redundancy;
use super::view::ObservedCluster;
use crate::catalogue::{FaultScope, FaultSpec, Mechanism};
use crate::corruption::FileCorruption;
use crate::fault_step::{FaultStep, PacketDirection, PacketEffect, TrafficPeer};
use crate::kubernetes::PodFault;
use crate::proxy::{DeviceFilter, Toxic};

/// A parsed target selector (the `on` key).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetSelector {
    /// The node that leads the most shards.
    Busiest,
    Idlest,
    Random,
    All,
    /// The largest set of nodes whose loss leaves every shard its quorum, and at least one node.
    Minority,
    /// The catalog leader.
    Catalog,
    Node(u64),
    /// The leader of this shard.
    Shard(u16),
    Zone(String),
    /// Devices, regardless of the node they are connected to. Valid only for client faults.
    Devices(DeviceFilter),
}

pub fn parse(text: &str) -> Result<TargetSelector, String> {
    if let Some(only) = devices(text) {
        return Ok(TargetSelector::Devices(only));
    }
    let number = |prefix: &str| text.strip_prefix(prefix)?.parse::<u64>().ok();
    Ok(match text {
        "busiest" => TargetSelector::Busiest,
        "idlest" => TargetSelector::Idlest,
        "random" => TargetSelector::Random,
        "all" => TargetSelector::All,
        "minority" => TargetSelector::Minority,
        "catalog" => TargetSelector::Catalog,
        _ => match (number("node:"), number("shard:"), text.strip_prefix("zone:")) {
            (Some(id @ 1..), ..) => TargetSelector::Node(id),
            (_, Some(id), _) if id <= 1_024 => TargetSelector::Shard(id as u16),
            (.., Some(zone)) if !zone.is_empty() => TargetSelector::Zone(zone.to_owned()),
            _ => {
                return Err(format!(
                    "invalid target {text:?}; use busiest, idlest, random, all, minority, catalog, node:N, shard:N or \
                     zone:NAME, or, for client faults, fleet:NAME, tenant:NAME or a percentage such as 30%"
                ))
            }
        },
    })
}

/// Parses a selector and checks that it fits the fault's scope.
pub fn parse_for(entry: &FaultSpec, text: &str) -> Result<TargetSelector, String> {
    match parse(text)? {
        TargetSelector::Devices(_) if entry.scope != FaultScope::Clients => Err(format!(
            "{text:?} selects devices, but {} targets a {}; only client faults can target devices",
            entry.id,
            entry.scope.name()
        )),
        selector => Ok(selector),
    }
}

fn devices(text: &str) -> Option<DeviceFilter> {
    if let Some(percent) = text.strip_suffix('%') {
        return percent
            .parse::<u8>()
            .ok()
            .filter(|n| (1..=100).contains(n))
            .map(DeviceFilter::Percent);
    }
    let (kind, name) = text.split_once(':').filter(|(_, name)| !name.is_empty())?;
    match kind {
        "fleet" => Some(DeviceFilter::Fleet(name.to_owned())),
        "tenant" => Some(DeviceFilter::Tenant(name.to_owned())),
        _ => None,
    }
}

/// A fault with its targets resolved.
#[derive(Clone, Debug, PartialEq)]
pub struct TargetedFault {
    pub steps: Vec<FaultStep>,
    /// The directly affected nodes.
    pub nodes: Vec<u64>,
}

pub fn resolve_targets(planned: &PlannedFault, view: &ObservedCluster) -> Result<TargetedFault, String> {
    let mut rng = SeededRng::new(planned.seed);
    let nodes = targets(&planned.on, view, &mut rng)?;
    if planned.entry.mechanism == Mechanism::Command {
        let step = super::commands::step(planned, &nodes).ok_or("the command is invalid")?;
        // The drill cannot know which nodes a command affects.
        return Ok(TargetedFault {
            steps: vec![step],
            nodes: Vec::new(),
        });
    }
    let peer = number(planned, "peer");
    if peer > 0 && !view.ids().contains(&peer) {
        return Err(format!("peer node {peer} does not exist"));
    }
    let mut targeted = match planned.kind.split_once('.') {
        Some(("partition", shape)) => partition(planned, shape, view, nodes),
        _ => TargetedFault {
            steps: nodes.iter().map(|node| step_for(planned, *node)).collect(),
            nodes,
        },
    };
    if targeted.steps.is_empty() {
        return Err(format!(
            "{} requires more nodes; the cluster has {}",
            planned.kind,
            view.nodes.len()
        ));
    }
    if is_whole_cluster(planned.kind) {
        targeted.steps.truncate(1);
        targeted.nodes = match planned.kind {
            "power.cut" | "cluster.lost" | "disk.fill" | "operator.leader_shuffle" => view.ids(),
            _ => Vec::new(),
        };
    }
    if let Some(reason) = redundancy::rejection_reason(&targeted.steps, view) {
        targeted = impossible(reason);
    }
    Ok(targeted)
}

/// The nodes that the fault's selector matches now; empty if there are none.
pub fn selected_nodes(planned: &PlannedFault, view: &ObservedCluster) -> Vec<u64> {
    targets(&planned.on, view, &mut SeededRng::new(planned.seed)).unwrap_or_default()
}

/// The fault's step for every node that its selector may match during a drill.
pub fn candidate_steps(planned: &PlannedFault, view: &ObservedCluster) -> Vec<(u64, FaultStep)> {
    let nodes = match parse(&planned.on) {
        Ok(TargetSelector::Node(_) | TargetSelector::Zone(_)) => selected_nodes(planned, view),
        _ => view.ids(),
    };
    nodes.into_iter().map(|node| (node, step_for(planned, node))).collect()
}

/// Describes a selector that this kind of fault does not honour as written. The text follows the name of the key.
pub fn selector_warning(kind: &str, on: &str, has_shared_disk: bool) -> Option<String> {
    use TargetSelector::{All, Minority, Random, Zone};
    match (kind, parse(on).ok()?) {
        ("partition.halves" | "partition.bridge", Minority | Zone(_)) => Some(format!(
            "selects only its first node for {kind}; use partition.isolate or link.cut to separate particular nodes"
        )),
        (_, All | Random) => None,
        // Agents fill the disks of the selected nodes.
        ("disk.fill", _) if !has_shared_disk => None,
        _ => is_whole_cluster(kind).then(|| format!("has no effect: {kind} is not limited to particular nodes")),
    }
}

/// A fault that will be skipped with this reason.
fn impossible(reason: String) -> TargetedFault {
    TargetedFault {
        steps: vec![FaultStep::Impossible { why: reason }],
        nodes: Vec::new(),
    }
}

/// Whether the fault is a single cluster-wide step, regardless of the selector.
fn is_whole_cluster(kind: &str) -> bool {
    kind.starts_with("load.")
        || matches!(
            kind,
            "power.cut"
                | "disk.fill"
                | "cluster.lost"
                | "backup.objects_lost"
                | "operator.leader_shuffle"
                | "operator.add_node"
                | "operator.two_changes"
                | "operator.scrub"
                | "certificate.rotate"
        )
}

fn targets(on: &str, view: &ObservedCluster, rng: &mut SeededRng) -> Result<Vec<u64>, String> {
    let ids = view.ids();
    if ids.is_empty() {
        return Err("the cluster has no nodes".into());
    }
    let any = |rng: &mut SeededRng| ids[rng.below(ids.len() as u64) as usize];
    let by_load = || {
        let mut sorted = ids.clone();
        sorted.sort_by_key(|id| view.led_shard_count(*id));
        sorted
    };
    Ok(match parse(on)? {
        TargetSelector::Random => vec![any(rng)],
        // Devices may be connected to any node.
        TargetSelector::All | TargetSelector::Devices(_) => ids,
        TargetSelector::Busiest => by_load().last().copied().into_iter().collect(),
        TargetSelector::Idlest => by_load().first().copied().into_iter().collect(),
        TargetSelector::Minority => {
            let (mut rest, mut chosen) = (ids.clone(), Vec::new());
            while !rest.is_empty() && chosen.len() < ((ids.len() - 1) / 2).max(1) {
                chosen.push(rest.remove(rng.below(rest.len() as u64) as usize));
                let loss = Loss::default().with_nodes(chosen.iter().copied());
                if chosen.len() > 1 && !view.groups().all(|(_, it)| loss.leaves_majority(&it.voters, &ids)) {
                    chosen.pop();
                }
            }
            chosen
        }
        TargetSelector::Catalog => match view.catalog.as_ref().and_then(|catalog| catalog.leader) {
            Some(leader) => vec![leader],
            None => vec![any(rng)],
        },
        TargetSelector::Node(id) if ids.contains(&id) => vec![id],
        TargetSelector::Node(id) => return Err(format!("there is no node {id}")),
        TargetSelector::Shard(id) => {
            let shard = view.shards.iter().find(|shard| shard.id == id);
            let leader = shard.and_then(|shard| shard.leader);
            vec![leader.ok_or_else(|| format!("shard {id} has no leader"))?]
        }
        TargetSelector::Zone(zone) => {
            let inside = view.nodes.iter().filter(|node| node.zone == zone);
            let found: Vec<u64> = inside.map(|node| node.id).collect();
            if found.is_empty() {
                return Err(format!("there is no node in zone {zone}"));
            } else {
                found
            }
        }
    })
}

/// An integer parameter of the fault, already validated against the catalog.
fn number(planned: &PlannedFault, name: &str) -> u64 {
    let value = planned.with.get(name).and_then(toml::Value::as_integer);
    u64::try_from(value.unwrap_or(0)).unwrap_or(0)
}

fn string_param<'a>(planned: &'a PlannedFault, name: &str) -> &'a str {
    planned.with.get(name).and_then(toml::Value::as_str).unwrap_or_default()
}

fn step_for(planned: &PlannedFault, node: u64) -> FaultStep {
    let percent = || number(planned, "percent") as u8;
    let toxic = |toxic| FaultStep::Toxic {
        node,
        name: format!("{}-{node}", planned.id),
        toxic,
        only: devices(&planned.on),
    };
    let packets = |effect| FaultStep::Packets {
        node,
        name: format!("{}-{node}", planned.id),
        between: match (number(planned, "peer"), string_param(planned, "peer")) {
            (peer @ 1.., _) => TrafficPeer::Peer(peer),
            (_, "clients") => TrafficPeer::Clients,
            _ => TrafficPeer::Peers,
        },
        direction: match string_param(planned, "direction") {
            "in" => PacketDirection::In,
            "out" => PacketDirection::Out,
            _ => PacketDirection::Both,
        },
        effect,
    };
    let pod = |fault| FaultStep::Pod { node, fault };
    let damage = |corruption| FaultStep::Damage {
        node,
        part: string_param(planned, "part").to_owned(),
        how: corruption,
    };
    match planned.kind {
        "process.kill" => FaultStep::Kill { node },
        "process.stop" => FaultStep::Stop { node },
        "process.pause" => FaultStep::Pause { node },
        "process.crash_loop" => FaultStep::CrashLoop {
            node,
            every_ms: number(planned, "every_ms"),
        },
        "process.slow_start" => FaultStep::SlowStart {
            node,
            pause_ms: number(planned, "pause_ms"),
        },
        "process.double_start" => FaultStep::DoubleStart { node },
        "process.empty_disk" => FaultStep::EmptyDisk { node },
        "pod.delete" => pod(PodFault::Delete { grace_secs: None }),
        "pod.evict" => pod(PodFault::Evict),
        "pod.isolate" => pod(PodFault::Isolate {
            fault_id: planned.id.clone(),
        }),
        "client.latency" => toxic(Toxic::Latency {
            ms: number(planned, "ms"),
            jitter_ms: number(planned, "jitter_ms"),
        }),
        "client.loss" => toxic(Toxic::Loss {
            percent: percent(),
            ms: number(planned, "ms"),
        }),
        "client.reset" => toxic(Toxic::Reset { percent: percent() }),
        "client.half_open" => toxic(Toxic::HalfOpen),
        "client.black_hole" => toxic(Toxic::BlackHole),
        "client.bandwidth" => toxic(Toxic::Bandwidth {
            bytes_per_second: number(planned, "bytes_per_second"),
        }),
        "client.slow_reader" => toxic(Toxic::SlowReader {
            bytes_per_second: number(planned, "bytes_per_second"),
        }),
        "client.corrupt" => toxic(Toxic::Corrupt { percent: percent() }),
        "file.bit_flip" => damage(FileCorruption::BitFlip),
        "file.truncate" => damage(FileCorruption::Truncate),
        "file.missing" => damage(FileCorruption::Missing),
        "file.old_copy" => FaultStep::OldCopy { node },
        "disk.fill" => FaultStep::Fill,
        "power.cut" => FaultStep::PowerCut {
            torn_seed: (string_param(planned, "unsynced") == "torn").then_some(planned.seed),
        },
        "backup.objects_lost" => FaultStep::DeleteFullBackups,
        "cluster.lost" => FaultStep::LoseAll,
        "certificate.rotate" => FaultStep::Recertify,
        "certificate.foreign" => FaultStep::Foreign { node },
        "operator.drain" => FaultStep::Drain { node },
        "operator.leader_shuffle" => FaultStep::Shuffle,
        "operator.add_node" => FaultStep::AddNode,
        "operator.replace" => FaultStep::Replace { node },
        "operator.remove_readd" => FaultStep::RemoveReadd { node },
        "operator.two_changes" => FaultStep::TwoChanges,
        "operator.scrub" => FaultStep::Scrub,
        "operator.upgrade" => FaultStep::Upgrade {
            node,
            back: string_param(planned, "to") == "former",
        },
        "operator.snapshot_purge" => FaultStep::Flush { node },
        "disk.sync_lies" => FaultStep::IgnoreSyncs { node },
        "clock.at_start" => FaultStep::ClockAtStart {
            node,
            ms: planned.with.get("ms").and_then(toml::Value::as_integer).unwrap_or(0),
        },
        "packet.loss" => packets(PacketEffect::Lost { percent: percent() }),
        "packet.refuse" => packets(PacketEffect::Refused { percent: percent() }),
        "packet.rate" => packets(PacketEffect::Paced {
            bytes_per_second: number(planned, "bytes_per_second"),
        }),
        "packet.delay" => packets(PacketEffect::Late {
            ms: number(planned, "ms"),
            jitter_ms: number(planned, "jitter_ms"),
        }),
        "packet.duplicate" => packets(PacketEffect::Repeated { percent: percent() }),
        "packet.reorder" => packets(PacketEffect::Swapped {
            percent: percent(),
            ms: number(planned, "ms"),
        }),
        "packet.corrupt" => packets(PacketEffect::Corrupted { percent: percent() }),
        kind if kind.starts_with("load.") => FaultStep::Elsewhere,
        kind => FaultStep::Lease {
            node,
            lease: lease_id(planned, node, None),
            fault: lease(planned),
            restarts: ["disk.", "memory.", "descriptors."]
                .iter()
                .any(|family| kind.starts_with(family)),
        },
    }
}

/// A lease name that is unique per fault, node and peer.
fn lease_id(planned: &PlannedFault, node: u64, peer: Option<u64>) -> String {
    let peer = peer.map_or(String::new(), |peer| format!("-{peer}"));
    format!("{}-n{node}{peer}", planned.id)
}

/// The fault in a lease request: its kind and parameters.
fn lease(planned: &PlannedFault) -> Value {
    let mut body = json!({ "kind": planned.kind });
    for (name, value) in &planned.with {
        body[name] = match value {
            toml::Value::Integer(number) => json!(number),
            toml::Value::Float(number) => json!(number),
            toml::Value::String(text) => json!(text),
            toml::Value::Boolean(is) => json!(is),
            _ => Value::Null,
        };
    }
    body
}

/// Leases that cut `node` off from `peers`.
fn cut_links(
    planned: &PlannedFault,
    node: u64,
    peers: impl IntoIterator<Item = u64>,
    direction: &str,
) -> Vec<FaultStep> {
    let cut = |peer| FaultStep::Lease {
        node,
        lease: lease_id(planned, node, Some(peer)),
        // Drop frames silently, as in a real partition; `link.cut` acts like a firewall that rejects connections.
        fault: json!({ "kind": "link.drop", "peer": peer, "direction": direction, "percent": 100 }),
        restarts: false,
    };
    peers.into_iter().map(cut).collect()
}

fn partition(planned: &PlannedFault, shape: &str, view: &ObservedCluster, nodes: Vec<u64>) -> TargetedFault {
    let ids = view.ids();
    let one = nodes.first().copied().unwrap_or(1);
    let others = |node: u64| ids.iter().copied().filter(move |id| *id != node);
    let start = ids.iter().position(|id| *id == one).unwrap_or(0);
    let rotated: Vec<u64> = (0..ids.len()).map(|step| ids[(start + step) % ids.len()]).collect();
    match shape {
        "isolate" => TargetedFault {
            steps: nodes
                .iter()
                .flat_map(|node| cut_links(planned, *node, others(*node), "both"))
                .collect(),
            nodes,
        },
        "one_way" => TargetedFault {
            steps: nodes
                .iter()
                .flat_map(|node| cut_links(planned, *node, others(*node), string_param(planned, "direction")))
                .collect(),
            nodes,
        },
        "flapping" => TargetedFault {
            steps: nodes
                .iter()
                .map(|node| FaultStep::Flap {
                    node: *node,
                    lease: lease_id(planned, *node, None),
                    fault: json!({ "kind": "link.drop", "peer": "*", "percent": 100 }),
                    every_ms: number(planned, "every_ms"),
                })
                .collect(),
            nodes,
        },
        "halves" => {
            let (small, large) = rotated.split_at(ids.len() / 2);
            TargetedFault {
                steps: small
                    .iter()
                    .flat_map(|node| cut_links(planned, *node, large.iter().copied(), "both"))
                    .collect(),
                nodes: small.to_vec(),
            }
        }
        "bridge" => {
            // The first node is the bridge; the others form two halves that cannot reach each other.
            let (left, right) = rotated[1..].split_at(ids.len().saturating_sub(1) / 2);
            TargetedFault {
                steps: left
                    .iter()
                    .flat_map(|node| cut_links(planned, *node, right.iter().copied(), "both"))
                    .collect(),
                nodes: left.iter().chain(right).copied().collect(),
            }
        }
        _ => ring(planned, &rotated),
    }
}

/// Each node reaches only enough neighbors on either side to form a majority.
fn ring(planned: &PlannedFault, rotated: &[u64]) -> TargetedFault {
    let count = rotated.len();
    if count < 4 {
        let reason = "a majority ring requires at least four nodes; with three, all nodes are neighbors";
        return impossible(reason.into());
    }
    let reach = count / 2 / 2 + (count / 2) % 2;
    let mut done = BTreeSet::new();
    let mut steps = Vec::new();
    for (at, node) in rotated.iter().enumerate() {
        for (other_at, other) in rotated.iter().enumerate() {
            let distance = at.abs_diff(other_at).min(count - at.abs_diff(other_at));
            if distance > reach && done.insert((at.min(other_at), at.max(other_at))) {
                steps.extend(cut_links(planned, *node, [*other], "both"));
            }
        }
    }
    TargetedFault {
        steps,
        nodes: rotated.to_vec(),
    }
}
