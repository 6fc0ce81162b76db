//! Cluster endpoints for operators: nodes, shards, replica digests, drains and receipt lookups.

use actix_web::{web, HttpResponse};
use actors::id::{NodeId, ShardId};
use actors::wire::receipt::Receipt;
use cluster::api::{
    ClusterNodeStatus, ClusterStatus, NodeState, ReceiptState, ReplicaStateDigest, ScrubReport, ShardGroupStatus,
};
use cluster::fitness::NodeHealthIssue;
use cluster::requests::node::{StartFlush, StartScrub};
use node_base::clock::now;
use node_base::health::{HealthInput, HealthIssue, NodeRow, ShardRow};
use node_base::rfc3339;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::context::{params, HttpRequestContext};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::{bad_param, number};

/// All nodes and shards, as seen by the responding node.
#[derive(Debug, Serialize, ToSchema)]
pub struct ClusterView {
    /// Version of the shard map.
    pub epoch: u64,
    pub cluster_id: String,
    pub answered_by: u64,
    pub nodes: Vec<ClusterNodeView>,
    pub shards: Vec<ClusterShardView>,
    pub catalog: ClusterShardView,
    pub replication: u8,
    /// Progress of the current rebalance, if there is one.
    pub rebalance: Option<RebalanceProgressView>,
    /// Pending replica moves by shard.
    pub moves: Vec<ReplicaMoveView>,
    /// The id that the next node will get.
    pub next_node: u64,
    /// The cluster's feature level and the levels that the nodes support.
    pub feature_level: FeatureLevelView,
    /// True if there is no serious health issue.
    pub healthy: bool,
    /// Health issues, serious ones first.
    pub health_issues: Vec<HealthIssue>,
    /// The former name of `health_issues`, with the same content.
    pub worries: Vec<HealthIssue>,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = LevelView)]
pub struct FeatureLevelView {
    /// The active feature level. Versions that do not support it can no longer join.
    pub used: u16,
    /// The highest level that all nodes support. If it exceeds `used`, it is activated one day after the last node
    /// supports it, or on request. Until then, a rollback is possible.
    pub spoken: u16,
    /// Nodes that support a lower level than others.
    pub held_down_by: Vec<u64>,
}

impl FeatureLevelView {
    fn of(status: &ClusterStatus) -> Self {
        // A node that has never started has no version yet.
        let known = || status.nodes.iter().filter(|node| !node.version.is_empty());
        let highest = known().map(|node| node.level).max();
        Self {
            used: status.level.0,
            spoken: known().map(|node| node.level.0).min().unwrap_or(status.level.0),
            held_down_by: known()
                .filter(|node| Some(node.level) < highest)
                .map(|node| node.id)
                .collect(),
        }
    }
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = RebalanceView)]
pub struct RebalanceProgressView {
    pub started_at: String,
    /// Number of replicas to move; `replicas_done` of them have been moved.
    pub replicas_total: u32,
    pub replicas_done: u32,
    /// Estimate based on the completed moves; null before the first one.
    pub seconds_left: Option<u64>,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = MoveView)]
pub struct ReplicaMoveView {
    /// Null for the catalog.
    pub shard: Option<u16>,
    /// Nodes that will become voters.
    pub add: Vec<u64>,
    /// Voters whose replica will be removed.
    pub remove: Vec<u64>,
    /// `waiting`, or `copying` while a new replica is catching up.
    pub state: &'static str,
    /// Replication lag of the nodes to be added, in log entries.
    #[schema(value_type = Vec<Vec<u64>>)]
    pub lag: Vec<(u64, u64)>,
}

fn moves(status: &ClusterStatus) -> Vec<ReplicaMoveView> {
    let shards = status.shards.iter().map(|shard| (Some(shard.id.0), shard));
    shards
        .chain([(None, &status.catalog)])
        .filter_map(|(id, shard)| move_of(id, shard))
        .collect()
}

