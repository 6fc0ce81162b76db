//! The metrics history of the cluster: this node's samples, and its copies of the other nodes' samples.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::NodeId;
use actors::level::Level;
use actors::time::Timestamp;

use super::Cluster;
use crate::metrics_history::{HistoryTier, NodeHistory, ResourceSample};
use crate::requests::node::{GetMetricsHistory, GetResourceSamples};

/// For the response of one node. All nodes are queried concurrently.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Adds a sample of this node.
    pub fn record_sample(&self, sample: ResourceSample) {
        let running = &self.running;
        running
            .service
            .metrics_history
            .tier(HistoryTier::Detail)
            .merge(running.router.node, &[sample]);
    }

    /// Fetches the samples of all members and returns the retained history, ordered by node. A node that is down or
    /// was removed keeps the samples that were fetched earlier.
    pub async fn history(&self, tier: HistoryTier, after: Option<Timestamp>) -> Vec<NodeHistory> {
        let retained = self.running.service.metrics_history.tier(tier);
        let members: Vec<NodeId> = self.catalog().present().map(|(node, _)| node).collect();
        let fetches = members.into_iter().map(|node| async move {
            let fetched = self.fetch_samples(node, GetResourceSamples { tier, after }).await;
            (node, fetched.map(|samples| retained.merge(node, &samples)).is_some())
        });
        let mut nodes: BTreeMap<NodeId, bool> = futures::future::join_all(fetches).await.into_iter().collect();
        for node in retained.nodes() {
            nodes.entry(node).or_insert(false);
        }
        let history = nodes.into_iter().map(|(node, is_reachable)| NodeHistory {
            node,
            is_reachable,
            samples: retained.after(node, after),
        });
        history.collect()
    }

    /// Returns `None` if the node does not respond.
    async fn fetch_samples(&self, node: NodeId, request: GetResourceSamples) -> Option<Vec<ResourceSample>> {
        let rpc = &self.running.rpc;
        if node == self.running.router.node {
            return Some(Vec::new());
        }
        if self.level() >= Level::DASHBOARDS {
            return rpc.node(node, request, FETCH_TIMEOUT).await.ok();
        }
        let detail = rpc.node(node, GetMetricsHistory, FETCH_TIMEOUT).await.ok()?;
        Some(match request.tier {
            HistoryTier::Detail => detail.into_iter().map(ResourceSample::from).collect(),
            HistoryTier::Rollup => Vec::new(),
        })
    }

    /// Updates the copies of the other nodes' samples, and writes the history to the data directory.
    pub async fn checkpoint_history(&self) {
        self.history(HistoryTier::Detail, None).await;
        let running = &self.running;
        let has_new_rollups = running.service.metrics_history.roll_up(self.clock().now());
        // Rollups first: the other file may be the only one that has their samples.
        let mut tiers = has_new_rollups
            .then_some(HistoryTier::Rollup)
            .into_iter()
            .chain([HistoryTier::Detail]);
        if self.quarantine().is_some() || *running.stop.borrow() {
            return;
        }
        let (service, dir) = (running.service.clone(), running.config.data_dir.clone());
        let saved = running
            .background
            .call(move || tiers.try_for_each(|tier| service.metrics_history.tier(tier).save(&dir)))
            .await;
        // A full or failed disk has its own alerts.
        if let Ok(Err(error)) | Err(error) = saved {
            tracing::debug!(%error, "failed to write the metrics history");
        }
    }
}
