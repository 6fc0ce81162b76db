//! Client for `GET /api/v1/cluster`. Responses are parsed leniently because newer nodes may add fields.

use std::time::Duration;

use cluster::fitness::NodeHealthIssue;
use node_api::client::ApiClient;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::directory::{ClusterDirectory, NodeEntry};
use super::listener_check;
use crate::failure::CliError;

/// Timeout per node when all are queried: a paused node accepts the connection but never responds.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default, Deserialize)]
pub struct ClusterResponse {
    /// Incremented on every membership change; 0 on a node that has no catalog.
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

/// Feature level in use and the level that all nodes support.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct FeatureLevelResponse {
    pub used: u16,
    #[serde(default)]
    pub spoken: u16,
    #[serde(default)]
    pub held_down_by: Vec<u64>,
}

impl FeatureLevelResponse {
    /// Describes the rollback window while all nodes support a level that is not active yet. `named` holds the
    /// arguments that select the cluster.
    pub fn rollback_note(&self, named: &str) -> Option<String> {
        (self.spoken > self.used).then(|| {
            format!(
                "feature level {}: rollback to the previous version is still possible; level {} is activated one day \
                 after the last node was upgraded, or immediately with `holdfast cluster upgrade --finish {named}`",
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
    /// `None` for the catalog.
    pub shard: Option<u64>,
    #[serde(default)]
    pub add: Vec<u64>,
    #[serde(default)]
    pub remove: Vec<u64>,
    #[serde(default)]
    pub state: String,
    /// Lag of the nodes being added, in the format used by [`ClusterShardResponse`].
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
    /// Highest feature level that the node supports; absent in older versions.
    #[serde(default)]
    pub level: Option<u16>,
    #[serde(default)]
    pub mqtt: String,
    /// `host:port` of its HTTP API.
    #[serde(default)]
    pub http: String,
    #[serde(default)]
    pub peer: String,
    /// Number of replicas that the node holds or is receiving.
    #[serde(default)]
    pub replicas: u32,
    #[serde(default)]
    pub fault: Option<String>,
    #[serde(default)]
    pub repaired: Option<String>,
    /// Reasons why the node is unhealthy; see [`Self::unfit`].
    #[serde(default)]
    pub unfit: Vec<Value>,
}

impl ClusterNodeResponse {
    /// The unhealthy reasons that this version can parse.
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
    /// HTTP address of the responding node.
    pub fn own_address(&self) -> Option<String> {
        let own = self.nodes.iter().find(|node| Some(node.id) == self.answered_by)?;
        Some(own.http.clone())
    }
}

impl ClusterShardResponse {
    /// Lag of each replica in log entries, as known to this node.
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
/// Fails if the token is not a valid header value.
pub fn client(directory: &ClusterDirectory, node: &NodeEntry) -> Result<ApiClient, CliError> {
    listener_check::client(directory, [node], None)
}

/// Queries all nodes concurrently. Results are in the order of `cluster.json`, with `None` for a node that does not
/// respond.
///
/// # Errors
/// Fails if the token is not a valid header value.
pub async fn fetch_all(directory: &ClusterDirectory) -> Result<Vec<Option<ClusterResponse>>, CliError> {
    fetch_each(directory, &directory.file.nodes).await
}

/// Like [`fetch_all`], for the given nodes.
///
/// # Errors
/// Fails if the token is not a valid header value.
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

/// Returns `None` if the node does not respond.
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

/// Status line for `cluster up` in the foreground.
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
        "{responding} of {} nodes responding, {led} of {} shards have a leader ({})",
        views.len(),
        directory.file.shards,
        leads.join(", ")
    )
}
