//! Lists and counts of devices over all shards, each asked of its leader.

use std::time::Duration;

use actors::id::ShardId;
use actors::level::Level;
use actors::ports::CallError;
use tokio::time::Instant;

use super::merged::merge_pages;
use super::Cluster;
use crate::api::{CountQuery, DeviceCount, DeviceQuery, FoundPage};
use crate::requests::devices::{CountDevices, FindDevices, ListDevices};

impl Cluster {
    /// Devices over all shards in the order of their ids, with their twins if they are wanted, and the moment of which
    /// the page speaks. A page may hold fewer than it could, or none, and say where to go on. Below
    /// [`Level::EXPRESSIONS`] it has neither twins nor a moment, and finds by simple terms only.
    ///
    /// # Errors
    /// `NotLeader` or `Overloaded` when a shard did not answer in time: no partial page.
    pub async fn find_devices(
        &self,
        query: DeviceQuery,
        with_twins: bool,
        deadline: Duration,
    ) -> Result<FoundPage, CallError> {
        let shards = self.shard_count();
        let limit = query.limit.clamp(1, 1000);
        let query = DeviceQuery {
            limit: per_shard_limit(limit, shards),
            ..query
        };
        let list = query.to_list().filter(|_| self.level() < Level::EXPRESSIONS);
        let requests = (0..shards).map(ShardId).map(|shard| {
            let (list, query, rpc) = (list.clone(), &query, &self.running.rpc);
            async move {
                match list {
                    Some(query) => {
                        let page = rpc.leader(shard, ListDevices { shard, query }, deadline);
                        page.await.map(FoundPage::from)
                    }
                    None => {
                        let query = query.to_find(shards, with_twins);
                        rpc.leader(shard, FindDevices { shard, query }, deadline).await
                    }
                }
            }
        });
        let pages = futures::future::try_join_all(requests).await?;
        Ok(merge(pages, limit as usize))
    }

    /// How many devices there are, counted where they lie. Only from [`Level::EXPRESSIONS`] on.
    ///
    /// # Errors
    /// As [`Self::find_devices`]: nothing is told of a part.
    pub async fn count_devices(&self, query: CountQuery, deadline: Duration) -> Result<DeviceCount, CallError> {
        let end = Instant::now() + deadline;
        let shards = (0..self.shard_count()).map(ShardId);
        let parts = futures::future::try_join_all(shards.map(|shard| self.count_shard(shard, &query, end))).await?;
        let mut all = DeviceCount::default();
        parts.into_iter().for_each(|part| all.merge(part));
        Ok(all)
    }

    async fn count_shard(&self, shard: ShardId, query: &CountQuery, end: Instant) -> Result<DeviceCount, CallError> {
        let mut query = query.to_wire();
        let mut all = DeviceCount::default();
        loop {
            let request = CountDevices {
                shard,
                query: query.clone(),
            };
            let remaining = end.saturating_duration_since(Instant::now());
            let mut part = self.running.rpc.leader(shard, request, remaining).await?;
            if query.after.is_some() {
                // Everything is told as of the first part: the others may know more.
                part.as_of.clear();
            }
            query.after = part.next.take();
            all.merge(part);
            if query.after.is_none() {
                return Ok(all);
            }
        }
    }
}

/// Devices to ask each of so many shards for, if there shall be `limit` of all together. Shards have about
/// as many each; should one have more of those that come next, the page ends early.
pub(super) fn per_shard_limit(limit: u32, shards: u16) -> u32 {
    let even = 2 * limit / u32::from(shards.max(1));
    limit.min(even + 16)
}

fn merge(pages: Vec<FoundPage>, limit: usize) -> FoundPage {
    let as_of = pages.iter().flat_map(|page| page.as_of.iter().copied()).collect();
    let parts = pages.into_iter().map(|page| (page.devices, page.next));
    let (devices, next) = merge_pages(parts.collect(), limit, |device| &device.view.id);
    FoundPage { devices, next, as_of }
}

#[cfg(test)]
mod tests;
