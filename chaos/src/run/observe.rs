//! Fetches the current cluster state from the nodes.

use std::time::Duration;

use crate::drill::ObservedCluster;
use crate::target_cluster::{NodeHttpClient, TargetNode};

/// Request timeout. A paused node accepts connections but never responds.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Free space below which a node on a normal-sized disk rejects telemetry.
const FREE_BYTES_MIN: f64 = 512.0 * 1_048_576.0;

/// The cluster state according to the first node that responds.
pub fn observe(http: &NodeHttpClient, nodes: &[TargetNode]) -> Option<ObservedCluster> {
    nodes.iter().find_map(|node| fetch_view(http, &node.http))
}

/// Like [`observe`], but queries every node for its own state, because peers still report a recently stopped or paused
/// node as up.
pub fn observe_each(http: &NodeHttpClient, nodes: &[TargetNode]) -> Option<ObservedCluster> {
    let responses: Vec<Option<ObservedCluster>> = std::thread::scope(|scope| {
        let threads: Vec<_> = nodes
            .iter()
            .map(|node| scope.spawn(|| fetch_own_view(&http.try_clone().ok()?, node)))
            .collect();
        threads.into_iter().map(|thread| thread.join().ok().flatten()).collect()
    });
    let mut view = responses.iter().flatten().next()?.clone();
    for (node, response) in nodes.iter().zip(&responses) {
        let Some(entry) = view.nodes.iter_mut().find(|entry| entry.id == node.id) else {
            continue;
        };
        let own = response
            .as_ref()
            .and_then(|view| view.nodes.iter().find(|own| own.id == node.id));
        match own {
            // A node's own report is more recent than its peers' view of it.
            Some(own) => (entry.state, entry.fault) = (own.state.clone(), own.fault.clone()),
            None => entry.state = "down".into(),
        }
    }
    Some(view)
}

/// A node's view of the cluster, with its own entry marked as faulty if it is low on disk space.
fn fetch_own_view(http: &NodeHttpClient, node: &TargetNode) -> Option<ObservedCluster> {
    let mut view = fetch_view(http, &node.http)?;
    let own = view.nodes.iter_mut().find(|own| own.id == node.id)?;
    let page = http.text(&node.http, "/metrics").unwrap_or_default();
    let free = |line: &str| {
        line.strip_prefix("holdfast_disk_free_bytes ")?
            .trim()
            .parse::<f64>()
            .ok()
    };
    let low_space = page.lines().find_map(free).filter(|free| *free < FREE_BYTES_MIN);
    if let (Some(free), None) = (low_space, &own.fault) {
        own.fault = Some(format!("its disk has only {:.0} MiB free", free / 1_048_576.0));
    }
    Some(view)
}

/// The cluster state according to one node.
fn fetch_view(http: &NodeHttpClient, node: &str) -> Option<ObservedCluster> {
    let value = http.call("GET", node, "/api/v1/cluster", None, REQUEST_TIMEOUT).ok()?;
    serde_json::from_value(value).ok()
}
