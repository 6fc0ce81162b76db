//! Cluster endpoints for operators: nodes, shards, replica digests, drains and receipt lookups.

use std::time::Duration;

use actix_web::{web, HttpResponse};
use actors::id::{NodeId, ShardId};
use actors::wire::receipt::Receipt;
use cluster::api::{
    ClusterNodeStatus, ClusterStatus, NodeState, ReceiptState, ReplicaStateDigest, ScrubReport, ShardGroupStatus,
    ShardProgress,
};
use cluster::fitness::{DeviceAdmission, NodeHealthIssue};
use cluster::requests::node::{StartFlush, StartScrub};
use node_api::cluster::{
    ClusterNodeView, ClusterShardView, ClusterView, DigestParams, DigestView, DrainView, FeatureLevelView,
    FlushStartedView, RaisedLevelView, RebalanceProgressView, ReceiptView, ReplicaMoveView, ScrubView, ShardDigestView,
    ShardProgressView,
};
use node_api::health::{HealthInput, HealthIssue, NodeHealthIssueView, NodeRow, ShardRow};
use node_api::in_sync::{other_outages, REPLICAS_MIN};
use node_base::clock::now;
use node_base::rfc3339;

use super::context::{params, HttpAppState, HttpRequestContext};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::{bad_param, number};

fn feature_level(status: &ClusterStatus) -> FeatureLevelView {
    // A node that has never started has no version yet.
    let known = || status.nodes.iter().filter(|node| !node.version.is_empty());
    let highest = known().map(|node| node.level).max();
    FeatureLevelView {
        used: status.level.0,
        spoken: known().map(|node| node.level.0).min().unwrap_or(status.level.0),
        held_down_by: known()
            .filter(|node| Some(node.level) < highest)
            .map(|node| node.id)
            .collect(),
    }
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
        state: if copying { "copying" } else { "waiting" }.to_owned(),
        add,
        remove,
    })
}

fn scrub_view(report: ScrubReport) -> ScrubView {
    let ScrubReport { running, passes, bytes } = report;
    ScrubView { running, passes, bytes }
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
    NodeRow {
        id: node.id,
        state: state_name(node.state).to_owned(),
        version: node.version.clone(),
        level: Some(node.level.0),
        leads: node.leads as usize,
        replicas: node.replicas,
        fault: node.fault.clone(),
        repaired: node.repaired.clone(),
        unfit: node.unfit.iter().map(node_issue_view).collect(),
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
        voters: shard.voters.clone(),
        progress: shard.progress.clone().map(progress_view),
        faults: fault.into_iter().collect(),
    }
}

fn cluster_view(status: ClusterStatus) -> ClusterView {
    let moves = moves(&status);
    let issues = health_issues(&status);
    let feature_level = Some(feature_level(&status));
    let rebalance = status.moving.map(|moving| RebalanceProgressView {
        started_at: rfc3339::text(moving.since),
        replicas_total: moving.total,
        replicas_done: moving.done,
        seconds_left: moving.left_ms.map(|ms| ms.div_ceil(1_000)),
    });
    ClusterView {
        rebalance,
        moves,
        healthy: Some(!issues.iter().any(|issue| issue.serious)),
        health_issues: issues.clone(),
        worries: issues,
        settings_issues: Vec::new(),
        next_node: status.next_node,
        feature_level,
        epoch: status.epoch,
        cluster_id: status.cluster_id,
        instance: None,
        answered_by: status.answered_by,
        nodes: status.nodes.into_iter().map(node_view).collect(),
        shards: status.shards.into_iter().map(shard_view).collect(),
        catalog: shard_view(status.catalog),
        replication: status.replication,
    }
}

fn node_view(node: ClusterNodeStatus) -> ClusterNodeView {
    ClusterNodeView {
        id: node.id,
        zone: node.zone,
        state: state_name(node.state).to_owned(),
        version: node.version,
        level: Some(node.level.0),
        mqtt: node.mqtt,
        http: node.http,
        peer: node.peer,
        leads: node.leads,
        replicas: node.replicas,
        fault: node.fault,
        repaired: node.repaired,
        scrub: node.scrub.map(scrub_view),
        ready: Some(node.ready),
        unfit: node.unfit.iter().map(node_issue_view).collect(),
    }
}

fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Up => "up",
        NodeState::Draining => "draining",
        NodeState::Down => "down",
        NodeState::Rebuilding => "rebuilding",
        NodeState::Damaged => "damaged",
        NodeState::Joining => "joining",
        NodeState::Leaving => "leaving",
    }
}

fn node_issue_view(issue: &NodeHealthIssue) -> NodeHealthIssueView {
    let devices = match issue.devices {
        DeviceAdmission::Welcome => "welcome",
        DeviceAdmission::Elsewhere => "elsewhere",
        DeviceAdmission::No => "no",
    };
    NodeHealthIssueView {
        reason: issue.reason.clone(),
        says: issue.says.clone(),
        detail: issue.detail.clone(),
        may_lead: issue.may_lead,
        devices: devices.to_owned(),
    }
}

