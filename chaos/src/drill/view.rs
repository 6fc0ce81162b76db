//! The cluster state as reported by one node: the fields of `GET /api/v1/cluster` that drills use.
//!
//! Faults target machines, so a node that has rejoined under a new id appears under the number of its host.

use std::fmt;

use actor_types::id::{host_of, ShardMap};
use node_api::cluster::{ClusterShardView, ClusterView};
use node_api::health::{NodeRow, ShardRow};
use serde::Deserialize;

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(from = "ClusterView")]
pub struct ObservedCluster {
    pub instance: Option<String>,
    pub nodes: Vec<ObservedNode>,
    pub shards: Vec<ObservedShard>,
    pub catalog: Option<ObservedShard>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedNode {
    pub id: u64,
    pub zone: String,
    pub state: String,
    pub version: String,
    pub http: String,
    pub mqtt: String,
    /// The address for node-to-node traffic.
    pub peer: String,
    /// The reason the node is unhealthy, such as a full disk.
    pub fault: Option<String>,
    /// Whether the node can store log entries.
    pub can_write: bool,
    /// Whether the node lacks the space for telemetry.
    pub is_disk_low: bool,
    /// The peers that the node reaches only through a third node.
    pub relayed_peers: Vec<u64>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedShard {
    pub id: u16,
    pub leader: Option<u64>,
    pub term: u64,
    pub voters: Vec<u64>,
    /// The voters that have the committed entries and can store new ones. Empty without a leader.
    pub in_sync: Vec<u64>,
    pub fault: Option<String>,
}

/// Identifies a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShardName {
    Data(u16),
    Catalog,
}

impl fmt::Display for ShardName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Data(id) => write!(f, "shard {id}"),
            Self::Catalog => f.write_str("the catalog"),
        }
    }
}

impl From<ClusterView> for ObservedCluster {
    fn from(view: ClusterView) -> Self {
        let rows: Vec<NodeRow> = view.nodes.iter().cloned().map(NodeRow::from).collect();
        let node = |(node, row): (node_api::cluster::ClusterNodeView, &NodeRow)| ObservedNode {
            id: host_of(node.id),
            zone: node.zone,
            state: node.state,
            version: node.version,
            http: node.http,
            mqtt: node.mqtt,
            peer: node.peer,
            fault: node.fault,
            can_write: row.can_write(),
            is_disk_low: row.is_disk_low(),
            relayed_peers: relayed_peers(row),
        };
        let mut nodes: Vec<ObservedNode> = view.nodes.into_iter().zip(&rows).map(node).collect();
        // Keeps the oldest node of each host, so that the host counts as down until its replacement is complete.
        nodes.sort_by_key(|node| node.id);
        nodes.dedup_by_key(|node| node.id);
        Self {
            instance: view.instance,
            nodes,
            shards: view
                .shards
                .into_iter()
                .map(|it| ObservedShard::new(it, &rows))
                .collect(),
            catalog: Some(ObservedShard::new(view.catalog, &rows)),
        }
    }
}

/// Reads the health issue `link`, which has "no direct connection to node 3, relayed through node 2" for each peer.
fn relayed_peers(row: &NodeRow) -> Vec<u64> {
    let issues = row.unfit.iter().filter(|issue| issue.reason == "link");
    let links = issues.flat_map(|issue| issue.detail.split("no direct connection to node ").skip(1));
    let peers = links.filter_map(|link| link.split(',').next()?.parse::<u64>().ok());
    peers.map(host_of).collect()
}

impl ObservedShard {
    fn new(view: ClusterShardView, nodes: &[NodeRow]) -> Self {
        let faulty_replica = view.fault.as_deref().and_then(|fault| {
            let (node, fault) = fault.strip_prefix("node ")?.split_once(": ")?;
            Some((node.parse().ok()?, fault.to_owned()))
        });
        let row = ShardRow {
            leader: view.leader,
            voters: view.voters,
            progress: view.progress,
            lags: view.lag,
            faults: faulty_replica.into_iter().collect(),
            ..ShardRow::default()
        };
        let hosts = |ids: &[u64]| {
            let mut hosts: Vec<u64> = ids.iter().copied().map(host_of).collect();
            hosts.sort_unstable();
            hosts.dedup();
            hosts
        };
        Self {
            id: view.id,
            leader: view.leader.map(host_of),
            term: view.term,
            voters: hosts(&row.voters),
            in_sync: hosts(&row.in_sync(nodes)),
            fault: view.fault,
        }
    }
}

