//! Polls every node for its view of the cluster, several times a second.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::evidence::NodeReport;
use crate::drill::ObservedCluster;
use crate::target_cluster::{HttpError, NodeHttpClient, TargetCluster, TargetClusterError};

/// The pause between two requests, which is also the resolution of detection and election times.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A paused node accepts connections but never responds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A response is disregarded this long after it arrived.
const RESPONSE_TTL: Duration = Duration::from_secs(3);

struct NodeResponse {
    requested: Instant,
    received: Instant,
    /// `None` if the connection failed.
    view: Option<Arc<ObservedCluster>>,
}

/// One polling thread per node. The threads end after this is dropped.
pub struct ClusterWatch(Arc<Mutex<BTreeMap<u64, NodeResponse>>>);

impl ClusterWatch {
    /// `on_view` receives each view, with the reporting node and the response time.
    pub fn start(
        site: &TargetCluster,
        on_view: impl Fn(u64, Duration, &ObservedCluster) + Clone + Send + 'static,
    ) -> Result<Self, TargetClusterError> {
        let watch = Self(Arc::default());
        for node in site.current_nodes() {
            let (http, responses, on_view) = (NodeHttpClient::new(site)?, Arc::downgrade(&watch.0), on_view.clone());
            std::thread::spawn(move || loop {
                let requested = Instant::now();
                let view = match http.call("GET", &node.http, "/api/v1/cluster", None, REQUEST_TIMEOUT) {
                    Ok(value) => serde_json::from_value(value).ok().map(|view| Some(Arc::new(view))),
                    Err(HttpError::Closed(_)) => Some(None),
                    Err(_) => None,
                };
                let Some(shared) = responses.upgrade() else { return };
                if let Some(Some(view)) = &view {
                    let view: &Arc<ObservedCluster> = view;
                    on_view(node.id, requested.elapsed(), view);
                }
                let received = Instant::now();
                let mut latest = shared.lock().unwrap_or_else(PoisonError::into_inner);
                match view {
                    Some(view) => latest.insert(
                        node.id,
                        NodeResponse {
                            requested,
                            received,
                            view,
                        },
                    ),
                    None => latest.remove(&node.id),
                };
                drop(latest);
                drop(shared);
                std::thread::sleep(POLL_INTERVAL);
            });
        }
        Ok(watch)
    }

    /// The latest response of each node, unless it is stale. Times are relative to `now_us`.
    pub fn reports(&self, now_us: u64) -> Vec<NodeReport> {
        let latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let fresh = latest.iter().filter(|(_, it)| it.received.elapsed() < RESPONSE_TTL);
        let report = |(node, response): (&u64, &NodeResponse)| NodeReport {
            node: *node,
            requested_us: now_us.saturating_sub(response.requested.elapsed().as_micros() as u64),
            view: response.view.clone(),
        };
        fresh.map(report).collect()
    }
}