fn shard_view(shard: ShardGroupStatus) -> ClusterShardView {
    ClusterShardView {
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
        progress: shard.progress.map(progress_view),
    }
}

fn progress_view(progress: ShardProgress) -> ShardProgressView {
    let ShardProgress {
        in_sync,
        lagging,
        commit_latency_ms,
        snapshots,
    } = progress;
    ShardProgressView {
        in_sync,
        lagging,
        commit_latency_ms,
        snapshots,
    }
}

#[utoipa::path(get, path = "/api/v1/cluster", tag = "cluster", operation_id = "getCluster",
    responses((status = 200, description = "Nodes and shards", body = ClusterView)))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let status = status(&context).await?;
    Ok(HttpResponse::Ok().json(complete_view(&context.app, status, context.remaining()).await))
}

/// The view with all health issues. Waits at most `limit` for the probe results of other nodes.
pub(super) async fn complete_view(app: &HttpAppState, status: ClusterStatus, limit: Duration) -> ClusterView {
    let mut view = cluster_view(status);
    let history = node_backup::BackupHistory::from_catalog(&view.cluster_id, &app.backend.catalog());
    view.instance = history.map(|history| history.folder);
    view.health_issues
        .extend(super::dependencies::health_issues(app, &view.nodes, limit).await);
    view.health_issues.sort_by_key(|issue| !issue.serious);
    view.healthy = Some(!view.health_issues.iter().any(|issue| issue.serious));
    app.since.set_start_times(&mut view.health_issues, now());
    view.health_issues.extend(super::restore::warnings(app));
    let services = app.config.data_services.iter();
    view.health_issues
        .extend(services.flat_map(|services| services.test_runs.health_issues()));
    super::settings::add_health_issues(app, &mut view);
    view.worries.clone_from(&view.health_issues);
    view
}

pub(super) async fn status(context: &HttpRequestContext) -> Result<ClusterStatus, HttpProblem> {
    let status = context.app.backend.status();
    context.finish(async { Ok(status.await) }, AccessKind::Read).await
}

fn digest_view(replica: ReplicaStateDigest) -> DigestView {
    DigestView {
        node: replica.node,
        applied: replica.applied,
        digest: replica.digest,
        error: replica.error,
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
        replicas: replicas.into_iter().map(digest_view).collect(),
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

#[utoipa::path(post, path = "/api/v1/cluster/nodes/{id}/drain", tag = "cluster", operation_id = "drainNode",
    params(("id" = u64, Path, description = "Node id"),
        ("force" = Option<bool>, Query, description = "Drain even if a group has no majority without the node")),
    responses((status = 202, description = "The node is marked as draining; its leaderships and connections move to other nodes. Idempotent", body = DrainView),
        (status = 409, description = "Other nodes are down or behind, so a majority depends on this one")))]
pub async fn drain(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    // The in-sync replicas are unknown while leaderships move.
    let status = status(&context).await?;
    let node = find_node(&status, &id)?;
    let nodes: Vec<NodeRow> = status.nodes.iter().map(node_row).collect();
    let warning = check_stop(&status, &nodes, node, params::<DrainParams>(&context.request)?.force)?;
    set_draining(&context, node, true).await?;
    Ok(HttpResponse::Accepted().json(DrainView {
        node,
        draining: true,
        warning,
        other_warnings: other_outages(node, &nodes),
    }))
}

#[utoipa::path(post, path = "/api/v1/cluster/nodes/{id}/undrain", tag = "cluster", operation_id = "undrainNode",
    params(("id" = u64, Path, description = "Node id")),
    responses((status = 200, description = "The node is no longer marked as draining. Idempotent", body = DrainView)))]
pub async fn undrain(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let node = known_node(&context, &id).await?;
    set_draining(&context, node, false).await?;
    Ok(HttpResponse::Ok().json(DrainView {
        node,
        draining: false,
        warning: None,
        other_warnings: Vec::new(),
    }))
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
    Ok(HttpResponse::Accepted().json(scrub_view(report)))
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
    Ok(HttpResponse::Accepted().json(FlushStartedView {
        flush: "begun".to_owned(),
        node,
    }))
}

#[utoipa::path(post, path = "/api/v1/cluster/level", tag = "cluster", operation_id = "raiseFeatureLevel",
    responses((status = 200, description = "The highest feature level that all nodes support is now active; a \
         rollback to versions that do not support it is no longer possible. Idempotent", body = RaisedLevelView)))]
pub async fn raise_level(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let call = context.app.backend.raise_level(context.actor(), context.remaining());
    let level = context.finish(call, AccessKind::Write).await?;
    Ok(HttpResponse::Ok().json(RaisedLevelView { level: level.0 }))
}

async fn set_draining(context: &HttpRequestContext, node: NodeId, draining: bool) -> Result<(), HttpProblem> {
    let by = Some(context.actor());
    let call = context
        .app
        .backend
        .set_draining(by, (node, draining), context.remaining());
    context.finish(call, AccessKind::Write).await
}

#[derive(serde::Deserialize)]
struct DrainParams {
    #[serde(default)]
    force: bool,
}

