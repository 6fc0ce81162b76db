//! The last hour of all nodes, including those that are down.

use actix_web::HttpResponse;
use cluster::figures::{Figures, NodeHistory, FIGURES_EVERY};
use node_base::stamp;
use serde::Serialize;
use utoipa::ToSchema;

use super::context::Context;

#[derive(Debug, Serialize, ToSchema)]
pub struct HistoryView {
    /// From one moment to the next.
    pub step_secs: u64,
    /// All members, and removed nodes that still have samples.
    pub nodes: Vec<NodeHistoryView>,
}

/// Lists of equal length: what each says of the moment in `at`. The oldest come first.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeHistoryView {
    pub id: u64,
    /// False if the node did not respond. Its samples are then a copy, and the newest may be missing.
    pub reachable: bool,
    pub at: Vec<String>,
    /// Connected devices.
    pub connections: Vec<u32>,
    /// Telemetry messages that were acknowledged, and that were refused.
    pub messages_per_sec: Vec<f64>,
    pub refused_per_sec: Vec<f64>,
    /// The time within which 99 of 100 writes were stored; null: there were none.
    pub commit_p99_ms: Vec<Option<f64>>,
    /// Processors at work.
    pub cpu: Vec<f64>,
    pub memory_bytes: Vec<u64>,
}

/// To three places: a picture shows no more.
fn rounded(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}

impl NodeHistoryView {
    fn new(history: &NodeHistory) -> Self {
        fn each<T>(figures: &[Figures], of: impl Fn(&Figures) -> T) -> Vec<T> {
            figures.iter().map(of).collect()
        }
        let figures = history.samples.as_slice();
        Self {
            id: history.node,
            reachable: history.is_reachable,
            at: each(figures, |figures| stamp::text(figures.at)),
            connections: each(figures, |figures| figures.connections),
            messages_per_sec: each(figures, |figures| rounded(figures.messages)),
            refused_per_sec: each(figures, |figures| rounded(figures.refused)),
            commit_p99_ms: each(figures, |figures| {
                figures.slowest_secs.map(|secs| rounded(secs * 1_000.0))
            }),
            cpu: each(figures, |figures| rounded(figures.cpu)),
            memory_bytes: each(figures, |figures| figures.memory_bytes),
        }
    }
}

#[utoipa::path(get, path = "/api/v1/cluster/history", tag = "cluster", operation_id = "getHistory",
    responses((status = 200, description = "The last hour, every ten seconds", body = HistoryView)))]
pub async fn get(context: Context) -> HttpResponse {
    let history = context.app.backend.history().await;
    HttpResponse::Ok().json(HistoryView {
        step_secs: FIGURES_EVERY.as_secs(),
        nodes: history.iter().map(NodeHistoryView::new).collect(),
    })
}
