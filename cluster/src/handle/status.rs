//! Builds the cluster status from the local catalog and the replica reports of all reachable nodes.

use std::collections::BTreeMap;

use actors::id::{NodeId, ShardId, ShardMap};
use actors::level::Level;
use actors::time::Timestamp;

use super::elections::reports_after_elections;
use crate::api::{ClusterNodeStatus, ClusterStatus, NodeState, ReplicaMoveProgress, ShardGroupStatus, TokenStatus};
use crate::catalog::{Catalog, NodeRecord, NodeStage};
use crate::fitness::unready;
use crate::node::bootstrap::initial_record;
use crate::node::replicas::own_version;
use crate::node::reports;
use crate::node::running::RunningNode;
use crate::requests::node::{status_of, NodeCondition, NodeReport};

pub async fn collect_status(running: &RunningNode) -> ClusterStatus {
    let catalog = running.catalog.borrow().clone();
    let known = known_nodes(running, &catalog);
    let mut nodes: Vec<NodeId> = known.keys().copied().collect();
    if catalog.nodes.is_empty() {
        nodes.extend(running.transport.peers());
        nodes.sort_unstable();
        nodes.dedup();
    }
    let (reports, progress) = tokio::join!(
        reports_after_elections(nodes.into_iter().collect(), |nodes| reports::fetch(&running.rpc, nodes)),
        reports::fetch_progress(&running.rpc, &catalog)
    );
    let with_progress = |status: ShardGroupStatus| ShardGroupStatus {
        progress: status
            .leader
            .and_then(|leader| progress.get(&leader)?.groups.get(&status.id).cloned()),
        ..status
    };
    let shards: Vec<ShardGroupStatus> = ShardMap::new(running.config.shards)
        .shards()
        .map(|shard| with_progress(merge_shard(running.me.node, shard, &catalog, &reports)))
        .collect();
    let nodes = known
        .iter()
        .map(|(id, record)| ClusterNodeStatus {
            unfit: if reports.contains_key(id) {
                running.peers.health_issues(*id)
            } else {
                Vec::new()
            },
            ..node_status((*id, record), &catalog, &shards, reports.get(id))
        })
        .map(|status| with_host_issue(running, status))
        .collect();
    let own = running.service.catalog.get().map(status_of);
    // A node without a catalog replica uses the catalog leader's report.
    let leading = |report: &&NodeReport| report.catalog.as_ref().is_some_and(|c| c.leader == Some(report.node));
    let reported = reports.values().find(leading).and_then(|report| report.catalog.clone());
    // A follower learns the result of an election after the winner.
    let own = own.clone().filter(|own| own.leader.is_some()).or(reported).or(own);
    let catalog_status = own.map(|own| {
        let led = own.leader.and_then(|leader| reports.get(&leader)?.catalog.clone());
        let faults = reports
            .values()
            .filter_map(|r| Some((r.node, r.catalog.as_ref()?.fault.as_ref()?)));
        ShardGroupStatus {
            lag: led.map(|l| l.lag).unwrap_or_default(),
            fault: first_fault(faults),
            target: catalog.group.target.clone(),
            ..with_progress(own)
        }
    });
    ClusterStatus {
        epoch: catalog.epoch,
        cluster_id: running.config.cluster_id.clone(),
        answered_by: running.me.node,
        nodes: with_readiness(nodes),
        shards,
        catalog: catalog_status.unwrap_or_else(|| ShardGroupStatus::unknown(ShardId::CATALOG)),
        // A quarantined node has no catalog of its own.
        replication: match catalog.replication {
            0 => running.config.replication,
            replication => replication,
        },
        moving: moving(&catalog, running.peers.clock.now()),
        next_node: catalog.next_node,
        level: *running.level.borrow(),
        tokens: catalog
            .tokens
            .iter()
            .map(|(id, token)| TokenStatus {
                id: id.clone(),
                created: token.created,
                expires: token.expires,
            })
            .collect(),
    }
}

/// The nodes in the catalog. Without a catalog (early startup, quarantine), this node and its configured members.
fn known_nodes(running: &RunningNode, catalog: &Catalog) -> BTreeMap<NodeId, NodeRecord> {
    if !catalog.nodes.is_empty() {
        return catalog.present().map(|(id, record)| (id, record.clone())).collect();
    }
    let config = &running.config;
    let mut known: BTreeMap<NodeId, NodeRecord> = config
        .members
        .iter()
        .map(|each| (each.id, initial_record(each)))
        .collect();
    let me = NodeRecord {
        version: own_version(),
        ..initial_record(&config.me)
    };
    known.insert(config.node_id, me);
    known
}

