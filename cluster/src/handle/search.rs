//! Lists and counts devices by querying the leader of every shard.

use std::time::Duration;

use actors::id::{ShardId, ShardMap};
use actors::level::Level;
use actors::ports::CallError;
use tokio::time::Instant;

use super::merged::merge_pages;
use super::Cluster;
use crate::api::{CountQuery, DeviceCount, DeviceQuery, FoundPage};
use crate::requests::devices::{CountDevices, FindDevices, ListDevices};

impl Cluster {
    /// Lists devices across all shards in id order, optionally with twins, and the position that the page reflects. A
    /// page may be short or empty and still have a continuation. Below [`Level::EXPRESSIONS`], twins and position are
    /// omitted and only simple filters work.
    ///
    /// # Errors
    /// `NotLeader` or `Overloaded` if a shard did not respond in time. Partial pages are never returned.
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
        let requests = ShardMap::new(shards).shards().map(|shard| {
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

    /// Counts devices on each shard and sums the results. Requires [`Level::EXPRESSIONS`].
    ///
    /// # Errors
    /// See [`Self::find_devices`].
    pub async fn count_devices(&self, query: CountQuery, deadline: Duration) -> Result<DeviceCount, CallError> {
        let end = Instant::now() + deadline;
        let shards = self.shard_map().shards();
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
                // Report the position of the first page; later pages may be more recent.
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

/// The number of devices to request per shard for a page of `limit`. Assumes an even distribution; if one shard has
/// more, the page ends early.
pub(crate) fn per_shard_limit(limit: u32, shards: u16) -> u32 {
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
