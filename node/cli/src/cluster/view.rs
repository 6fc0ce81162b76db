//! What the nodes of a local cluster say about it (`GET /api/v1/cluster`), read leniently: a
//! newer node may say more.

use std::time::Duration;

use cluster::fitness::NodeHealthIssue;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::directory::{ClusterDirectory, NodeEntry};
use super::listener_check;
use crate::api::ApiClient;
use crate::failure::CliError;

/// How long one node is waited for when all are asked: a paused one takes the connection and never answers.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default, Deserialize)]
pub struct ClusterResponse {
    /// Every change of who belongs to the cluster raises it; 0 on a node that has no catalog.
    #[serde(default)]
    pub epoch: u64,
    #[serde(default)]
    pub cluster_id: String,
    #[serde(default)]
    pub nodes: Vec<ClusterNodeResponse>,
    #[serde(default)]
    pub shards: Vec<ClusterShardResponse>,
    #[serde(default)]
    pub catalog: Option<ClusterShardResponse>,
    #[serde(default)]
    pub replication: u8,
    #[serde(default)]
    pub rebalance: Option<RebalanceResponse>,
    #[serde(default)]
    pub moves: Vec<ReplicaMoveResponse>,
    #[serde(default)]
    pub next_node: u64,
    #[serde(default)]
    pub feature_level: Option<FeatureLevelResponse>,
    #[serde(default)]
    pub answered_by: Option<u64>,
}

/// What the nodes' versions have in common.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct FeatureLevelResponse {
    pub used: u16,
    #[serde(default)]
    pub spoken: u16,
    #[serde(default)]
    pub held_down_by: Vec<u64>,
}