fn node_status(
    (id, record): (NodeId, &NodeRecord),
    catalog: &Catalog,
    shards: &[ShardGroupStatus],
    report: Option<&NodeReport>,
) -> ClusterNodeStatus {
    let replicas = catalog
        .shards
        .iter()
        .filter(|placement| placement.holders.contains(&id));
    let condition = report.map(|report| &report.condition);
    ClusterNodeStatus {
        id,
        zone: record.zone.clone(),
        state: state_of(condition, record),
        fault: fault_of(condition),
        scrub: report.map(|report| report.scrub),
        repaired: report.and_then(|report| report.aftermath.clone()),
        version: Level::split_version(&record.version).0.to_owned(),
        level: Level::split_version(&record.version).1,
        mqtt: record.mqtt.clone(),
        http: record.http.clone(),
        peer: record.peer.clone(),
        leads: u32::try_from(shards.iter().filter(|s| s.leader == Some(id)).count()).unwrap_or(0),
        replicas: u32::try_from(replicas.count()).unwrap_or(0),
        unfit: Vec::new(),
        ready: false,
    }
}

/// Marks a node as damaged if its host runs without the node's directory and cannot rejoin.
fn with_host_issue(running: &RunningNode, status: ClusterNodeStatus) -> ClusterNodeStatus {
    let issues = running.peers.host_issues.lock().expect("lock is not poisoned");
    match (issues.get(&status.id), status.state) {
        (Some(issue), NodeState::Down | NodeState::Joining) => ClusterNodeStatus {
            state: NodeState::Damaged,
            fault: Some(format!("{}: {}", issue.says, issue.detail)),
            unfit: vec![issue.clone()],
            ..status
        },
        _ => status,
    }
}

/// Sets each node's readiness for devices, which depends on the health of the others.
fn with_readiness(nodes: Vec<ClusterNodeStatus>) -> Vec<ClusterNodeStatus> {
    let is_reachable = |node: &ClusterNodeStatus| !matches!(node.state, NodeState::Down | NodeState::Joining);
    let evaluated = nodes.iter().map(|node| {
        let peers = nodes.iter().filter(|peer| peer.id != node.id && is_reachable(peer));
        let issues: Vec<_> = peers.map(|peer| peer.unfit.clone()).collect();
        ClusterNodeStatus {
            ready: is_reachable(node) && unready(node.unfit.clone(), &issues).is_empty(),
            ..node.clone()
        }
    });
    evaluated.collect()
}

/// Rebalance progress, with the remaining time estimated at the current rate.
fn moving(catalog: &Catalog, now: Timestamp) -> Option<ReplicaMoveProgress> {
    let progress = catalog.moving?;
    let missing = catalog.replicas_missing();
    let done = progress.replicas.saturating_sub(missing);
    let elapsed = now.0.saturating_sub(progress.since.0);
    Some(ReplicaMoveProgress {
        since: progress.since,
        total: progress.replicas,
        done,
        left_ms: (done > 0 || missing == 0).then(|| elapsed * u64::from(missing) / u64::from(done.max(1))),
    })
}

/// `condition` is `None` if the node did not respond.
fn state_of(condition: Option<&NodeCondition>, record: &NodeRecord) -> NodeState {
    match condition {
        _ if record.stage == NodeStage::Joining => NodeState::Joining,
        None => NodeState::Down,
        Some(NodeCondition::Quarantined(_)) => NodeState::Damaged,
        Some(NodeCondition::Rebuilding) => NodeState::Rebuilding,
        Some(NodeCondition::Intact) if record.stage != NodeStage::Member => NodeState::Leaving,
        Some(NodeCondition::Intact) if record.draining => NodeState::Draining,
        Some(NodeCondition::Intact) => NodeState::Up,
    }
}

fn fault_of(condition: Option<&NodeCondition>) -> Option<String> {
    match condition? {
        NodeCondition::Quarantined(reason) => Some(reason.clone()),
        NodeCondition::Rebuilding => Some("replicas that lost their state are being rebuilt from peers".into()),
        NodeCondition::Intact => None,
    }
}

fn first_fault<'a>(faults: impl Iterator<Item = (NodeId, &'a String)>) -> Option<String> {
    let mut faults = faults;
    faults.next().map(|(node, fault)| format!("node {node}: {fault}"))
}

/// The report of the leader with the highest term, combined with the local applied index and the first fault of any
/// replica.
fn merge_shard(me: NodeId, id: ShardId, catalog: &Catalog, reports: &BTreeMap<NodeId, NodeReport>) -> ShardGroupStatus {
    let views = || {
        reports
            .values()
            .filter_map(|r| r.shards.iter().find(|s| s.id == id).map(|s| (r.node, s)))
    };
    let leader = views()
        .filter(|(node, s)| s.leader == Some(*node))
        .max_by_key(|(_, s)| s.term);
    let own = views().find(|(node, _)| *node == me);
    let best = leader.or(own).or_else(|| views().max_by_key(|(_, s)| s.term));
    let mut status = best.map_or_else(|| ShardGroupStatus::unknown(id), |(_, s)| s.clone());
    if leader.is_none() {
        // No responding node claims leadership. Do not report an unreachable leader.
        status.leader = status.leader.filter(|node| reports.contains_key(node));
    }
    if let Some((_, own)) = own {
        status.applied = own.applied;
    }
    status.fault = first_fault(views().filter_map(|(node, s)| Some((node, s.fault.as_ref()?))));
    if status.voters.is_empty() {
        status.voters = catalog.placement(id).map(|p| p.voters.clone()).unwrap_or_default();
    }
    status.target = catalog.placement(id).map(|p| p.target.clone()).unwrap_or_default();
    status
}