/// Returns a warning if a majority depends on the node. Refuses a new drain if the cause is a lasting one.
fn check_stop(
    status: &ClusterStatus,
    nodes: &[NodeRow],
    node: NodeId,
    force: bool,
) -> Result<Option<String>, HttpProblem> {
    let groups = status
        .shards
        .iter()
        .map(|shard| shard_row(shard.id.0.to_string(), shard));
    let groups = groups.chain([shard_row("catalog".to_owned(), &status.catalog)]);
    let dependent: Vec<ShardRow> = groups.filter(|group| group.depends_on(node, nodes)).collect();
    let mut impaired = std::collections::BTreeSet::new();
    for group in dependent.iter().filter(|group| group.voters.len() >= REPLICAS_MIN) {
        let others: Vec<u64> = group
            .impaired_voters(nodes)
            .into_iter()
            .filter(|id| *id != node)
            .collect();
        if 2 * (others.len() + 1) >= group.voters.len() {
            impaired.extend(others);
        }
    }
    let risk = format!(
        "{} of {} groups would have no in-sync majority",
        dependent.len(),
        status.shards.len() + 1
    );
    if force || impaired.is_empty() || nodes.iter().any(|row| row.id == node && row.is_drained()) {
        return Ok((!dependent.is_empty()).then(|| format!("do not stop node {node} yet: {risk}")));
    }
    let others: Vec<String> = impaired.iter().map(|id| format!("node {id}")).collect();
    let detail = format!(
        "without node {node}, {risk} (down, behind or short of disk space: {}); accept the outage with force=true",
        others.join(", ")
    );
    Err(HttpProblem::new(ProblemKind::ClusterConflict, detail).with("nodes", Vec::from_iter(impaired)))
}

pub(super) async fn known_node(context: &HttpRequestContext, text: &str) -> Result<NodeId, HttpProblem> {
    find_node(&status(context).await?, text)
}

pub(super) fn find_node(status: &ClusterStatus, text: &str) -> Result<NodeId, HttpProblem> {
    let nodes = &status.nodes;
    let rows: Vec<NodeRow> = nodes.iter().map(node_row).collect();
    text.parse()
        .ok()
        .map(|id| node_api::cluster::current_id(id, rows.iter().map(|row| (row.id, row.state.as_str()))))
        .filter(|id| nodes.iter().any(|n| n.id == *id))
        .ok_or_else(|| {
            let known: Vec<_> = nodes.iter().map(|n| n.id.to_string()).collect();
            HttpProblem::new(
                ProblemKind::NodeNotFound,
                format!("there is no node {text}; the nodes are {}", known.join(", ")),
            )
        })
}

#[utoipa::path(get, path = "/api/v1/receipts/{receipt}", tag = "receipts", operation_id = "getReceipt",
    params(("receipt" = String, Path, description = "The value of X-Holdfast-Receipt: shard-term-index-seq")),
    responses((status = 200, description = "The outcome of the write", body = ReceiptView)))]
pub async fn receipt(context: HttpRequestContext, text: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let receipt: Receipt = text
        .parse()
        .map_err(|e: actors::wire::receipt::InvalidReceipt| bad_param("receipt", &text, &e.to_string()))?;
    let state = if usize::from(receipt.shard.0) < context.app.shard_count().await {
        let state = context
            .app
            .backend
            .receipt(context.tenant, receipt, context.remaining());
        context.finish(state, AccessKind::Read).await?
    } else {
        // No such shard exists, so the receipt is not from this cluster.
        ReceiptState::Absent
    };
    let state = match state {
        ReceiptState::Committed => "committed",
        ReceiptState::Absent => "absent",
        ReceiptState::Unknown => "unknown",
        ReceiptState::Unreplicated => "unreplicated",
        ReceiptState::Recovered => "recovered",
    };
    Ok(HttpResponse::Ok().json(ReceiptView {
        state: state.to_owned(),
        shard: receipt.shard.0,
        term: receipt.term,
        index: receipt.index,
        seq: receipt.seq,
    }))
}

#[cfg(test)]
mod tests {
    use cluster::fitness::{NodeHealth, UnhealthyReason};

    use super::*;

    /// Every health reason is reported, including those added in the future.
    #[test]
    fn every_health_reason_is_reported() {
        for reason in UnhealthyReason::ALL {
            let health = NodeHealth::default();
            health.report(reason, Some("test detail".into()));
            let node = NodeRow {
                id: 1,
                state: "up".into(),
                unfit: health.current().iter().map(node_issue_view).collect(),
                ..NodeRow::default()
            };
            // These are reported through the node's state, or as one issue for all shards.
            let is_implied = matches!(node.unfit[0].reason.as_str(), "draining" | "stopping" | "leaderless");
            let input = HealthInput {
                nodes: &[node],
                shards: &[],
                shard_count: 0,
                replication: 3,
                cluster_args: "",
                remote_cluster_args: "",
            };
            let found = input.issues();
            let is_named = found
                .iter()
                .any(|issue| issue.what.contains("node 1: ") && issue.what.contains("test detail"));
            assert!(is_implied || is_named, "{reason:?}: {found:?}");
        }
    }
}