fn move_of(id: Option<u16>, shard: &ShardGroupStatus) -> Option<ReplicaMoveView> {
    let missing =
        |from: &[u64], of: &[u64]| -> Vec<u64> { of.iter().copied().filter(|id| !from.contains(id)).collect() };
    let add = missing(&shard.voters, &shard.target);
    let remove = missing(&shard.target, &shard.voters);
    if shard.target.is_empty() || (add.is_empty() && remove.is_empty()) {
        return None;
    }
    let copying = add.iter().any(|id| shard.learners.contains(id));
    Some(ReplicaMoveView {
        shard: id,
        lag: shard.lag.iter().copied().filter(|(id, _)| add.contains(id)).collect(),
        state: if copying { "copying" } else { "waiting" },
        add,
        remove,
    })
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = NodeView)]
pub struct ClusterNodeView {
    pub id: u64,
    pub zone: String,
    /// `up`, `draining`, `joining`, `leaving`, `rebuilding` (replicas that lost their state are being restored from
    /// peers), `damaged` (quarantined until it is repaired), or `down` (unreachable by its peers).
    #[schema(value_type = String)]
    pub state: NodeState,
    pub version: String,
    /// The highest feature level that the node supports.
    pub level: u16,
    pub mqtt: String,
    pub http: String,
    pub peer: String,
    /// Number of shards that the node leads.
    pub leads: u32,
    /// Number of shards of which the node has or is receiving a replica.
    pub replicas: u32,
    /// Description of the node's fault, if it has one.
    pub fault: Option<String>,
    /// Details of repaired corruption: what was corrupt, and where the corrupt copy is stored.
    pub repaired: Option<String>,
    /// Progress of the node's data scrub; null if the node does not respond.
    pub scrub: Option<ScrubView>,
    /// Whether the node should receive devices, as reported by its `/readyz`.
    pub ready: bool,
    /// Reasons why the node is unhealthy, each with `reason`, `says`, `detail`, `may_lead`, and `devices` (`welcome`;
    /// `elsewhere` if other nodes are preferred; or `no`).
    #[schema(value_type = Vec<Object>)]
    pub unfit: Vec<NodeHealthIssue>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct ScrubView {
    pub running: bool,
    /// Passes since the node started that found no corruption.
    pub passes: u64,
    /// Bytes read since the node started.
    pub bytes: u64,
}

impl From<ScrubReport> for ScrubView {
    fn from(report: ScrubReport) -> Self {
        let ScrubReport { running, passes, bytes } = report;
        Self { running, passes, bytes }
    }
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ShardView)]
pub struct ClusterShardView {
    pub id: u16,
    pub leader: Option<u64>,
    pub term: u64,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// The target voters, preferred leader first.
    pub target: Vec<u64>,
    /// Applied index on the responding node.
    pub applied: u64,
    pub committed: u64,
    /// Pairs of node and replication lag in log entries; known only to the leader.
    #[schema(value_type = Vec<Vec<u64>>)]
    pub lag: Vec<(u64, u64)>,
    /// The faulty replica and the reason, if there is one, such as `node 2: rebuilding …`.
    pub fault: Option<String>,
}

/// Returns the health issues as seen by this node.
pub(super) fn health_issues(status: &ClusterStatus) -> Vec<HealthIssue> {
    let nodes: Vec<NodeRow> = status.nodes.iter().map(node_row).collect();
    let shards = status.shards.iter().map(|shard| (shard.id.0.to_string(), shard));
    let shards = shards.chain([("catalog".to_owned(), &status.catalog)]);
    let shards: Vec<ShardRow> = shards.map(|(id, shard)| shard_row(id, shard)).collect();
    HealthInput {
        nodes: &nodes,
        shards: &shards,
        shard_count: status.shards.len(),
        replication: status.replication,
        cluster_args: "",
        remote_cluster_args: "",
    }
    .issues()
}

