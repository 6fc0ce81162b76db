//! The identity, health and catalog lease of the local node.

use std::sync::Arc;
use std::time::Duration;

use actors::id::NodeId;
use cluster::faults::Faults;
use cluster::fitness::NodeHealthIssue;
use futures::future::BoxFuture;

use super::KeyWrapping;

/// Reports whether this node can serve requests.
pub trait NodeStatus: Send + Sync + 'static {
    /// The ID of this node.
    fn node(&self) -> NodeId;
    /// Whether this node is marked as draining.
    fn draining(&self) -> bool;
    /// The reason for this node's quarantine, if any.
    fn quarantine(&self) -> Option<String>;
    /// The fault injector; `None` for a mock.
    fn faults(&self) -> Option<Arc<Faults>>;
    /// Reasons why this node should not receive devices. Empty if it is ready.
    fn unready_reasons(&self) -> Vec<NodeHealthIssue>;
    /// Whether this node's catalog lease is valid. Without it no token, policy or enrollment group is honoured.
    fn caught_up(&self) -> bool;
    /// Whether the catalog is current enough for devices; it also is while the catalog has no leader.
    fn serves_devices(&self) -> bool;
    /// Whether this node is current enough to authenticate consumers and serve feeds.
    fn serves_consumers(&self) -> bool;
    /// Whether the node's wait for the catalog at its start is over, with or without success.
    fn has_started(&self) -> bool;
    /// Whether the lease is being renewed on time. If not, an unknown credential may be a new one.
    fn is_catalog_lease_healthy(&self) -> bool;
    /// Applies every catalog change committed before the call; `false` if that takes longer than `timeout`.
    fn sync_catalog(&self, timeout: Duration) -> BoxFuture<'_, bool>;
}

impl NodeStatus for KeyWrapping {
    fn node(&self) -> NodeId {
        self.0.gateway().node
    }

    fn draining(&self) -> bool {
        self.0.draining()
    }

    fn quarantine(&self) -> Option<String> {
        self.0.quarantine().map(str::to_owned)
    }

    fn faults(&self) -> Option<Arc<Faults>> {
        Some(self.0.faults())
    }

    fn unready_reasons(&self) -> Vec<NodeHealthIssue> {
        self.0.unready()
    }

    fn caught_up(&self) -> bool {
        self.0.caught_up()
    }

    fn serves_devices(&self) -> bool {
        self.0.freshness().serves_devices()
    }

    fn serves_consumers(&self) -> bool {
        self.0.serves_readers()
    }

    fn has_started(&self) -> bool {
        self.0.freshness().has_started()
    }

    fn is_catalog_lease_healthy(&self) -> bool {
        self.0.is_connected_to_catalog()
    }

    fn sync_catalog(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        Box::pin(self.0.freshness().sync(timeout))
    }
}
