//! Serves the metrics history of all nodes, including nodes that are down.

use actix_web::HttpResponse;
use actors::time::Timestamp;
use cluster::metrics_history::{HistoryTier, NodeHistory};
use node_api::history::{HistoryParams, HistoryView, NodeHistoryView};
use node_base::rfc3339;

use crate::context::{params, HttpRequestContext};
use crate::problem::HttpProblem;
use crate::time_range::parse_time;

#[utoipa::path(get, path = "/api/v1/cluster/history", tag = "cluster", operation_id = "getHistory", params(HistoryParams),
    responses((status = 200, description = "Metrics of up to eight days", body = HistoryView)))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let query: HistoryParams = params(&context.request)?;
    let (backend, now) = (&context.app.backend, node_base::clock::now());
    let from = parse_time("from", query.from.as_deref().unwrap_or("-1h"), now)?;
    let to = query
        .to
        .map_or(Ok(Timestamp(u64::MAX)), |to| parse_time("to", &to, now))?;
    let is_expired = |at: Timestamp| at.plus_millis(HistoryTier::Detail.retention_ms()) < now;
    let read = |tier: HistoryTier| backend.history(tier, Some(Timestamp(from.0.saturating_sub(tier.step_ms()))));
    let rollups = if is_expired(from) {
        read(HistoryTier::Rollup).await
    } else {
        Vec::new()
    };
    let (tier, nodes) = if rollups
        .iter()
        .filter_map(|node| node.samples.first())
        .any(|sample| is_expired(sample.load.at))
    {
        (HistoryTier::Rollup, rollups)
    } else {
        (HistoryTier::Detail, read(HistoryTier::Detail).await)
    };
    Ok(HttpResponse::Ok().json(HistoryView {
        step_secs: tier.step_ms() / 1_000,
        nodes: nodes.iter().map(|node| view(node, to)).collect(),
    }))
}

fn view(history: &NodeHistory, to: Timestamp) -> NodeHistoryView {
    let samples = || history.samples.iter().filter(|sample| sample.load.at <= to);
    // Three decimals are enough for a chart.
    let rounded = |value: f64| (value * 1_000.0).round() / 1_000.0;
    let millis = |secs: f64| rounded(secs * 1_000.0);
    NodeHistoryView {
        id: history.node,
        reachable: history.is_reachable,
        at: samples().map(|it| rfc3339::text(it.load.at)).collect(),
        connections: samples().map(|it| it.load.connections).collect(),
        messages_per_sec: samples().map(|it| rounded(it.load.messages)).collect(),
        refused_per_sec: samples().map(|it| rounded(it.load.refused)).collect(),
        commit_p99_ms: samples().map(|it| it.load.slowest_secs.map(millis)).collect(),
        cpu: samples().map(|it| rounded(it.load.cpu)).collect(),
        memory_bytes: samples().map(|it| it.load.memory_bytes).collect(),
        disk_free_bytes: samples().map(|it| it.disk_free_bytes).collect(),
        fsync_p99_ms: samples().map(|it| it.fsync_p99_secs.map(millis)).collect(),
    }
}