fn node_row(node: &ClusterNodeStatus) -> NodeRow {
    let state = serde_json::to_value(node.state).ok();
    NodeRow {
        id: node.id,
        state: state
            .and_then(|state| Some(state.as_str()?.to_owned()))
            .unwrap_or_default(),
        version: node.version.clone(),
        level: Some(node.level.0),
        leads: node.leads as usize,
        replicas: node.replicas,
        fault: node.fault.clone(),
        repaired: node.repaired.clone(),
        unfit: node.unfit.clone(),
        ..NodeRow::default()
    }
}

fn shard_row(id: String, shard: &ShardGroupStatus) -> ShardRow {
    let fault = shard.fault.as_deref().and_then(|fault| {
        let (node, fault) = fault.strip_prefix("node ")?.split_once(": ")?;
        Some((node.parse().ok()?, fault.to_owned()))
    });
    ShardRow {
        id,
        leader: shard.leader,
        term: shard.term,
        applied: shard.applied,
        lag_max: shard.lag.iter().map(|(_, lag)| *lag).max().unwrap_or(0),
        lags: shard.lag.clone(),
        faults: fault.into_iter().collect(),
    }
}

impl From<ClusterStatus> for ClusterView {
    fn from(status: ClusterStatus) -> Self {
        let moves = moves(&status);
        let issues = health_issues(&status);
        let feature_level = FeatureLevelView::of(&status);
        let rebalance = status.moving.map(|moving| RebalanceProgressView {
            started_at: rfc3339::text(moving.since),
            replicas_total: moving.total,
            replicas_done: moving.done,
            seconds_left: moving.left_ms.map(|ms| ms.div_ceil(1_000)),
        });
        Self {
            rebalance,
            moves,
            healthy: !issues.iter().any(|issue| issue.serious),
            health_issues: issues.clone(),
            worries: issues,
            next_node: status.next_node,
            feature_level,
            epoch: status.epoch,
            cluster_id: status.cluster_id,
            answered_by: status.answered_by,
            nodes: status.nodes.into_iter().map(ClusterNodeView::from).collect(),
            shards: status.shards.into_iter().map(ClusterShardView::from).collect(),
            catalog: status.catalog.into(),
            replication: status.replication,
        }
    }
}

impl From<ClusterNodeStatus> for ClusterNodeView {
    fn from(node: ClusterNodeStatus) -> Self {
        Self {
            id: node.id,
            zone: node.zone,
            state: node.state,
            version: node.version,
            level: node.level.0,
            mqtt: node.mqtt,
            http: node.http,
            peer: node.peer,
            leads: node.leads,
            replicas: node.replicas,
            fault: node.fault,
            repaired: node.repaired,
            scrub: node.scrub.map(ScrubView::from),
            ready: node.ready,
            unfit: node.unfit,
        }
    }
}

impl From<ShardGroupStatus> for ClusterShardView {
    fn from(shard: ShardGroupStatus) -> Self {
        Self {
            id: shard.id.0,
            leader: shard.leader,
            term: shard.term,
            voters: shard.voters,
            learners: shard.learners,
            target: shard.target,
            applied: shard.applied,
            committed: shard.committed,
            lag: shard.lag,
            fault: shard.fault,
        }
    }
}

#[utoipa::path(get, path = "/api/v1/cluster", tag = "cluster", operation_id = "getCluster",
    responses((status = 200, description = "Nodes and shards", body = ClusterView)))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let status = status(&context).await?;
    let mut view = ClusterView::from(status);
    context.app.since.set_start_times(&mut view.health_issues, now());
    view.health_issues.extend(super::restore::warnings(&context.app));
    view.worries.clone_from(&view.health_issues);
    Ok(HttpResponse::Ok().json(view))
}

