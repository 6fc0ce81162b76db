//! From a planned fault to its deeds: whom it hits, as the cluster is at that moment.

use std::collections::BTreeSet;

use serde_json::{json, Value};
use simulator::payloads::seeded_rng::SeededRng;

use super::copies;
use super::plan::Planned;
use super::view::View;
use crate::catalogue::{Entry, Scope};
use crate::damage::Damage;
use crate::deed::{Between, Deed, Direction, Fate};
use crate::proxy::{Only, Toxic};

/// Who is meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Who {
    /// Leads most shards.
    Busiest,
    Idlest,
    Random,
    All,
    /// As many as may be gone while a majority is left.
    Minority,
    /// Leads the catalog.
    Catalog,
    Node(u64),
    /// Leads this shard.
    Shard(u16),
    Zone(String),
    /// Devices, whichever node they are connected to. Only faults of clients know them.
    Devices(Only),
}

/// # Errors
/// What is allowed.
pub fn parse(text: &str) -> Result<Who, String> {
    if let Some(only) = devices(text) {
        return Ok(Who::Devices(only));
    }
    let number = |prefix: &str| text.strip_prefix(prefix)?.parse::<u64>().ok();
    Ok(match text {
        "busiest" => Who::Busiest,
        "idlest" => Who::Idlest,
        "random" => Who::Random,
        "all" => Who::All,
        "minority" => Who::Minority,
        "catalog" => Who::Catalog,
        _ => match (number("node:"), number("shard:"), text.strip_prefix("zone:")) {
            (Some(id @ 1..), ..) => Who::Node(id),
            (_, Some(id), _) if id <= 1_024 => Who::Shard(id as u16),
            (.., Some(zone)) if !zone.is_empty() => Who::Zone(zone.to_owned()),
            _ => {
                return Err(format!(
                    "{text:?} names nobody; use busiest, idlest, random, all, minority, catalog, node:N, shard:N or zone:NAME, \
                     and for faults of clients fleet:NAME, tenant:NAME or a share such as 30%"
                ))
            }
        },
    })
}

/// Whom a fault of this scope can be aimed at.
///
/// # Errors
/// It names nobody, or devices where a node is wanted.
pub fn parse_for(entry: &Entry, text: &str) -> Result<Who, String> {
    match parse(text)? {
        Who::Devices(_) if entry.scope != Scope::Clients => Err(format!(
            "{text:?} names devices, and {} falls on a {}; faults of clients know devices",
            entry.id,
            entry.scope.name()
        )),
        who => Ok(who),
    }
}

fn devices(text: &str) -> Option<Only> {
    if let Some(percent) = text.strip_suffix('%') {
        return percent
            .parse::<u8>()
            .ok()
            .filter(|n| (1..=100).contains(n))
            .map(Only::Percent);
    }
    let (sort, name) = text.split_once(':').filter(|(_, name)| !name.is_empty())?;
    match sort {
        "fleet" => Some(Only::Fleet(name.to_owned())),
        "tenant" => Some(Only::Tenant(name.to_owned())),
        _ => None,
    }
}

/// A fault with its targets.
#[derive(Clone, Debug, PartialEq)]
pub struct Aimed {
    pub deeds: Vec<Deed>,
    /// Nodes it concerns directly.
    pub nodes: Vec<u64>,
}

/// # Errors
/// Nobody is there to be hit.
pub fn aim(planned: &Planned, view: &View) -> Result<Aimed, String> {
    let mut rng = SeededRng::new(planned.seed);
    let nodes = targets(&planned.on, view, &mut rng)?;
    let peer = number(planned, "peer");
    if peer > 0 && !view.ids().contains(&peer) {
        return Err(format!("there is no node {peer} at the other end"));
    }
    let mut aimed = match planned.kind.split_once('.') {
        Some(("partition", shape)) => partition(planned, shape, view, nodes),
        _ => Aimed {
            deeds: nodes.iter().map(|node| deed(planned, *node)).collect(),
            nodes,
        },
    };
    if aimed.deeds.is_empty() {
        return Err(format!(
            "{} takes more nodes than the {} there are",
            planned.kind,
            view.nodes.len()
        ));
    }
    if is_whole_cluster(planned.kind) {
        aimed.deeds.truncate(1);
        aimed.nodes = match planned.kind {
            "power.cut" | "cluster.lost" | "disk.fill" | "operator.leader_shuffle" => view.ids(),
            _ => Vec::new(),
        };
    }
    if let Some(why) = copies::refusal(&aimed.deeds, view) {
        aimed = impossible(why);
    }
    Ok(aimed)
}

/// It is skipped with this reason.
fn impossible(why: String) -> Aimed {
    Aimed {
        deeds: vec![Deed::Impossible { why }],
        nodes: Vec::new(),
    }
}

/// One deed concerns everybody, whoever was named.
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

