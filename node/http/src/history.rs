//! Serves the last hour of metrics of all nodes, including nodes that are down.

use actix_web::HttpResponse;
use cluster::metrics_history::{MetricsSample, NodeHistory, SAMPLE_INTERVAL};
use node_api::history::{HistoryView, NodeHistoryView};
use node_base::rfc3339;

use super::context::HttpRequestContext;

/// Rounds to three decimals, which is enough for a chart.
fn rounded(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}

fn node_history_view(history: &NodeHistory) -> NodeHistoryView {
    fn each<T>(samples: &[MetricsSample], field: impl Fn(&MetricsSample) -> T) -> Vec<T> {
        samples.iter().map(field).collect()
    }
    let samples = history.samples.as_slice();
    NodeHistoryView {
        id: history.node,
        reachable: history.is_reachable,
        at: each(samples, |samples| rfc3339::text(samples.at)),
        connections: each(samples, |samples| samples.connections),
        messages_per_sec: each(samples, |samples| rounded(samples.messages)),
        refused_per_sec: each(samples, |samples| rounded(samples.refused)),
        commit_p99_ms: each(samples, |samples| {
            samples.slowest_secs.map(|secs| rounded(secs * 1_000.0))
        }),
        cpu: each(samples, |samples| rounded(samples.cpu)),
        memory_bytes: each(samples, |samples| samples.memory_bytes),
    }
}

#[utoipa::path(get, path = "/api/v1/cluster/history", tag = "cluster", operation_id = "getHistory",
    responses((status = 200, description = "The last hour of metrics, sampled every ten seconds", body = HistoryView)))]
pub async fn get(context: HttpRequestContext) -> HttpResponse {
    let history = context.app.backend.history().await;
    HttpResponse::Ok().json(HistoryView {
        step_secs: SAMPLE_INTERVAL.as_secs(),
        nodes: history.iter().map(node_history_view).collect(),
    })
}
