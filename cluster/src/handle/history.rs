//! The metrics history of the cluster: this node's samples, and its copies of the other nodes' samples.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::NodeId;

use super::Cluster;
use crate::metrics_history::{MetricsSample, NodeHistory};
use crate::requests::node::GetMetricsHistory;

/// For the response of one node. All nodes are queried concurrently.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Adds a sample of this node.
    pub fn record_sample(&self, sample: MetricsSample) {
        let running = &self.running;
        running.service.metrics_history.merge(running.router.node, &[sample]);
    }

    /// Fetches the samples of all members and returns the retained history, ordered by node. A node that is down or
    /// was removed keeps the samples that were fetched earlier.
    pub async fn history(&self) -> Vec<NodeHistory> {
        let running = &self.running;
        let retained = &running.service.metrics_history;
        let members: Vec<NodeId> = self.catalog().present().map(|(node, _)| node).collect();
        let fetches = members.into_iter().map(|node| async move {
            let fetched = running.rpc.node(node, GetMetricsHistory, FETCH_TIMEOUT).await;
            (node, fetched.map(|samples| retained.merge(node, &samples)).is_ok())
        });
        let mut nodes: BTreeMap<NodeId, bool> = futures::future::join_all(fetches).await.into_iter().collect();
        retained.expire(self.clock().now());
        for node in retained.nodes() {
            nodes.entry(node).or_insert(false);
        }
        let history = nodes.into_iter().map(|(node, is_reachable)| NodeHistory {
            node,
            is_reachable,
            samples: retained.samples_of(node),
        });
        history.collect()
    }

    /// Updates the copies of the other nodes' samples, and writes the history to the data directory.
    pub async fn checkpoint_history(&self) {
        self.history().await;
        let running = &self.running;
        if self.quarantine().is_some() || *running.stop.borrow() {
            return;
        }
        let (service, dir) = (running.service.clone(), running.config.data_dir.clone());
        let saved = running
            .background
            .call(move || service.metrics_history.save(&dir))
            .await;
        // A full or failed disk has its own alerts.
        if let Ok(Err(error)) | Err(error) = saved {
            tracing::debug!(%error, "failed to write the metrics history");
        }
    }
}