fn targets(on: &str, view: &View, rng: &mut SeededRng) -> Result<Vec<u64>, String> {
    let ids = view.ids();
    if ids.is_empty() {
        return Err("the cluster has no node".into());
    }
    let any = |rng: &mut SeededRng| ids[rng.below(ids.len() as u64) as usize];
    let by_load = || {
        let mut sorted = ids.clone();
        sorted.sort_by_key(|id| view.leads(*id));
        sorted
    };
    Ok(match parse(on)? {
        Who::Random => vec![any(rng)],
        // Wherever they are connected.
        Who::All | Who::Devices(_) => ids,
        Who::Busiest => by_load().last().copied().into_iter().collect(),
        Who::Idlest => by_load().first().copied().into_iter().collect(),
        Who::Minority => {
            let mut rest = ids.clone();
            let many = (ids.len() - 1) / 2;
            (0..many.max(1))
                .map(|_| rest.remove(rng.below(rest.len() as u64) as usize))
                .collect()
        }
        Who::Catalog => match view.catalog.as_ref().and_then(|catalog| catalog.leader) {
            Some(leader) => vec![leader],
            None => vec![any(rng)],
        },
        Who::Node(id) if ids.contains(&id) => vec![id],
        Who::Node(id) => return Err(format!("there is no node {id}")),
        Who::Shard(id) => {
            let shard = view.shards.iter().find(|shard| shard.id == id);
            let leader = shard.and_then(|shard| shard.leader);
            vec![leader.ok_or_else(|| format!("shard {id} has no leader"))?]
        }
        Who::Zone(zone) => {
            let inside = view.nodes.iter().filter(|node| node.zone == zone);
            let found: Vec<u64> = inside.map(|node| node.id).collect();
            match found.is_empty() {
                true => return Err(format!("there is no node in zone {zone}")),
                false => found,
            }
        }
    })
}

/// A number of the fault's parameters; the catalogue has checked it.
fn number(planned: &Planned, name: &str) -> u64 {
    let value = planned.with.get(name).and_then(toml::Value::as_integer);
    u64::try_from(value.unwrap_or(0)).unwrap_or(0)
}

fn word<'a>(planned: &'a Planned, name: &str) -> &'a str {
    planned.with.get(name).and_then(toml::Value::as_str).unwrap_or_default()
}

fn deed(planned: &Planned, node: u64) -> Deed {
    let percent = || number(planned, "percent") as u8;
    let toxic = |toxic| Deed::Toxic {
        node,
        name: format!("{}-{node}", planned.id),
        toxic,
        only: devices(&planned.on),
    };
    let packets = |fate| Deed::Packets {
        node,
        name: format!("{}-{node}", planned.id),
        between: match (number(planned, "peer"), word(planned, "peer")) {
            (peer @ 1.., _) => Between::Peer(peer),
            (_, "clients") => Between::Clients,
            _ => Between::Peers,
        },
        direction: match word(planned, "direction") {
            "in" => Direction::In,
            "out" => Direction::Out,
            _ => Direction::Both,
        },
        fate,
    };
    let damage = |how| Deed::Damage {
        node,
        part: word(planned, "part").to_owned(),
        how,
    };
    match planned.kind {
        "process.kill" => Deed::Kill { node },
        "process.stop" => Deed::Stop { node },
        "process.pause" => Deed::Pause { node },
        "process.crash_loop" => Deed::CrashLoop {
            node,
            every_ms: number(planned, "every_ms"),
        },
        "process.slow_start" => Deed::SlowStart {
            node,
            pause_ms: number(planned, "pause_ms"),
        },
        "process.double_start" => Deed::DoubleStart { node },
        "process.empty_disk" => Deed::EmptyDisk { node },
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
        "file.bit_flip" => damage(Damage::BitFlip),
        "file.truncate" => damage(Damage::Truncate),
        "file.missing" => damage(Damage::Missing),
        "file.old_copy" => Deed::OldCopy { node },
        "disk.fill" => Deed::Fill,
        "power.cut" => Deed::PowerCut {
            torn_seed: (word(planned, "unsynced") == "torn").then_some(planned.seed),
        },
        "backup.objects_lost" => Deed::DeleteFullBackups,
        "cluster.lost" => Deed::LoseAll,
        "certificate.rotate" => Deed::Recertify,
        "certificate.foreign" => Deed::Foreign { node },
        "operator.drain" => Deed::Drain { node },
        "operator.leader_shuffle" => Deed::Shuffle,
        "operator.add_node" => Deed::AddNode,
        "operator.remove_readd" => Deed::RemoveReadd { node },
        "operator.two_changes" => Deed::TwoChanges,
        "operator.scrub" => Deed::Scrub,
        "operator.upgrade" => Deed::Upgrade {
            node,
            back: word(planned, "to") == "former",
        },
        "operator.snapshot_purge" => Deed::Flush { node },
        "disk.sync_lies" => Deed::SyncLies { node },
        "clock.at_start" => Deed::ClockAtStart {
            node,
            ms: planned.with.get("ms").and_then(toml::Value::as_integer).unwrap_or(0),
        },
        "packet.loss" => packets(Fate::Lost { percent: percent() }),
        "packet.refuse" => packets(Fate::Refused { percent: percent() }),
        "packet.rate" => packets(Fate::Paced {
            bytes_per_second: number(planned, "bytes_per_second"),
        }),
        "packet.delay" => packets(Fate::Late {
            ms: number(planned, "ms"),
            jitter_ms: number(planned, "jitter_ms"),
        }),
        "packet.duplicate" => packets(Fate::Repeated { percent: percent() }),
        "packet.reorder" => packets(Fate::Swapped {
            percent: percent(),
            ms: number(planned, "ms"),
        }),
        "packet.corrupt" => packets(Fate::Spoilt { percent: percent() }),
        kind if kind.starts_with("load.") => Deed::Elsewhere,
        kind => Deed::Lease {
            node,
            lease: lease_id(planned, node, None),
            fault: lease(planned),
            restarts: ["disk.", "memory.", "descriptors."]
                .iter()
                .any(|family| kind.starts_with(family)),
        },
    }
}