async fn status(context: &HttpRequestContext) -> Result<ClusterStatus, HttpProblem> {
    let status = context.app.backend.status();
    context.finish(async { Ok(status.await) }, AccessKind::Read).await
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DigestParams {
    /// Log index at which to compare. By default, a marker entry is written and its index is used.
    index: Option<String>,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
}

/// One digest per replica, all at the same log index.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ShardDigest)]
pub struct ShardDigestView {
    pub shard: u16,
    /// Null if no replica responded.
    pub index: Option<u64>,
    pub replicas: Vec<DigestView>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct DigestView {
    pub node: u64,
    /// The index the digest was taken at.
    pub applied: Option<u64>,
    /// Hex of xxh3-128 over every row of the shard.
    pub digest: Option<String>,
    /// Why no digest is available.
    pub error: Option<String>,
}

impl From<ReplicaStateDigest> for DigestView {
    fn from(replica: ReplicaStateDigest) -> Self {
        Self {
            node: replica.node,
            applied: replica.applied,
            digest: replica.digest,
            error: replica.error,
        }
    }
}

#[utoipa::path(get, path = "/api/v1/cluster/shards/{id}/digest", tag = "cluster", operation_id = "getShardDigest",
    params(("id" = u16, Path, description = "Shard id"), DigestParams),
    responses((status = 200, description = "Equal digests mean equal replicas", body = ShardDigestView)))]
pub async fn digest(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let params: DigestParams = params(&context.request)?;
    let index = number("index", params.index.as_deref())?;
    let shard = shard(&context, &id).await?;
    let replicas = context.app.backend.digest(shard, index, context.remaining());
    let replicas = context.finish(replicas, AccessKind::Read).await?;
    Ok(HttpResponse::Ok().json(ShardDigestView {
        shard: shard.0,
        index: index.or_else(|| replicas.iter().find_map(|r| r.applied)),
        replicas: replicas.into_iter().map(DigestView::from).collect(),
    }))
}

async fn shard(context: &HttpRequestContext, text: &str) -> Result<ShardId, HttpProblem> {
    let count = context.app.shard_count().await;
    let known = text.parse::<u16>().ok().filter(|id| usize::from(*id) < count);
    known.map(ShardId).ok_or_else(|| {
        HttpProblem::new(
            ProblemKind::ShardNotFound,
            format!("there is no shard {text}; the shards are 0 to {}", count.max(1) - 1),
        )
    })
}

#[derive(Debug, Serialize, ToSchema)]
pub struct DrainView {
    pub node: u64,
    pub draining: bool,
}

#[utoipa::path(post, path = "/api/v1/cluster/nodes/{id}/drain", tag = "cluster", operation_id = "drainNode",
    params(("id" = u64, Path, description = "Node id")),
    responses((status = 202, description = "The node is marked as draining; its leaderships and connections move to other nodes. Idempotent", body = DrainView)))]
pub async fn drain(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let node = set_draining(&context, &id, true).await?;
    Ok(HttpResponse::Accepted().json(DrainView { node, draining: true }))
}

#[utoipa::path(post, path = "/api/v1/cluster/nodes/{id}/undrain", tag = "cluster", operation_id = "undrainNode",
    params(("id" = u64, Path, description = "Node id")),
    responses((status = 200, description = "The node is no longer marked as draining. Idempotent", body = DrainView)))]
pub async fn undrain(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let node = set_draining(&context, &id, false).await?;
    Ok(HttpResponse::Ok().json(DrainView { node, draining: false }))
}

#[utoipa::path(post, path = "/api/v1/cluster/nodes/{id}/scrub", tag = "cluster", operation_id = "scrubNode",
    params(("id" = u64, Path, description = "Node id")),
    responses((status = 202, description = "The node has started to verify all its stored data; see `scrub` in the node's status", body = ScrubView)))]
pub async fn scrub(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let node = known_node(&context, &id).await?;
    let report = context.ask(node, StartScrub).await?;
    context.audit_change(
        format!("node {node}"),
        &serde_json::Value::Null,
        &serde_json::json!({ "scrub": "begun" }),
    );
    Ok(HttpResponse::Accepted().json(ScrubView::from(report)))
}

