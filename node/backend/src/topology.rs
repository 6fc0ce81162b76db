//! Shards, their leaders and node addresses.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::{NodeId, ShardId, ShardMap, TenantId};
use cluster::api::ListenerAddresses;
use cluster::requests::stamps::StampListeners;
use futures::future::LocalBoxFuture;

use super::KeyWrapping;

/// Locates shard leaders and client listeners.
pub trait ClusterTopology: Send + Sync + 'static {
    fn shard_count(&self) -> u16;
    fn leader(&self, shard: ShardId) -> Option<NodeId>;
    /// Nodes that lead at least one device shard.
    fn leaders(&self) -> BTreeSet<NodeId> {
        let shards = ShardMap::new(self.shard_count()).shards();
        shards.filter_map(|shard| self.leader(shard)).collect()
    }
    /// Client listener addresses of every reachable node, by listener name.
    fn listener_addresses(&self) -> LocalBoxFuture<'_, BTreeMap<NodeId, ListenerAddresses>>;
    /// The listeners of the other stamp, if the tenant is active there and it responds.
    fn active_listeners(&self, _tenant: TenantId) -> LocalBoxFuture<'_, Option<StampListeners>> {
        Box::pin(async { None })
    }
}

impl ClusterTopology for KeyWrapping {
    fn shard_count(&self) -> u16 {
        self.0.shard_count()
    }

    fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.0.leader(shard)
    }

    fn listener_addresses(&self) -> LocalBoxFuture<'_, BTreeMap<NodeId, ListenerAddresses>> {
        Box::pin(self.0.listener_addresses())
    }

    fn active_listeners(&self, tenant: TenantId) -> LocalBoxFuture<'_, Option<StampListeners>> {
        Box::pin(self.0.active_listeners(tenant))
    }
}