impl ObservedCluster {
    /// The layout that `cluster up` would create, for predictions without a running cluster. A shard's replicas are in
    /// different zones if there are enough.
    pub fn synthetic(nodes: u16, shards: u16, zones: Option<u16>) -> Self {
        let zones = u64::from(zones.unwrap_or(nodes).clamp(1, nodes.max(1)));
        let ids: Vec<u64> = (1..=u64::from(nodes)).collect();
        let replicas = if nodes >= 3 { 3 } else { 1 };
        let node = |id: &u64| ObservedNode {
            id: *id,
            zone: format!("zone-{}", (id - 1) % zones + 1),
            state: "up".into(),
            can_write: true,
            ..Default::default()
        };
        let shard = |id: u16| {
            let first = usize::from(id) % ids.len().max(1);
            let voters: Vec<u64> = (0..replicas).map(|step| ids[(first + step) % ids.len()]).collect();
            ObservedShard {
                id,
                leader: voters.first().copied(),
                term: 1,
                in_sync: voters.clone(),
                voters,
                ..Default::default()
            }
        };
        Self {
            instance: None,
            nodes: ids.iter().map(node).collect(),
            shards: ShardMap::new(shards).shards().map(|id| shard(id.0)).collect(),
            catalog: Some(shard(0)),
        }
    }

    /// Nodes that currently cannot take part in elections.
    pub fn offline_nodes(&self) -> Vec<u64> {
        let is_participating =
            |node: &&ObservedNode| matches!(node.state.as_str(), "up" | "draining" | "leaving" | "joining");
        let offline = self.nodes.iter().filter(|node| !is_participating(node));
        offline.map(|node| node.id).collect()
    }

    /// Health issues that exist before any fault is injected, one line each.
    pub fn health_issues(&self) -> Vec<String> {
        let nodes = self
            .nodes
            .iter()
            .filter_map(|node| match (node.state.as_str(), &node.fault) {
                ("up", None) => None,
                ("up", Some(fault)) => Some(format!("node {}: {fault}", node.id)),
                ("draining", _) => Some(format!("node {} is drained", node.id)),
                (state, None) => Some(format!("node {} is {state}", node.id)),
                (state, Some(fault)) => Some(format!("node {} is {state}: {fault}", node.id)),
            });
        let shards = self.shards.iter().chain(&self.catalog);
        let leaderless = shards
            .filter(|shard| shard.leader.is_none() || shard.fault.is_some())
            .count();
        let shards = (leaderless > 0).then(|| format!("{leaderless} shards have no leader or are degraded"));
        nodes.chain(shards).collect()
    }

    /// Whether the cluster is a clean baseline for a drill: all nodes are online and undrained, and every shard has a
    /// leader.
    pub fn is_healthy(&self) -> bool {
        let mut shards = self.shards.iter().chain(&self.catalog);
        let is_drained = self.nodes.iter().any(|node| node.state == "draining");
        !self.nodes.is_empty()
            && self.offline_nodes().is_empty()
            && !is_drained
            && shards.all(|shard| shard.leader.is_some())
    }

    /// All shards, and then the catalog.
    pub fn groups(&self) -> impl Iterator<Item = (ShardName, &ObservedShard)> {
        let shards = self.shards.iter().map(|shard| (ShardName::Data(shard.id), shard));
        shards.chain(self.catalog.iter().map(|catalog| (ShardName::Catalog, catalog)))
    }

    pub fn group(&self, name: ShardName) -> Option<&ObservedShard> {
        match name {
            ShardName::Data(id) => {
                let at = self.shards.binary_search_by_key(&id, |shard| shard.id).ok()?;
                self.shards.get(at)
            }
            ShardName::Catalog => self.catalog.as_ref(),
        }
    }

    pub fn node(&self, id: u64) -> Option<&ObservedNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// Number of shards that the node leads.
    pub fn led_shard_count(&self, node: u64) -> usize {
        self.shards.iter().filter(|shard| shard.leader == Some(node)).count()
    }
}

#[cfg(test)]
mod tests {
    use node_api::health::NodeHealthIssueView;

    use super::*;

    #[test]
    fn broken_links_are_read_from_the_health_issues() {
        let link = |peer| format!("no direct connection to node {peer}, relayed through node 2");
        let issue = NodeHealthIssueView {
            reason: "link".into(),
            says: String::new(),
            detail: [link(3), link(14)].join("; "),
            may_lead: true,
            devices: "welcome".into(),
        };
        let row = NodeRow {
            unfit: vec![issue],
            ..NodeRow::default()
        };
        assert_eq!(relayed_peers(&row), [3, 14]);
    }
}