#[utoipa::path(post, path = "/api/v1/cluster/nodes/{id}/flush", tag = "cluster", operation_id = "flushNode",
    params(("id" = u64, Path, description = "Node id")),
    responses((status = 202, description = "The node flushes its applied state to disk and truncates the log up to \
         that point, as it also does periodically")))]
pub async fn flush(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let node = known_node(&context, &id).await?;
    context.ask(node, StartFlush).await?;
    context.audit_change(
        format!("node {node}"),
        &serde_json::Value::Null,
        &serde_json::json!({ "flush": "begun" }),
    );
    Ok(HttpResponse::Accepted().json(serde_json::json!({ "node": node, "flush": "begun" })))
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = RaisedView)]
pub struct RaisedLevelView {
    /// The feature level that is now active.
    pub level: u16,
}

#[utoipa::path(post, path = "/api/v1/cluster/level", tag = "cluster", operation_id = "raiseFeatureLevel",
    responses((status = 200, description = "The highest feature level that all nodes support is now active; a \
         rollback to versions that do not support it is no longer possible. Idempotent", body = RaisedLevelView)))]
pub async fn raise_level(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let call = context.app.backend.raise_level(context.actor(), context.remaining());
    let level = context.finish(call, AccessKind::Write).await?;
    Ok(HttpResponse::Ok().json(RaisedLevelView { level: level.0 }))
}

async fn set_draining(context: &HttpRequestContext, text: &str, draining: bool) -> Result<NodeId, HttpProblem> {
    let node = known_node(context, text).await?;
    let by = Some(context.actor());
    let call = context
        .app
        .backend
        .set_draining(by, (node, draining), context.remaining());
    context.finish(call, AccessKind::Write).await?;
    Ok(node)
}

async fn known_node(context: &HttpRequestContext, text: &str) -> Result<NodeId, HttpProblem> {
    let nodes = status(context).await?.nodes;
    text.parse()
        .ok()
        .filter(|id| nodes.iter().any(|n| n.id == *id))
        .ok_or_else(|| {
            let known: Vec<_> = nodes.iter().map(|n| n.id.to_string()).collect();
            HttpProblem::new(
                ProblemKind::NodeNotFound,
                format!("there is no node {text}; the nodes are {}", known.join(", ")),
            )
        })
}

/// The outcome of an acknowledged write.
#[derive(Debug, Serialize, ToSchema)]
pub struct ReceiptView {
    /// `committed`, `absent` or `unknown` (too old to determine).
    #[schema(value_type = String)]
    pub state: ReceiptState,
    pub shard: u16,
    pub term: u64,
    pub index: u64,
    /// 0 for writes other than telemetry.
    pub seq: u64,
}

#[utoipa::path(get, path = "/api/v1/receipts/{receipt}", tag = "receipts", operation_id = "getReceipt",
    params(("receipt" = String, Path, description = "The value of X-Holdfast-Receipt: shard-term-index-seq")),
    responses((status = 200, description = "The outcome of the write", body = ReceiptView)))]
pub async fn receipt(context: HttpRequestContext, text: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let receipt: Receipt = text
        .parse()
        .map_err(|e: actors::wire::receipt::InvalidReceipt| bad_param("receipt", &text, &e.to_string()))?;
    let state = if usize::from(receipt.shard.0) < context.app.shard_count().await {
        let state = context.app.backend.receipt(receipt, context.remaining());
        context.finish(state, AccessKind::Read).await?
    } else {
        // No such shard exists, so the receipt is not from this cluster.
        ReceiptState::Absent
    };
    Ok(HttpResponse::Ok().json(ReceiptView {
        state,
        shard: receipt.shard.0,
        term: receipt.term,
        index: receipt.index,
        seq: receipt.seq,
    }))
}