impl FeatureLevelResponse {
    /// What all nodes speak, and is not used yet. `named`: how commands are told which cluster is meant.
    pub fn rollback_note(&self, named: &str) -> Option<String> {
        (self.spoken > self.used).then(|| {
            format!(
                "feature level {}: the former version can still come back; level {} is used a day after the last node \
                 was upgraded, or at once with `holdfast cluster upgrade --finish {named}`",
                self.used, self.spoken
            )
        })
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct RebalanceResponse {
    #[serde(default)]
    pub started_at: String,
    #[serde(default)]
    pub replicas_total: u32,
    #[serde(default)]
    pub replicas_done: u32,
    pub seconds_left: Option<u64>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ReplicaMoveResponse {
    /// `None`: the catalog.
    pub shard: Option<u64>,
    #[serde(default)]
    pub add: Vec<u64>,
    #[serde(default)]
    pub remove: Vec<u64>,
    #[serde(default)]
    pub state: String,
    /// As in [`ClusterShardResponse`], of the nodes to be added.
    #[serde(default)]
    pub lag: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct ClusterNodeResponse {
    pub id: u64,
    #[serde(default)]
    pub zone: String,
    #[serde(default)]
    pub state: String,
    #[serde(default)]
    pub version: String,
    /// The highest feature level that it speaks; older versions do not say.
    #[serde(default)]
    pub level: Option<u16>,
    #[serde(default)]
    pub mqtt: String,
    /// `host:port` of its HTTP API.
    #[serde(default)]
    pub http: String,
    #[serde(default)]
    pub peer: String,
    /// Shards of which it has a replica, or is getting one.
    #[serde(default)]
    pub replicas: u32,
    #[serde(default)]
    pub fault: Option<String>,
    #[serde(default)]
    pub repaired: Option<String>,
    /// What holds it back; see [`Self::unfit`].
    #[serde(default)]
    pub unfit: Vec<Value>,
}

impl ClusterNodeResponse {
    /// As far as this program understands it.
    pub fn unfit(&self) -> Vec<NodeHealthIssue> {
        let read = |unfit: &Value| serde_json::from_value(unfit.clone()).ok();
        self.unfit.iter().filter_map(read).collect()
    }
}

#[derive(Clone, Debug, Deserialize)]
pub struct ClusterShardResponse {
    #[serde(default)]
    pub id: Value,
    pub leader: Option<u64>,
    #[serde(default)]
    pub term: u64,
    #[serde(default)]
    pub voters: Vec<u64>,
    #[serde(default)]
    pub applied: u64,
    /// `[[node, entries]]`, `{"node": entries}` or `[{"node":…,"entries":…}]`.
    #[serde(default)]
    pub lag: Value,
    #[serde(default)]
    pub fault: Option<String>,
}

impl ClusterResponse {
    /// Of the HTTP API of whoever answered.
    pub fn own_address(&self) -> Option<String> {
        let own = self.nodes.iter().find(|node| Some(node.id) == self.answered_by)?;
        Some(own.http.clone())
    }
}

impl ClusterShardResponse {
    /// Entries each replica is behind, as far as this node knows.
    pub fn lags(&self) -> Vec<(u64, u64)> {
        let pair = |node: Option<u64>, lag: Option<u64>| node.zip(lag);
        match &self.lag {
            Value::Array(rows) => rows
                .iter()
                .filter_map(|row| match row {
                    Value::Array(two) => pair(two.first()?.as_u64(), two.get(1)?.as_u64()),
                    Value::Object(map) => {
                        let lag = ["entries", "lag", "behind"].iter().find_map(|name| map.get(*name));
                        pair(map.get("node")?.as_u64(), lag?.as_u64())
                    }
                    _ => None,
                })
                .collect(),
            Value::Object(map) => map
                .iter()
                .filter_map(|(node, lag)| pair(node.parse().ok(), lag.as_u64()))
                .collect(),
            _ => Vec::new(),
        }
    }
}

/// # Errors
/// The token cannot be sent.
pub fn client(directory: &ClusterDirectory, node: &NodeEntry) -> Result<ApiClient, CliError> {
    listener_check::client(directory, [node], None)
}

/// Asks every node at once; `None` for one that does not answer. In the order of `cluster.json`.
///
/// # Errors
/// The token cannot be sent.
pub async fn fetch_all(directory: &ClusterDirectory) -> Result<Vec<Option<ClusterResponse>>, CliError> {
    fetch_each(directory, &directory.file.nodes).await
}

/// As [`fetch_all`], of these nodes.
///
/// # Errors
/// The token cannot be sent.
pub async fn fetch_each(
    directory: &ClusterDirectory,
    nodes: &[NodeEntry],
) -> Result<Vec<Option<ClusterResponse>>, CliError> {
    let clients: Result<Vec<ApiClient>, CliError> = nodes.iter().map(|node| client(directory, node)).collect();
    let clients: Vec<ApiClient> = clients?
        .into_iter()
        .map(|each| each.with_deadline(NODE_TIMEOUT))
        .collect();
    Ok(futures::future::join_all(clients.iter().map(fetch)).await)
}

/// `None` when it does not answer.
pub async fn fetch(client: &ApiClient) -> Option<ClusterResponse> {
    let response = client.get("/api/v1/cluster").await.ok()?;
    serde_json::from_value(response.body).ok()
}

pub fn shards_with_leader(view: &ClusterResponse) -> usize {
    view.shards.iter().filter(|shard| shard.leader.is_some()).count()
}

pub fn all_have_leaders(view: &ClusterResponse, shards: usize) -> bool {
    shards_with_leader(view) == shards && view.catalog.as_ref().is_none_or(|catalog| catalog.leader.is_some())
}

/// One line for the foreground of `cluster up`.
pub fn summary(views: &[Option<ClusterResponse>], directory: &ClusterDirectory) -> String {
    let responding = views.iter().flatten().count();
    let led = views.iter().flatten().map(shards_with_leader).max().unwrap_or(0);
    let leads: Vec<String> = directory
        .file
        .nodes
        .iter()
        .map(|node| {
            let count =
                |view: &ClusterResponse| view.shards.iter().filter(|shard| shard.leader == Some(node.id)).count();
            format!(
                "node {} leads {}",
                node.id,
                views.iter().flatten().map(count).max().unwrap_or(0)
            )
        })
        .collect();
    format!(
        "{responding} of {} nodes answer, {led} of {} shards led ({})",
        views.len(),
        directory.file.shards,
        leads.join(", ")
    )
}
