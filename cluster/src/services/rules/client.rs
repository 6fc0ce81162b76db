//! Lists alarms across all shards.

use std::time::Duration;

use actors::id::{DeviceKey, ShardMap};
use actors::ports::CallError;

use crate::api::{AlarmPage, AlarmQuery};
use crate::handle::merged::merge_pages;
use crate::handle::search::per_shard_limit;
use crate::handle::Cluster;
use crate::requests::alarms::ListAlarms;

impl Cluster {
    /// Lists alarms in device order. A page may be short or empty and still have a continuation.
    ///
    /// # Errors
    /// `NotLeader` or `Overloaded` if a shard did not respond in time. Partial pages are never returned.
    pub async fn alarms(&self, query: AlarmQuery, deadline: Duration) -> Result<AlarmPage, CallError> {
        let limit = query.limit.clamp(1, 1000);
        let shards = self.shard_count();
        if let Some(device) = &query.device {
            let shard = self.shard_of(&DeviceKey::new(query.tenant, device.clone()));
            return self
                .running
                .rpc
                .leader(shard, ListAlarms { shard, query }, deadline)
                .await;
        }
        let requests = ShardMap::new(shards).shards().map(|shard| {
            let query = AlarmQuery {
                limit: per_shard_limit(limit, shards),
                ..query.clone()
            };
            (shard, ListAlarms { shard, query })
        });
        let pages = self.running.rpc.all_leaders(requests, deadline).await?;
        let parts = pages.into_iter().map(|page| (page.devices, page.next));
        let (devices, next) = merge_pages(parts.collect(), limit as usize, |entry| &entry.device);
        Ok(AlarmPage { devices, next })
    }

    /// A device's state in this node's replica, with its rule state. It may be stale. `None` without a readable replica.
    pub fn replica_state(&self, key: &DeviceKey) -> Option<actors::device::DeviceState> {
        crate::shard::rows::applied(&self.running.router.handle(self.shard_of(key))?.group.shared, key).ok()
    }
}
