//! Abstracts the source of live events: the cluster in production, a list in tests.

use std::sync::Arc;

use actors::id::{DeviceKey, ShardId};
use actors::ports::CallError;
use actors::rules::RuleSet;
use cluster::api::{LivePage, LiveQuery};
use cluster::catalog::Tenants;
use cluster::Cluster;
use futures::future::LocalBoxFuture;

/// See [`Cluster::live`].
pub trait LiveSource: Send + Sync + 'static {
    fn shards(&self) -> u16;
    fn shard_for(&self, device: &DeviceKey) -> ShardId;
    fn page(&self, query: LiveQuery, attempt: usize) -> LocalBoxFuture<'_, Result<LivePage, CallError>>;
    /// The tenants that share this node's subscribers.
    fn current_tenants(&self) -> Arc<Tenants> {
        Arc::default()
    }

    /// Includes the tenants' decoders.
    fn current_rules(&self) -> Arc<RuleSet> {
        Arc::default()
    }
}

impl LiveSource for Cluster {
    fn shards(&self) -> u16 {
        self.shard_count()
    }

    fn shard_for(&self, device: &DeviceKey) -> ShardId {
        Cluster::shard_of(self, device)
    }

    fn page(&self, query: LiveQuery, attempt: usize) -> LocalBoxFuture<'_, Result<LivePage, CallError>> {
        Box::pin(self.live(query, attempt))
    }

    fn current_tenants(&self) -> Arc<Tenants> {
        self.tenants().borrow().clone()
    }

    fn current_rules(&self) -> Arc<RuleSet> {
        self.policy().get().rules
    }
}