/// Names a lease: of this fault, on this node, about this peer.
fn lease_id(planned: &Planned, node: u64, peer: Option<u64>) -> String {
    let peer = peer.map_or(String::new(), |peer| format!("-{peer}"));
    format!("{}-n{node}{peer}", planned.id)
}

/// The body a node wants: the kind and its parameters.
fn lease(planned: &Planned) -> Value {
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
fn cuts(planned: &Planned, node: u64, peers: impl IntoIterator<Item = u64>, direction: &str) -> Vec<Deed> {
    let cut = |peer| Deed::Lease {
        node,
        lease: lease_id(planned, node, Some(peer)),
        // A black hole, as networks make them; `link.cut` is a firewall that answers.
        fault: json!({ "kind": "link.drop", "peer": peer, "direction": direction, "percent": 100 }),
        restarts: false,
    };
    peers.into_iter().map(cut).collect()
}

fn partition(planned: &Planned, shape: &str, view: &View, nodes: Vec<u64>) -> Aimed {
    let ids = view.ids();
    let one = nodes.first().copied().unwrap_or(1);
    let others = |node: u64| ids.iter().copied().filter(move |id| *id != node);
    let start = ids.iter().position(|id| *id == one).unwrap_or(0);
    let turned: Vec<u64> = (0..ids.len()).map(|step| ids[(start + step) % ids.len()]).collect();
    match shape {
        "isolate" => Aimed {
            deeds: nodes
                .iter()
                .flat_map(|node| cuts(planned, *node, others(*node), "both"))
                .collect(),
            nodes,
        },
        "one_way" => Aimed {
            deeds: nodes
                .iter()
                .flat_map(|node| cuts(planned, *node, others(*node), word(planned, "direction")))
                .collect(),
            nodes,
        },
        "flapping" => Aimed {
            deeds: nodes
                .iter()
                .map(|node| Deed::Flap {
                    node: *node,
                    lease: lease_id(planned, *node, None),
                    fault: json!({ "kind": "link.drop", "peer": "*", "percent": 100 }),
                    every_ms: number(planned, "every_ms"),
                })
                .collect(),
            nodes,
        },
        "halves" => {
            let (small, large) = turned.split_at(ids.len() / 2);
            Aimed {
                deeds: small
                    .iter()
                    .flat_map(|node| cuts(planned, *node, large.iter().copied(), "both"))
                    .collect(),
                nodes: small.to_vec(),
            }
        }
        "bridge" => {
            // The first is the bridge; the rest fall into halves that do not hear each other.
            let (left, right) = turned[1..].split_at(ids.len().saturating_sub(1) / 2);
            Aimed {
                deeds: left
                    .iter()
                    .flat_map(|node| cuts(planned, *node, right.iter().copied(), "both"))
                    .collect(),
                nodes: left.iter().chain(right).copied().collect(),
            }
        }
        _ => ring(planned, &turned),
    }
}

/// Every node hears its neighbours on either side, which makes a majority, and nobody else.
fn ring(planned: &Planned, turned: &[u64]) -> Aimed {
    let many = turned.len();
    if many < 4 {
        let why = "a ring of majorities takes four nodes: with three everybody is everybody's neighbour";
        return impossible(why.into());
    }
    let reach = many / 2 / 2 + (many / 2) % 2;
    let mut done = BTreeSet::new();
    let mut deeds = Vec::new();
    for (at, node) in turned.iter().enumerate() {
        for (other_at, other) in turned.iter().enumerate() {
            let far = at.abs_diff(other_at).min(many - at.abs_diff(other_at));
            if far > reach && done.insert((at.min(other_at), at.max(other_at))) {
                deeds.extend(cuts(planned, *node, [*other], "both"));
            }
        }
    }
    Aimed {
        deeds,
        nodes: turned.to_vec(),
    }
}
