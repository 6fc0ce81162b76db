//! The cluster as its nodes see it, at this moment.

use std::time::Duration;

use crate::drill::ObservedCluster;
use crate::site::{NodeHttpClient, TargetNode};

/// A node that is paused takes a connection and answers nothing.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);
/// With less a node refuses telemetry, on a disk that is not small.
const FREE_BYTES_MIN: f64 = 512.0 * 1_048_576.0;

/// As the first node that answers sees it.
pub fn observe(http: &NodeHttpClient, nodes: &[TargetNode]) -> Option<ObservedCluster> {
    nodes.iter().find_map(|node| fetch_view(http, &node.http))
}

/// As [`observe`], with every node asked for itself: one that was stopped or paused a moment ago is taken for
/// up by the others still.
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
            // What it says of itself is newer than what others have heard.
            Some(own) => (entry.state, entry.fault) = (own.state.clone(), own.fault.clone()),
            None => entry.state = "down".into(),
        }
    }
    Some(view)
}

/// What a node says, and of itself how much room it has.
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
        own.fault = Some(format!("its disk has {:.0} MiB left", free / 1_048_576.0));
    }
    Some(view)
}

/// As one node sees it.
pub fn fetch_view(http: &NodeHttpClient, node: &str) -> Option<ObservedCluster> {
    let value = http.call("GET", node, "/api/v1/cluster", None, REQUEST_TIMEOUT).ok()?;
    serde_json::from_value(value).ok()
}
