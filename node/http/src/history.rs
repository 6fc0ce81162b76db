//! Serves the last hour of metrics of all nodes, including nodes that are down.

use actix_web::HttpResponse;
use cluster::metrics_history::{MetricsSample, NodeHistory, SAMPLE_INTERVAL};
use node_base::rfc3339;
use serde::Serialize;
use utoipa::ToSchema;

use super::context::HttpRequestContext;

#[derive(Debug, Serialize, ToSchema)]
pub struct HistoryView {
    /// Interval between samples.
    pub step_secs: u64,
    /// All members, and removed nodes that still have samples.
    pub nodes: Vec<NodeHistoryView>,
}

/// A node's samples as arrays of equal length, oldest first. `at` holds the timestamp of each sample.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeHistoryView {
    pub id: u64,
    /// False if the node did not respond. Its samples are then a copy, and the newest may be missing.
    pub reachable: bool,
    pub at: Vec<String>,
    /// Connected devices.
    pub connections: Vec<u32>,
    /// Rate of acknowledged telemetry messages. `refused_per_sec` is the rate of rejected ones.
    pub messages_per_sec: Vec<f64>,
    pub refused_per_sec: Vec<f64>,
    /// p99 commit latency; null if there were no writes.
    pub commit_p99_ms: Vec<Option<f64>>,
    /// CPU usage in cores.
    pub cpu: Vec<f64>,
    pub memory_bytes: Vec<u64>,
}

/// Rounds to three decimals, which is enough for a chart.
fn rounded(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}

impl NodeHistoryView {
    fn new(history: &NodeHistory) -> Self {
        fn each<T>(samples: &[MetricsSample], field: impl Fn(&MetricsSample) -> T) -> Vec<T> {
            samples.iter().map(field).collect()
        }
        let samples = history.samples.as_slice();
        Self {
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
}

#[utoipa::path(get, path = "/api/v1/cluster/history", tag = "cluster", operation_id = "getHistory",
    responses((status = 200, description = "The last hour of metrics, sampled every ten seconds", body = HistoryView)))]
pub async fn get(context: HttpRequestContext) -> HttpResponse {
    let history = context.app.backend.history().await;
    HttpResponse::Ok().json(HistoryView {
        step_secs: SAMPLE_INTERVAL.as_secs(),
        nodes: history.iter().map(NodeHistoryView::new).collect(),
    })
}
